"""Walks the public surface of Modal's client against hostd's, and writes the table of docs/reference/modal.md.

    python -m tests.modal_surface           rewrites the table; prints what is not accounted for

The real client is installed into the tests' cache and only imported, in a process of its own.
"""

from __future__ import annotations

import dataclasses
import enum
import importlib
import inspect
import json
import pkgutil
import subprocess
import sys
import warnings
from fnmatch import fnmatchcase
from functools import partial
from pathlib import Path
from typing import ParamSpec, TypeVar

ROOT = Path(__file__).resolve().parents[1]
PAGE = ROOT / "docs/reference/modal.md"
BEGIN, END = "<!-- made by python -m tests.modal_surface -->\n", "<!-- end of what is made -->\n"
PACKAGES = ("modal==1.7.1", "python-dotenv==1.2.4")
FOUND_ON_OBJECTS = ("_logs_manager._FunctionLogsManager", "sandbox._filesystem._SandboxFilesystem")
"""Classes of private modules that users reach through ``f.logs`` and ``sandbox.filesystem``."""
PASSED_ON = ("experimental.localized", "experimental.OutboundPolicy")
"""Public names that are defined in another module than the one that offers them."""
TAKEN_AS_KWARGS = {"Image.from_registry": "secrets"}
"""Keywords that libraries pass, and that the real signature shows only as ``**kwargs``."""
CONSTRUCTED = ("App", "CloudBucketMount", "Cron", "Period", "Retries", "FilePatternMatcher")
"""The other classes are made by the client, not by its users."""


def real_client() -> Path:
    """The directory that has the real client and python-dotenv."""
    from tests.daemon_process import CACHE
    from tests.support.pythons import python_of_default_image

    directory = CACHE / "-".join(("default-python", *PACKAGES)).replace("==", "-")
    if not directory.exists():
        import tempfile

        CACHE.mkdir(parents=True, exist_ok=True)
        fresh = tempfile.mkdtemp(dir=CACHE)
        pip = [
            python_of_default_image(),
            "-m",
            "pip",
            "install",
            "-q",
            "--no-compile",
            "--target",
            fresh,
        ]
        subprocess.run([*pip, *PACKAGES], check=True, capture_output=True, timeout=600)
        Path(fresh).rename(directory)
    return directory


def compare() -> dict:
    """``unexplained``: sentences about differences that no table has; ``table``: for the docs."""
    from tests.support.pythons import python_of_default_image

    here = ROOT / "tests/modal_surface.py"
    run = partial(subprocess.run, stdout=subprocess.PIPE, check=True, timeout=300, cwd="/")
    # Some annotations of the real client cannot be evaluated on Python 3.14 and later.
    real = run([python_of_default_image(), here, "describe", str(real_client())]).stdout
    return json.loads(run([sys.executable, here, "hold", str(ROOT)], input=real).stdout)


def page_with(table: str) -> str:
    before, _, rest = PAGE.read_text().partition(BEGIN)
    return f"{before}{BEGIN}{table}{END}{rest.partition(END)[2]}"


# --- in the process of the real client ----------------------------------------------------------


def describe() -> dict:
    """Every public name, by its path below ``modal``."""
    import modal

    names = {name: getattr(modal, name) for name in modal.__all__ if name[0] != "_"}
    for found in pkgutil.iter_modules(modal.__path__):
        if found.name[0] != "_" and found.name != "cli":
            module = names[found.name] = importlib.import_module(f"modal.{found.name}")
            for name, value in vars(module).items():
                home = getattr(value, "__module__", None) or ""
                is_own = (
                    f"{home}.".startswith(f"{module.__name__}.")
                    or f"{found.name}.{name}" in PASSED_ON
                )
                if name[0] != "_" and is_own and not isinstance(value, TypeVar | ParamSpec):
                    names[f"{found.name}.{name}"] = value
    for path in FOUND_ON_OBJECTS:
        place, _, name = path.rpartition(".")
        names[name] = getattr(importlib.import_module(f"modal.{place}"), name)
    return {name: _described(value) for name, value in names.items()}


