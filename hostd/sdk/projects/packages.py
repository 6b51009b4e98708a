"""The few facts about a Python package that choose its tool. The tool itself reads the rest."""

from __future__ import annotations

import os
import posixpath
import re
from collections.abc import Collection, Iterator
from functools import cached_property, lru_cache
from typing import Any

from hostd.errors import InvalidError
from hostd.runner.project.locks import normalized
from hostd.sdk.text_files import read_text
from hostd.sdk.transfer.outer_links import announce_path

PACKAGE_FILES = ("pyproject.toml", "setup.py", "setup.cfg")
_SAMPLES = re.compile(r"(^|/)(tests?|testing|examples?|docs?|fixtures|templates?|build|\..*)/")
"""A package below such a directory often borrows the name of a public one."""
_BUILD_IMPORTS = ("torch", "numpy", "Cython", "pybind11", "packaging", "cffi", "versioneer")


def text_of(*parts: str) -> str:
    """Return the text of a file, or nothing if there is no such file."""
    if not os.path.isfile(path := os.path.join(*parts)):
        return ""
    status = os.stat(path)
    return _read_once(os.path.abspath(path), (status.st_ino, status.st_ctime_ns, status.st_size))


@lru_cache(maxsize=64)
def _read_once(path: str, _status: object) -> str:
    announce_path(path)  # A build step gets such a text even if the job leaves the file out.
    return read_text(path)


def name_in(requirement: object) -> str:
    """Return the name that a requirement asks an index for; nothing for a path or an address."""
    found = re.match(
        r"\s*([A-Za-z0-9][\w.-]*)\s*(?:\[[^]]*])?\s*(?:[<>=!~;(#]|$)", str(requirement)
    )
    return normalized(found[1]) if found else ""


