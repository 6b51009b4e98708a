"""The requirements that a ``pyproject.toml`` declares, read as pip would find them."""

from __future__ import annotations

import os
import re
from typing import Any

from hostd.errors import InvalidError
from hostd.runner.project.locks import normalized
from hostd.sdk.source import read_toml
from hostd.sdk.text_files import read_text

_WITH_EXTRAS = re.compile(r"\s*(?P<name>[\w.-]+)\s*\[(?P<extras>[^]]*)]\s*(?:;(?P<marker>.*))?")


def project_dependencies(path: str, extras: list[str]) -> list[str]:
    """Return the sorted requirements of a project and of these extras, without the project.

    Raises:
        InvalidError: the file cannot be read, has no such extra, or does not list its dependencies.
    """
    document = read_toml(path)
    project = document.get("project", {})
    tools = document.get("tool", {})
    dynamic = tools.get("setuptools", {}).get("dynamic", {})
    required = project.get("dependencies")
    if required is None and "dependencies" in dynamic:
        required = _from_files(path, dynamic["dependencies"])
    if required is None and tools.get("poetry", {}).get("dependencies"):
        raise InvalidError(
            f"{path} lists its dependencies for Poetry", hint="use poetry_install_from_file"
        )
    if required is None and "dependencies" in project.get("dynamic", ()):
        raise InvalidError(
            f"{path} leaves its dependencies to its build backend",
            hint="use pip_install_from_requirements with the file that lists them",
        )
    optional = {
        **dynamic.get("optional-dependencies", {}),
        **project.get("optional-dependencies", {}),
    }
    by_name = {normalized(name): listed for name, listed in optional.items()}
    found: set[str] = set()

    def add_extra(extra: str, markers: tuple[str, ...], above: tuple[str, ...]) -> None:
        name = normalized(extra)
        if name not in by_name:
            known = ", ".join(sorted(optional)) or "none"
            raise InvalidError(f"{path} has no extra {extra!r:.80}", hint=f"it has: {known}")
        if name not in above:
            listed = by_name[name]
            listed = _from_files(path, listed) if isinstance(listed, dict) else listed
            add(listed, markers, (*above, name))

    def add(requirements: list[str], markers: tuple[str, ...], above: tuple[str, ...]) -> None:
        for requirement in requirements:
            own = _WITH_EXTRAS.fullmatch(requirement)
            if own is None or normalized(own["name"]) != normalized(project.get("name", "")):
                found.add(_with_markers(requirement, markers))
                continue
            # An extra names others through the project itself. pip must not look that name up
            # in the index, where it may belong to somebody else.
            for extra in own["extras"].split(","):
                add_extra(extra, (*markers, own["marker"]) if own["marker"] else markers, above)

    add(required or [], (), ())
    for extra in extras:
        add_extra(extra, (), ())
    return sorted(found)


def _from_files(path: str, directive: dict[str, Any]) -> list[str]:
    """Read setuptools' ``{file = …}``, whose files have one requirement on each line."""
    names = directive.get("file", [])
    names = [names] if isinstance(names, str) else names
    text = "\n".join(read_text(os.path.join(os.path.dirname(path), name)) for name in names)
    lines = (re.sub(r"(^|\s)#.*", "", line).strip() for line in text.splitlines())
    return [line for line in lines if line]


def _with_markers(requirement: str, markers: tuple[str, ...]) -> str:
    if not markers:
        return requirement
    name, _, own = requirement.partition(";")
    return f"{name.strip()} ; " + " and ".join(f"({m.strip()})" for m in (*markers, own) if m)