def _described(value) -> dict:
    if not inspect.isclass(value):
        return _of_callable(value) if callable(value) else {}
    if issubclass(value, BaseException):
        bases = [
            each for each in value.__mro__[1:] if each.__module__ in ("modal.exception", "builtins")
        ]
        return {"bases": [f"{each.__module__}.{each.__name__}" for each in bases if each.__name__[0] != "_"]}  # fmt: skip
    if issubclass(value, enum.Enum):
        return {"members": {name: {} for name in value.__members__}}
    members = {}
    if dataclasses.is_dataclass(value):
        members = {each.name: {} for each in dataclasses.fields(value) if each.name[0] != "_"}
    for name in dir(value):
        if name[0] != "_" or (name == "__init__" and value.__name__ in CONSTRUCTED):
            member = getattr(value, name)
            members[name] = _of_callable(member) if callable(member) else {}
    return {"members": members}


def _of_callable(value) -> dict:
    parameters = [(each.name, each.kind.name) for each in _parameters(value) if each.name[0] != "_"]
    return {"parameters": parameters, "aio": hasattr(value, "aio")}


def _parameters(value) -> list[inspect.Parameter]:
    try:
        found = inspect.signature(value).parameters.values()
    except ValueError:
        return []
    return [each for each in found if each.name not in ("self", "cls", "_missing_parentheses")]


# --- in a process where the name is ours --------------------------------------------------------


def _examples(modal) -> dict:
    """Objects of the classes whose members are not all on the class; no host is asked."""
    from hostd.sdk import sandbox_files, sandbox_network, sandbox_process, volumes
    from hostd.sdk.function_call import InputInfo
    from hostd.sdk.logs import Logs
    from hostd.sdk.objects import ObjectInfo

    app, client = modal.App("a"), modal.Client()
    function = app.function(serialized=True)(lambda *args: None)
    cls = app.cls(serialized=True)(type("C", (), {"run": modal.method()(lambda self: None)}))
    record = dict.fromkeys(("id", "name", "environment", "path", "type", "function"), "x")
    record |= dict.fromkeys(("returncode", "size_bytes", "mtime_ns", "mode", "is_ephemeral"), 0)
    record |= {"created_at_us": 0, "children": [], "state": "open"}
    process = sandbox_process.ContainerProcess(client, "/p")
    stored = {name: getattr(modal, name).from_name("a") for name in ("Dict", "Queue", "Secret", "Volume")}  # fmt: skip
    return {
        **stored,
        **{f"{name}Manager": each.objects for name, each in stored.items()},
        **{f"{name}Info": ObjectInfo(record) for name in stored},
        "App": app,
        "Client": client,
        "Cls": cls,
        "ContainerProcess": process,
        "FileEntry": volumes.FileEntry(record),
        "FilePatternMatcher": modal.FilePatternMatcher(),
        "Function": function,
        "FunctionAutoscalerManager": function.autoscaler,
        "FunctionCall": modal.FunctionCall.from_id("fc-1"),
        "InputInfo": InputInfo(record),
        "LocalEntrypoint": app.local_entrypoint()(lambda: None),
        "Probe": modal.Probe.with_tcp(1),
        "Sandbox": modal.Sandbox(client, record),
        "SandboxSnapshot": modal.SandboxSnapshot("sn-1"),
        "StreamReader": process.stdout,
        "Tunnel": sandbox_network.Tunnel("h", 1),
        "_FunctionLogsManager": Logs("x", client),
        "_SandboxFilesystem": sandbox_files.SandboxFilesystem(client, "/s"),
    }


