"""Finds the sources that a dependency itself declares."""

from __future__ import annotations

import contextlib
import re
import sys
import zipfile
from typing import IO, Mapping

from hostd.shared import package_sources
from hostd.shared.package_sources import Source

FILES = ("pyproject.toml", "setup.py", "setup.cfg", "requirements.txt")


def in_files(texts: Mapping[str, str]) -> list[Source]:
    """Return the sources in those of ``FILES`` that a package has."""
    programs = texts.get("setup.py", "") + "\n" + texts.get("setup.cfg", "")
    project = texts.get("pyproject.toml", "")
    found = package_sources.in_program(programs) + _in_project(project)
    if "requirements" in programs + project:
        found += package_sources.in_list(texts.get("requirements.txt", ""))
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
