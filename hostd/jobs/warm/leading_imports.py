"""Finds the imports of installed packages that a Python program runs before any code of its own.

An import of one of the user's own modules leads into that module, whose leading imports come next.
The search ends at the first statement that is no import, so the order of all effects is kept.
"""

from __future__ import annotations

import ast
import io
import posixpath
import stat
import tokenize
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from hostd.jobs.warm.container_files import ContainerFiles

SOURCE_BYTES_MAX = 128 * 1024
"""Of a file's start. Licence, docstring and imports take a few thousand."""
MODULES_MAX = 50
"""Own modules that are entered; only those with nothing but imports are left again."""
_SKIPPED = (tokenize.COMMENT, tokenize.NL, tokenize.ENCODING)


class Import(NamedTuple):
    """One statement that imports one installed module."""

    path: str
    line: int
    statement: str
    package: str


class _EndOfImports(Exception):
    """The first code of the user's own is reached; the text says where."""


class LeadingImports:
    """Collects the imports of one program. Blocks on the container's files."""

    def __init__(self, files: ContainerFiles, own_directories: Sequence[str]) -> None:
        self.imports: list[Import] = []
        self.end = ""
        """The place of the first statement that is no import, such as ``line 3 of train.py``."""
        self._files = files
        self._directories = own_directories
        self._entered: set[str] = set()

    def of_source(self, source: bytes, path: str) -> None:
        """Collect the imports of a script."""
        try:
            self._read(source, path, package="")
        except _EndOfImports as end:
            self.end = str(end)

    def of_module(self, name: str) -> bool:
        """Collect the imports of ``python -m``. False: the module is not the user's own."""
        try:
            return self._enter(name) and self._enter(f"{name}.__main__")
        except _EndOfImports as end:
            self.end = str(end)
        return True

    def _read(self, source: bytes, path: str, package: str) -> None:
        for line, node in _statements(source):
            place = f"line {line} of {posixpath.basename(path)}"
            if isinstance(node, ast.Import):
                for alias in node.names:
                    if not self._enter(alias.name):
                        self._add(path, line, f"import {alias.name}", alias.name)
            elif isinstance(node, ast.ImportFrom):
                parents = package.split(".")[: len(package.split(".")) + 1 - node.level]
                name = ".".join(filter(None, (*(parents if node.level else ()), node.module)))
                if name and self._enter(name):
                    for alias in node.names:
                        self._enter(f"{name}.{alias.name}")
                elif node.level:
                    raise _EndOfImports(place)
                elif name != "__future__":
                    names = ", ".join(alias.name for alias in node.names)
                    self._add(path, line, f"from {name} import {names}", name)
            elif not (isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)):
                raise _EndOfImports(place)

    def _add(self, path: str, line: int, statement: str, module: str) -> None:
        if all(statement != each.statement for each in self.imports):
            self.imports.append(Import(path, line, statement, module.partition(".")[0]))

    def _enter(self, module: str) -> bool:
        """Read a module and the packages around it, if it is the user's own."""
        parts = module.split(".")
        top = next((each for each in self._directories if self._has(each, parts)), None)
        if top is None:
            return False
        for count in range(1, len(parts) + 1):
            base = posixpath.join(top, *parts[:count])
            for path, depth in ((f"{base}/__init__.py", count), (f"{base}.py", count - 1)):
                if self._files.is_file(path):
                    self._read_once(path, ".".join(parts[:depth]))
                    break
        return True

    def _read_once(self, path: str, package: str) -> None:
        if len(self._entered) >= MODULES_MAX:
            raise _EndOfImports(posixpath.basename(path))
        if path not in self._entered:
            self._entered.add(path)
            self._read(self._files.head(path, SOURCE_BYTES_MAX), path, package)

    def _has(self, directory: str, parts: Sequence[str]) -> bool:
        """Return whether a directory has a module. A folder of data such as ``wandb`` is none."""
        first, whole = posixpath.join(directory, parts[0]), posixpath.join(directory, *parts)
        paths = (f"{first}.py", f"{first}/__init__.py", f"{whole}.py", f"{whole}/__init__.py")
        return any(map(self._files.is_file, paths)) or (
            stat.S_ISDIR(self._files.mode(whole))
            and any(name.endswith(".py") for name in self._files.names(whole))
        )


def _statements(source: bytes) -> Iterator[tuple[int, ast.stmt | None]]:
    """Yield the first statements with their lines; None for one that is no import or string.

    Only these are parsed, because the rest may have the syntax of a newer Python than ours.
    """
    words: list[tokenize.TokenInfo] = []
    line = 1
    try:
        for token in tokenize.tokenize(io.BytesIO(source).readline):
            if token.type in _SKIPPED:
                continue
            line = (words or [token])[0].start[0]
            if token.type == tokenize.ENDMARKER:
                if len(source) < SOURCE_BYTES_MAX:
                    return
                break
            if token.type == tokenize.NEWLINE or token.string == ";":
                if token.type == tokenize.NEWLINE and not token.string and _is_cut(source):
                    break
                for node in ast.parse(" ".join(each.string for each in words)).body:
                    yield line, node
                words = []
            elif words or token.type == tokenize.STRING or token.string in ("import", "from"):
                words.append(token)
            else:
                break
    except SyntaxError, ValueError, LookupError, RecursionError, MemoryError, tokenize.TokenError:
        pass  # The job's own interpreter reports it.
    yield line, None


def _is_cut(source: bytes) -> bool:
    return len(source) >= SOURCE_BYTES_MAX