class Holder:
    """Holds hostd against a description, and notes which rows of its tables were needed."""

    def __init__(self) -> None:
        from hostd.sdk import as_modal
        from hostd.sdk.modal_names import differences

        as_modal.install()
        self.modal = importlib.import_module("modal")
        self.differences = differences
        self.rows = [
            (treatment, *entry)
            for treatment, table in (("ignored", differences.IGNORED), ("refused", differences.REFUSED))
            for entry in differences.entries(table)
        ]  # fmt: skip
        self.examples = _examples(self.modal)
        self.needed: dict[tuple, dict[str, None]] = {}
        self.unexplained: list[str] = []
        self.count = 0

    def listed(self, name: str, keyword: str = "") -> str | None:
        """How a table says that it is treated."""
        self.count += 1
        for row in self.rows:
            if fnmatchcase(name, row[1]) and row[2] == keyword:
                self.needed.setdefault(row, {})[name] = None
                return row[0]
        return None

    def hold(self, path: str, real: dict) -> None:
        place, _, name = path.rpartition(".")
        try:
            home = importlib.import_module(f"modal.{place}".rstrip("."))
            ours = type(self.examples[name]) if name[0] == "_" else getattr(home, name)
        except (ImportError, AttributeError):
            self.unexplained.append(f"{path} is missing")
            return
        if isinstance(ours, self.differences._Absent):
            self._refuses(path, ours)
            self.listed(path) or self.listed(name)
        elif "bases" in real:
            self._exception(path, ours, real["bases"])
        elif "members" in real:
            for member, what in real["members"].items():
                self._member(name, ours, member, what)
        elif real:
            self._callable(path if place == "experimental" else name, ours, real)

    def _refuses(self, name: str, use) -> None:
        try:
            use()
        except self.modal.exception.InvalidError as error:
            if "is not supported: None" not in str(error) and "is not supported: " in str(error):
                return
        self.unexplained.append(f"{name} is not refused with a sentence")

    def _exception(self, path: str, ours: type, bases: list[str]) -> None:
        self.count += 1
        for base in bases:
            place, _, name = base.rpartition(".")
            if not issubclass(ours, getattr(importlib.import_module(place), name)):
                self.unexplained.append(f"{path} is no {base}")
        if issubclass(ours, TimeoutError):
            self.unexplained.append(f"{path} is Python's TimeoutError")

    def _member(self, class_name: str, ours: type, member: str, real: dict) -> None:
        name, holder = f"{class_name}.{member}", self.examples.get(class_name, ours)
        static = inspect.getattr_static(holder, member, inspect.Parameter.empty)
        if self.listed(name):
            is_property = isinstance(static, property)
            self._refuses(
                name, partial(static.fget, None) if is_property else getattr(holder, member)
            )
        elif static is inspect.Parameter.empty and not (
            class_name == "Cls" and member in sys.modules["hostd.sdk.cls"].OF_SERVICE
        ):
            self.unexplained.append(f"{name} is missing")
        elif real:
            holder = ours if name == "Volume.rename" else holder
            self._callable(name, getattr(holder, member), real)

    def _callable(self, name: str, ours, real: dict) -> None:
        if not callable(ours) and not hasattr(ours, "__get__"):
            self.unexplained.append(f"{name} cannot be called")
            return
        if not callable(ours):  # A method with a twin, taken from its class.
            ours = ours.__get__(object(), None)
        if real["aio"] and not hasattr(ours, "aio"):
            self.unexplained.append(f"{name} has no aio")
        while (
            not inspect.isfunction(ours)
            and hasattr(ours, "__wrapped__")
            and not inspect.ismethod(ours)
        ):
            ours = ours.__wrapped__
        own = {each.name: each for each in _parameters(ours)}
        by_position = [key for key, each in own.items() if each.kind <= each.POSITIONAL_OR_KEYWORD]
        renamed = self.differences.RENAMED.get(name.rpartition(".")[2], {})
        has = {*own, *self._passed_on(name)}
        for place, (keyword, kind) in enumerate(real["parameters"]):
            treatment = self.listed(name, keyword)
            meant = keyword if keyword in has else renamed.get(keyword, keyword)
            if kind == "VAR_POSITIONAL":
                if not any(each.kind is each.VAR_POSITIONAL for each in own.values()):
                    self.unexplained.append(f"{name} takes no *{keyword}")
            elif treatment and keyword not in has:
                self._treats(name, keyword, treatment, ours)
            elif kind == "VAR_KEYWORD" and name in TAKEN_AS_KWARGS:
                hidden = TAKEN_AS_KWARGS[name]
                self._treats(name, hidden, self.listed(name, hidden), ours)
            elif kind == "VAR_KEYWORD" or treatment:
                continue  # test_modal_surface.py calls those that hostd has and ignores or refuses.
            elif meant not in has:
                self.unexplained.append(f"{name}({keyword}=) is missing")
            elif kind != "KEYWORD_ONLY" and by_position[place : place + 1] != [meant]:
                self.unexplained.append(f"{name}({keyword}) is not argument {place + 1}")

    def _passed_on(self, name: str) -> list[str]:
        """The keywords that a method takes as ``**options``."""
        modal = self.modal
        other = {
            "App.server": modal.App.cls,
            "Cls.with_options": modal.Function.with_options,
            "Image.pip_install_private_repos": modal.Image.pip_install,
        }.get(name)
        more = {"App.server": ["compute_region"]}
        return [*(each.name for each in (_parameters(other) if other else ())), *more.get(name, ())]

    def _treats(self, name: str, keyword: str, treatment: str, ours) -> None:
        """Call it with the keyword, and with too many arguments for it to get any further."""
        value = not self.differences.HARMLESS.get(keyword, False)
        call = partial(ours, *[None] * 20, **{keyword: value})
        if any(each.kind is each.VAR_POSITIONAL for each in _parameters(ours)):
            call = partial(ours, **{keyword: value, "no_such_keyword": 1})
        with warnings.catch_warnings(record=True) as said:
            warnings.simplefilter("always")
            try:
                call()
            except Exception as error:  # noqa: BLE001 - what it raises is looked at
                said.append(error)
        texts = [str(getattr(each, "message", each)) for each in said]
        wanted = (
            f"{keyword} is ignored: "
            if treatment == "ignored"
            else f"{keyword}= is not supported: "
        )
        if not any(wanted in text and not text.endswith("None") for text in texts):
            self.unexplained.append(f"{name}({keyword}=) is not {treatment} aloud: {texts}")

    def table(self) -> str:
        lines = ["| in Modal | here | why, or what to use |", "|---|---|---|"]
        grouped: dict[tuple[str, str], dict[str, list[str]]] = {}
        for row in self.rows:
            treatment, pattern, keyword, sentence = row
            if row not in self.needed:
                self.unexplained.append(f"{pattern}({keyword}) is listed, and no difference")
            keywords = grouped.setdefault((treatment, sentence), {}).setdefault(pattern, [])
            keywords += [f"{keyword}="] if keyword else []
        for (treatment, sentence), names in grouped.items():
            shown = (
                f"`{name}({', '.join(words)})`" if words else f"`{name}`"
                for name, words in names.items()
            )
            how = "ignored, with a warning" if treatment == "ignored" else treatment
            lines.append(f"| {', '.join(shown)} | {how} | {sentence} |")
        return "\n".join(lines) + "\n"


def hold(real: dict) -> dict:
    holder = Holder()
    for path, what in real.items():
        holder.hold(path, what)
    table = holder.table()
    return {"table": table, "unexplained": sorted(set(holder.unexplained)), "count": holder.count}


if __name__ == "__main__":
    if len(sys.argv) == 1:
        result = compare()
        PAGE.write_text(page_with(result["table"]))
        sys.exit("\n".join(result["unexplained"]) or None)
    sys.path[0] = sys.argv[2]
    warnings.simplefilter("ignore")
    print(json.dumps(describe() if sys.argv[1] == "describe" else hold(json.load(sys.stdin))))
