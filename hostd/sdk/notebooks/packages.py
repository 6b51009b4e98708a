"""Finds the packages that a cell needs, at the versions that its notebook has."""

from __future__ import annotations

import ast
import dis
import re
from contextlib import suppress
from importlib import metadata
from types import FunctionType, ModuleType, SimpleNamespace
from typing import TYPE_CHECKING

import cloudpickle

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator
    from typing import Any

IN_EVERY_IMAGE = frozenset(("builtins", "__main__", "hostd", "cloudpickle", "pip", "setuptools"))


def modules_of(cell: ast.Module, given: dict[str, Any]) -> set[str]:
    """Return the top-level modules that a cell imports, and those that its variables come from."""
    found: set[str] = set()

    class Finder(cloudpickle.Pickler):  # type: ignore[misc]  # cloudpickle is not typed
        def reducer_override(self, value: Any) -> Any:
            is_named = isinstance(value, (type, FunctionType))
            found.add(str((value if is_named else type(value)).__module__))
            if isinstance(value, ModuleType):
                found.add(value.__name__)
            elif isinstance(value, FunctionType) and value.__module__ == "__main__":
                steps = dis.get_instructions(value)
                found.update(each.argval for each in steps if each.opname == "IMPORT_NAME")
            return super().reducer_override(value)

    with suppress(Exception):  # The call says which variable cannot be sent.
        nowhere = SimpleNamespace(write=lambda _data: None)
        Finder(nowhere, protocol=5, buffer_callback=lambda _buffer: None).dump(given)
    for node in ast.walk(cell):
        if isinstance(node, ast.Import):
            found.update(each.name for each in node.names)
        elif isinstance(node, ast.ImportFrom) and node.module:
            found.add(node.module)
    return {each.partition(".")[0] for each in found} - IN_EVERY_IMAGE


def pins_of(modules: set[str]) -> set[str]:
    """Return ``NAME==VERSION`` for the packages that have these modules, and for what they need."""
    left = [each for each in metadata.distributions() if modules.intersection(_modules_in(each))]
    pins = set()
    while left:
        package = left.pop()
        # A build such as +cu126 is not on the index, and neither is a checkout.
        pin = f"{package.metadata['Name']}=={package.version.partition('+')[0]}"
        origin = package.read_text("direct_url.json") or ""
        if pin not in pins and not re.search('"(?:editable|vcs_info)"', origin):
            pins.add(pin)
            left += _needed_by(package)
    return pins


def _modules_in(package: metadata.Distribution) -> Iterable[str]:
    if listed := package.read_text("top_level.txt"):
        return listed.split()
    return re.findall(
        r"(?m)^(\w+)(?:/__init__\.py|\.py|\.[\w-]+\.(?:so|pyd)),", package.read_text("RECORD") or ""
    )


def _needed_by(package: metadata.Distribution) -> Iterator[metadata.Distribution]:
    """Leave to pip what depends on the platform, since the notebook's may be another."""
    for text in package.requires or ():
        name, marker = re.split(r"[^\w.-]", text)[0], text.partition(";")[2]
        if not re.search("extra|platform|os_name", marker):
            with suppress(metadata.PackageNotFoundError):
                yield metadata.distribution(name)
