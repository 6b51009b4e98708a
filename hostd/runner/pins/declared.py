"""Finds the sources that a dependency itself declares."""

from __future__ import annotations

import contextlib
import re
import sys
import zipfile
from typing import IO, Callable

from hostd.shared import package_sources
from hostd.shared.package_sources import Source


def in_files(text_of: Callable[[str], str]) -> list[Source]:
    """Return the sources of a package. ``text_of`` reads a file, and is empty for a missing one."""
    programs = text_of("setup.py") + "\n" + text_of("setup.cfg")
    project = text_of("pyproject.toml")
    found = package_sources.in_program(programs) + _in_project(project)
    if "requirements" in programs + project:
        found += package_sources.in_list(text_of("requirements.txt"))
    for name in package_sources.lists_named_in(programs + "\n" + project):
        found += package_sources.in_possible_list(text_of(name))
    return found


def _in_project(text: str) -> list[Source]:
    if sys.version_info >= (3, 11):
        import tomllib

        with contextlib.suppress(ValueError):
            document = tomllib.loads(text)
            document.pop("dependency-groups", None)  # Only the package's developers get these.
            return package_sources.in_document(document)
    return package_sources.in_program(text)


def in_wheel(file: str | IO[bytes]) -> list[Source]:
    """Return the sources in the metadata of a wheel, or nothing for any other file."""
    try:
        with zipfile.ZipFile(file) as wheel:
            names = [e for e in wheel.namelist() if re.fullmatch(r"[^/]+\.dist-info/METADATA", e)]
            text = wheel.read(names[0]).decode(errors="replace") if names else ""
    except (OSError, zipfile.BadZipFile):
        return []
    return package_sources.in_list("\n".join(re.findall(r"(?m)^Requires-Dist: (.*)", text)))
