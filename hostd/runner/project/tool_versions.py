"""Chooses the versions of the tools that a step fetches."""

from __future__ import annotations

import os
import re
import sys
from pathlib import Path
from typing import TYPE_CHECKING

from hostd.runner.project import SOURCE

if TYPE_CHECKING:
    from hostd.runner.project.step import Step

TESTED = {"uv": "0.14.1", "poetry": "2.5.4", "pixi": "0.69.0", "micromamba": "2.9.0"}
"""Run the long tests of projects after you change one of these."""
NEWEST_TESTED = {"py-rattler": "0.30.2", "tomlkit": "0.15.3", "ninja": "1.13.2"}
"""An image with an old Python gets the newest release up to these that supports it."""
_PROJECT_KEYS = {
    "uv": (("uv.toml", "required-version"),),
    "poetry": (("pyproject.toml", "requires-poetry"),),
    "pixi": (("pixi.toml", "requires-pixi"), ("pyproject.toml", "requires-pixi")),
}
_PYTHON_OF_POETRY = (3, 10)


def requirement(step: Step, name: str) -> str:
    """Return what to install: the lab's version of a tool, unless the project rules that out."""
    if name not in TESTED:
        return f"{name}<={NEWEST_TESTED[name]}" if name in NEWEST_TESTED else name
    of_admin = os.environ.get(f"HOSTD_{name.upper()}_VERSION", "").strip()
    version = of_admin or TESTED[name]
    required = _required_by_project(step, name)
    if required and not _allows(step, required, version):
        return name + required
    if name == "poetry" and not of_admin and sys.version_info < _PYTHON_OF_POETRY:
        return f"{name}<={version}"
    return f"{name}=={version}"


def _required_by_project(step: Step, name: str) -> str:
    for file_name, key in _PROJECT_KEYS.get(name, ()):
        for directory in (step.plan["directory"], "."):
            path = Path(SOURCE, directory, file_name)
            text = path.read_text(errors="replace") if path.is_file() else ""
            found = re.search(rf"""(?m)^\s*{key}\s*=\s*["']([\w .,<>=!~^*|]+)["']""", text)
            if found:
                return specifier_of(found[1])
    return str(step.plan["uv_version"]) if name == "uv" else ""


def specifier_of(text: str) -> str:
    """Return a constraint in pip's syntax. Of several alternatives, the last one counts."""
    clauses = []
    for operator, version in re.findall(r"([<>=!~^]*) *(\d[\w.*]*)", text.rpartition("|")[2]):
        if operator in ("^", "~"):
            fixed = version.split(".")[: 1 if operator == "^" else 2]
            clauses += [f">={version}", f"=={'.'.join(fixed)}.*"]
        else:
            clauses.append(("==" if operator in ("", "=") else operator) + version)
    return ",".join(clauses)


def _allows(step: Step, specifier: str, version: str) -> bool:
    try:
        return version in step.library("packaging.specifiers").SpecifierSet(specifier)
    except ValueError:  # The installer explains what is wrong with it.
        return False
