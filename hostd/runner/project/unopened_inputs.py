"""Finds what a step may depend on without having opened it.

The kernel reports no ``stat``, no link that was followed, and no search for a missing file. So the
links that lead to read files count, and so do the paths that a ``--setup`` and its scripts name.
``hostd/shared/project_inputs.py`` says what each of these inputs stands for.
"""

from __future__ import annotations

import os
import posixpath
import re
from pathlib import Path
from typing import Collection, Iterator, Mapping, Sequence

from hostd.runner.project.compared_files import MAKEFILE
from hostd.shared.project_inputs import Entry, kind_input, names_input

_WORD = re.compile(r"(?:(?P<enters>\bcd +|-C *)|(?P<includes>-I *))?(?P<path>[\w.+*?/-]+)")
_SCRIPT_SUFFIXES = (".sh", ".bash")
NAMED_MAX = 2_000
"""A generated makefile has many more words, and the step's report must stay small."""


def entries_of(source: Path) -> dict[str, Entry]:
    """Return the files and links of a project, by their paths."""
    entries = {}
    for parent, directories, names in os.walk(source):
        for path in (Path(parent, name) for name in (*directories, *names)):
            if path.is_symlink():
                entries[str(path.relative_to(source))] = Entry(0, os.readlink(path))
            elif path.is_file():
                status = path.stat()
                entries[str(path.relative_to(source))] = Entry(
                    status.st_mode, None, status.st_mtime_ns
                )
    return entries


def followed_links(source: Path, entries: Mapping[str, Entry], read: Sequence[str]) -> list[str]:
    """Return an input for each link that leads to a read file, or to a directory with one."""
    reached = {*read, *(parent for path in read for parent in _parents(path))}
    top = os.path.realpath(source)
    return [
        kind_input(path)
        for path, entry in entries.items()
        if entry.target is not None
        and os.path.relpath(os.path.realpath(source / path), top) in reached
    ]


def named_paths(
    source: Path, command: str, directory: str, read: Sequence[str], listed: Collection[str]
) -> list[str]:
    """Return an input for each path or pattern in a command, and in the scripts that it has read.

    Args:
        directory: the command's working directory, from the project's root.
        listed: the directories whose names were read.
    """
    texts = [(command, directory)]
    for path in read:
        if MAKEFILE.search(path) or path.endswith(_SCRIPT_SUFFIXES):
            text = re.sub(r"(?m)(^|\s)#.*", "", (source / path).read_text(errors="replace"))
            texts.append((text, posixpath.dirname(path)))
    found: dict[str, None] = {}
    for text, start in texts:
        words = list(_WORD.finditer(text))
        entered = [posixpath.join(start, word["path"]) for word in words if word["enters"]]
        starts = dict.fromkeys((directory, start, *entered))
        for word, each in ((word, each) for word in words for each in starts):
            path = posixpath.normpath(posixpath.join(each, word["path"]))
            if word["enters"] or path == "." or path.startswith(("/", "-", "..")):
                continue
            if "*" in path or "?" in path:
                if re.search(r"\w", word["path"]):  # A bare wildcard is mostly a shell's variable.
                    found[names_input(path)] = None
            elif (word["includes"] or path in listed) and (source / path).is_dir():
                found[names_input(f"{path}/*")] = None
            elif re.search(r"[./]", word["path"]) or os.path.lexists(source / path):
                found[kind_input(path)] = None
    return list(found)[:NAMED_MAX]


def _parents(path: str) -> Iterator[str]:
    while path := posixpath.dirname(path):
        yield path
