"""Decides whether a cached result of a project's step fits the project's files. Pure.

The client and the leader both look such results up, and must arrive at the same identities.
``hostd/sdk/projects/DESIGN.md`` describes the cache.
"""

from __future__ import annotations

import fnmatch
import hashlib
import json
import stat
from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple, Optional

LOOKUPS_MAX = 50
"""A further look-up is needed only where a changed step has read further files."""

# Most inputs are paths from the project's root. The others begin with a slash.
PROGRAMS_INPUT = "/programs"
"""This input stands for which of the other inputs are executable files."""
_KIND, _NAMES, _NEWER = "/kind/", "/names/", "/newer/"


class Entry(NamedTuple):
    """A file or a link of a project."""

    mode: int
    target: Optional[str]
    """A file has none."""
    mtime_ns: int = 0


def kind_input(path: str) -> str:
    """Return the input for whether a path exists, is executable, or is a link, and to what.

    Everybody can read a report, and the path may be any word of a script, so it is hashed.
    """
    return _KIND + digest_of(path)[:16]


def names_input(pattern: str) -> str:
    """Return the input for the paths that match a pattern, in which ``*`` includes slashes."""
    return _NAMES + pattern


def newer_input(path: str) -> str:
    """Return the input for which of the other inputs are files that are newer than this one."""
    return _NEWER + path


def sent_form(digest: str | None, target: str | None) -> str:
    """Return what identifies a file, a link or a directory in the ``replaced`` of a report."""
    return f"link:{digest_of(target)}" if target is not None else digest or "directory"


def digest_of(*facts: object) -> str:
    """Return a digest of values that JSON can hold."""
    return hashlib.sha256(json.dumps(facts, sort_keys=True).encode()).hexdigest()


def facts_of(inputs: Sequence[str], entries: Mapping[str, Entry]) -> dict[str, str]:
    """Return the present values of those inputs that are no paths."""

    def kind(entry: Entry) -> str:
        if entry.target is not None:
            return digest_of(entry.target)[:16]
        return "program" if entry.mode & stat.S_IXUSR else "file"

    kinds = {}
    if any(each.startswith(_KIND) for each in inputs):
        kinds = {kind_input(path): kind(entry) for path, entry in entries.items()}
    found = {}
    for each in inputs:
        if each == PROGRAMS_INPUT:
            programs = (e for e in inputs if e in entries and kind(entries[e]) == "program")
            found[each] = digest_of(sorted(set(programs)))
        elif each.startswith(_KIND):
            found[each] = kinds.get(each, "")
        elif each.startswith(_NEWER):
            own = entries.get(each[len(_NEWER) :])
            files = (e for e in inputs if e in entries and entries[e].target is None)
            newer = {e for e in files if own is not None and entries[e].mtime_ns > own.mtime_ns}
            found[each] = digest_of(sorted(newer))
        elif each.startswith(_NAMES):
            pattern = each[len(_NAMES) :]
            found[each] = digest_of(sorted(e for e in entries if fnmatch.fnmatchcase(e, pattern)))
    return found


def input_digests(
    paths: Sequence[str],
    entries: Mapping[str, Entry | None],
    file_digest: Callable[[str], str | None],
) -> dict[str, str]:
    """Return the present values for the ``inputs`` of a step's report.

    Args:
        entries: all files, links and directories of the project, by their paths from its root.
            A directory has the value None.
        file_digest: returns the digest of a regular file, and None for any other path.
    """
    found = dict.fromkeys(paths, "")
    names: dict[str, set[str]] = {}
    for path in paths:
        if (digest := file_digest(path)) is not None:
            found[path] = digest
        else:
            names[path] = set()
    for path in entries if names else ():
        while path:
            path, _, name = path.rpartition("/")
            if path in names:
                names[path].add(name)
    for path, listed in names.items():
        if listed:
            content = "\0".join(sorted(listed)).encode()
            found[path] = f"sha256:{hashlib.sha256(content).hexdigest()}"
    return {**found, **facts_of(paths, {path: each for path, each in entries.items() if each})}