class Package:
    """A directory that may have a pyproject.toml, a setup.py or a setup.cfg."""

    def __init__(self, directory: str) -> None:
        self.directory = directory

    @cached_property
    def _document(self) -> dict[str, Any]:
        from hostd.sdk.source import parse_toml

        text = text_of(path := os.path.join(self.directory, "pyproject.toml"))
        return parse_toml(text, path) if text else {}

    def table(self, *keys: str) -> dict[str, Any]:
        """Return a table of pyproject.toml, which is empty if the file has none of that name."""
        found: Any = self._document
        for key in keys:
            found = found.get(key) if isinstance(found, dict) else None
        return found if isinstance(found, dict) else {}

    @cached_property
    def setup_text(self) -> str:
        """The text of setup.py, unless that is an ordinary script of this name."""
        text = text_of(self.directory, "setup.py")
        return text if re.search(r"setuptools|distutils|skbuild", text) else ""

    def _of_setuptools(self, keyword: str) -> str:
        """Return a value that setup.cfg or setup.py spells out, directly or in a constant."""
        if found := re.search(rf"(?m)^{keyword} *= *(\S.*)", text_of(self.directory, "setup.cfg")):
            return found[1].strip()
        call = self.setup_text.rpartition("setup(")[2]
        found = re.search(rf"""\b{keyword}\s*=\s*(?:["']([^"']+)["']|(\w+))""", call)
        if found and found[2]:
            found = re.search(rf"""(?m)^{found[2]}\s*=\s*["']([^"']+)["']""", self.setup_text)
        return found[1] if found else ""

    @cached_property
    def name(self) -> str:
        """Its normalized name, or nothing if the files do not spell it out."""
        name = self.table("project").get("name") or self.table("tool", "poetry").get("name")
        return name_in(name or self._of_setuptools("name"))

    @property
    def is_described(self) -> bool:
        """Whether the directory is a project, and has more than the settings of linters."""
        return bool(self.table("project") or self.table("tool", "poetry")) or self.is_buildable

    @property
    def is_buildable(self) -> bool:
        """Whether its author has declared how it is built."""
        has_backend = bool(self.table("build-system") and self.name)
        return (bool(self.setup_text) or has_backend) and not self.is_virtual

    @property
    def is_virtual(self) -> bool:
        """Whether its author has declared that it is not to be installed."""
        flags = (
            self.table("tool", "uv").get("package"),
            self.table("tool", "poetry").get("package-mode"),
        )
        return False in flags

    @property
    def has_code(self) -> bool:
        """Whether there seems to be a package to install, even without a build backend."""
        places = ("src", self.name.replace("-", "_")) if self.name and not self.is_virtual else ()
        has_place = any(os.path.isdir(os.path.join(self.directory, each)) for each in places)
        return self.is_buildable or has_place or bool(places and self.table("project", "scripts"))

    @property
    def requires_python(self) -> str:
        """The specifier of the Pythons that it supports."""
        of_poetry = self.table("tool", "poetry", "dependencies").get("python")
        found = self.table("project").get("requires-python") or of_poetry
        return str(found or self._of_setuptools("python_requires"))

    def extras(self) -> set[str] | None:
        """Return the names of its extras, or None if only its build backend knows them."""
        project = self.table("project")
        if "optional-dependencies" in _listed(project.get("dynamic")):
            return None
        if not project and not self.table("tool", "poetry") and self.is_buildable:
            return None
        tables = (
            self.table("project", "optional-dependencies"),
            self.table("tool", "poetry", "extras"),
        )
        return {normalized(name) for table in tables for name in table}

    def groups(self) -> set[str]:
        """Return the names of its dependency groups."""
        tables = self.table("dependency-groups"), self.table("tool", "poetry", "group")
        return {normalized(name) for table in tables for name in table}

    def requirements(self) -> Iterator[str]:
        """Yield the requirements that pyproject.toml spells out, those of its extras too."""
        lists = [self.table("project").get("dependencies")]
        lists += self.table("project", "optional-dependencies").values()
        lists += self.table("dependency-groups").values()
        yield from (str(each) for found in lists for each in _listed(found))
        yield from self.table("tool", "poetry", "dependencies")

    def sourced_names(self) -> set[str]:
        """Return the dependencies for which it names a path, a repository or an index."""
        names = list(self.table("tool", "uv", "sources"))
        for keys in (("poetry", "dependencies"), ("pixi", "pypi-dependencies")):
            for name, value in self.table("tool", *keys).items():
                if isinstance(value, dict) and value.keys() & {"path", "git", "url", "source"}:
                    names.append(name)
        names += [re.split(r"[\[@]", each)[0] for each in self.requirements() if "@" in each]
        return set(map(normalized, names))

    def build_names(self) -> set[str]:
        """Return the names that its build asks an index for."""
        required = _listed(self.table("build-system").get("requires"))
        placed = map(normalized, self.table("tool", "uv", "sources"))
        return set(map(name_in, required)).difference(placed)

    @property
    def builds_at_import(self) -> bool:
        """Whether its editable install needs its build tools for good, as meson-python's does."""
        return self.table("build-system").get("build-backend") == "mesonpy"

    def build_needs(self) -> list[str]:
        """Return what to install first, if the package cannot be built in isolation."""
        system = self.table("build-system")
        declared = [str(each) for each in _listed(system.get("requires"))]
        if self.builds_at_import:
            return [*declared, "ninja"]
        imported = set(re.findall(r"(?m)^(?:import|from) (\w+)", self.setup_text))
        if any("numpy" in each for each in declared):  # Also as oldest-supported-numpy.
            imported.discard("numpy")
        missing = [
            name
            for name in _BUILD_IMPORTS
            if name in imported
            and name.lower() not in map(name_in, declared)
            and not os.path.exists(os.path.join(self.directory, f"{name}.py"))
        ]
        return [*declared, *missing, "setuptools", "wheel"] if missing else []


def _listed(value: object) -> list[object]:
    return value if isinstance(value, list) else []


def own_packages(root: str, paths: Collection[str]) -> dict[str, str]:
    """Return the directory of each package among these files, by the package's name."""
    files = [each for each in paths if each.endswith(PACKAGE_FILES) and not _SAMPLES.search(each)]
    found: dict[str, str] = {}
    for directory in sorted(set(map(posixpath.dirname, files)), key=lambda path: (len(path), path)):
        try:
            name = Package(os.path.join(root, directory)).name
        except InvalidError:  # A template, as a rule. Whoever installs it gets the error.
            continue
        if name:
            found.setdefault(name, directory or ".")
    return found
