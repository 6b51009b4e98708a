r"""The files of a build context, matched against the names and patterns of COPY and ADD.

The context is a list of files that the client sent by content; nothing here touches a disk. Rules
(Dockerfile reference, "COPY"; BuildKit where the reference is silent):

- Patterns are those of ``patterns.py``; a slash is matched by a slash only.
- A directory stands for what it contains; a symbolic link that is named is followed inside the
  context, one inside a directory is copied as a link.
- ``..`` leads no higher than to the context itself. A pattern may match nothing, a name may not.
"""

from __future__ import annotations

import difflib
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace

from hostd.build.copying import Entry, Source, entry_of, selected
from hostd.build.patterns import (
    EVERYTHING,
    ContextError,
    Selection,
    inside,
    is_pattern,
    matches,
    matches_path,
)
from hostd.errors import InvalidError
from hostd.fs.tree import too_deep
from hostd.model import SourceFile
from hostd.shared.limits import TREE_DEPTH_MAX

PATTERN_CHARACTERS_MAX = 4096
LINKS_MAX = 40
"""Symbolic links followed for one name, as in Linux."""


@dataclass(slots=True)
class _Place:
    """A name in the context, with what lies below it."""

    file: SourceFile | None = None
    children: dict[str, _Place] = field(default_factory=dict)
    mtime_ns: int | None = None

    @property
    def is_directory(self) -> bool:
        return self.file is None or self.file.kind == "dir"


class Context:
    """The files of a build context as a tree.

    Args:
        times_ns: the modification times by path, or None if the client has sent none.

    Raises:
        InvalidError: a path is absolute, leads out, stands twice or goes through a file.
    """

    def __init__(
        self, files: Sequence[SourceFile], times_ns: Mapping[str, int] | None = None
    ) -> None:
        self._root = _Place()
        self._has_times = times_ns is not None
        self._times_ns = times_ns or {}
        for file in files:
            self._add(file)

    def _add(self, file: SourceFile) -> None:
        names = [name for name in file.path.split("/") if name not in ("", ".")]
        if not names and file.kind == "dir":
            return
        if not names or file.path.startswith("/") or ".." in names or "\0" in file.path:
            raise InvalidError(f"{file.path!r} is not a path inside a build context")
        if len(names) - (file.kind != "dir") > TREE_DEPTH_MAX:
            raise too_deep(file.path.encode(errors="replace"))
        place = self._root
        for depth, name in enumerate(names[:-1], 1):
            if name not in place.children:
                place.children[name] = _Place(mtime_ns=self._times_ns.get("/".join(names[:depth])))
            place = place.children[name]
            if not place.is_directory:
                raise InvalidError(f"{file.path!r} goes through a file of the build context")
        last = place.children.setdefault(names[-1], _Place())
        if last.file is not None or (last.children and file.kind != "dir"):
            raise InvalidError(f"{file.path!r} stands twice in the build context")
        last.file, last.mtime_ns = file, self._times_ns.get(file.path)

    def match(self, pattern: str, selection: Selection = EVERYTHING) -> list[Source]:
        """The sources that a word stands for; empty only for a pattern that matches nothing.

        Raises:
            ContextError: the word is not there, or is no pattern.
        """
        if len(pattern) > PATTERN_CHARACTERS_MAX:
            raise ContextError(f"source is longer than {PATTERN_CHARACTERS_MAX} characters")
        names = inside(pattern)
        if not any(is_pattern(name) for name in names):
            found = [(names, self._named(pattern, names))]
        elif selection.with_parents:
            found = [each for each in _below(self._root, []) if matches_path(names, each[0])]
        else:
            found = sorted(self._matching(self._root, [], names), key=lambda item: item[0])
        sources = []
        for path, place in found:
            source = _source_of(path[-1] if path else "", self._follow(path) or place)
            source = replace(source, has_client_times=self._has_times)
            kept = selected(source, pattern, path, selection, self._directory_at)
            sources += [] if kept is None else [kept]
        return sources

    def _directory_at(self, path: Sequence[str]) -> Entry:
        place = self._at(path)
        mode = 0o755 if place is None or place.file is None else place.file.mode
        mtime_ns = None if place is None else place.mtime_ns
        return Entry(path="/".join(path), kind="dir", mode=mode, mtime_ns=mtime_ns)

    def _named(self, pattern: str, names: list[str]) -> _Place:
        place = self._follow(names)
        if place is None:
            hint = self._nearest(names)
            if ".." in pattern.split("/"):
                hint = "only files below the context directory can be copied"
            raise ContextError(f"source {pattern!r} is not in the build context", hint=hint)
        return place

    def _nearest(self, names: list[str]) -> str | None:
        known = ["/".join(path) for path, _ in _below(self._root, [])]
        close = difflib.get_close_matches("/".join(names), known[:2_000], n=1, cutoff=0.6)
        if close:
            return f"did you mean {close[0]}?"
        return None if known else "the build context is empty"

    def _matching(
        self, place: _Place, path: list[str], patterns: list[str]
    ) -> Iterator[tuple[list[str], _Place]]:
        if not patterns:
            yield path, place
            return
        for name, child in place.children.items():
            if matches(patterns[0], name):
                yield from self._matching(child, [*path, name], patterns[1:])

    def _follow(self, names: list[str]) -> _Place | None:
        """The place of a name, links followed; what leads above the root stays at the root."""
        left = names[::-1]
        done: list[str] = []
        links = 0
        while left:
            name = left.pop()
            if name in ("", "."):
                continue
            if name == "..":
                del done[-1:]
                continue
            place = self._at([*done, name])
            if place is None:
                return None
            if place.file is None or place.file.kind != "symlink":
                done.append(name)
                continue
            links += 1
            if links > LINKS_MAX:
                raise ContextError(f"source {'/'.join(names)!r} goes through {LINKS_MAX} links")
            target = place.file.target or ""
            if target.startswith("/"):
                done.clear()
            left.extend(target.split("/")[::-1])
        return self._at(done)

    def _at(self, names: Sequence[str]) -> _Place | None:
        place: _Place | None = self._root
        for name in names:
            if place is None:
                return None
            place = place.children.get(name)
        return place


def _below(place: _Place, path: list[str]) -> Iterator[tuple[list[str], _Place]]:
    """Everything below a place, parents first, by name."""
    stack = [(path, place)]
    while stack:
        at, current = stack.pop()
        if current is not place:
            yield at, current
        names = sorted(current.children, reverse=True)
        stack.extend(([*at, name], current.children[name]) for name in names)


def _source_of(name: str, place: _Place) -> Source:
    if not place.is_directory:
        assert place.file is not None
        entry = entry_of(place.file, "", place.mtime_ns)
        return Source(name=name, is_directory=False, entries=(entry,))
    entries = tuple(_entry(path, below) for path, below in _below(place, []))
    return Source(name=name, is_directory=True, entries=entries, mtime_ns=place.mtime_ns)


def _entry(path: list[str], place: _Place) -> Entry:
    joined = "/".join(path)
    if place.file is None:
        return Entry(path=joined, kind="dir", mode=0o755, mtime_ns=place.mtime_ns)
    return entry_of(place.file, joined, place.mtime_ns)
