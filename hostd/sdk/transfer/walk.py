"""The walk over a local directory that is to be sent.

Jobs, images, volumes, artifacts and imports differ in what they leave out and in what they make of
links. So the walk yields every name, and its caller says which directories it shall enter.
"""

from __future__ import annotations

import os
from operator import attrgetter
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator


class Found:
    """A name in the tree. The top has an empty ``path`` and no parent."""

    __slots__ = (
        "_entry",
        "_is_entered",
        "_real",
        "is_link",
        "is_revisit",
        "local",
        "parent",
        "path",
    )

    def __init__(
        self, local: str, parent: Found | None = None, entry: os.DirEntry[str] | None = None
    ) -> None:
        self.local = local
        """The path by which this machine opens it."""
        self.parent = parent
        self.path: str = entry.name if entry else ""
        """The path from the top, with forward slashes."""
        if parent is not None and parent.path:
            self.path = f"{parent.path}/{self.path}"
        self.is_link = entry is not None and entry.is_symlink()
        self.is_revisit = self._is_entered = False
        self._entry, self._real = entry, ""

    @property
    def name(self) -> str:
        """The last part of the path."""
        return self._entry.name if self._entry else ""

    def is_directory(self) -> bool:
        """Return whether it is a directory or a link to one."""
        return (
            self._entry.is_dir() if self._entry and not self.is_link else os.path.isdir(self.local)
        )

    def is_file(self) -> bool:
        """Return whether it is a regular file or a link to one."""
        return (
            self._entry.is_file()
            if self._entry and not self.is_link
            else os.path.isfile(self.local)
        )

    def real_path(self) -> str:
        """Return the absolute path with all links resolved."""
        if not self._real:
            if self.parent is None or self.is_link:
                self._real = os.path.realpath(self.local)
            else:
                self._real = os.path.join(self.parent.real_path(), self.name)
        return self._real

    def ancestors(self) -> list[str]:
        """Return the real paths of the directories through which the walk came, the top first."""
        paths, parent = [], self.parent
        while parent is not None:
            paths.append(parent.real_path())
            parent = parent.parent
        return paths[::-1]

    def path_inside(self) -> str | None:
        """Return the path from the top to what a link leads to, or None if that lies outside."""
        top, real = self.ancestors()[0], self.real_path()
        return os.path.relpath(real, top).replace(os.sep, "/") if lies_in(real, top) else None

    def enter(self) -> None:
        """Make the walk go on with the content of this directory."""
        self._is_entered = True


def lies_in(path: str, directory: str) -> bool:
    """Return whether a real path is this directory or lies below it."""
    return os.path.join(path, "").startswith(os.path.join(directory, ""))


def walk(
    top: Found,
    unreadable: Callable[[Found, OSError], object] | None = None,
    *,
    revisits: bool = False,
) -> Iterator[Found]:
    """Yield what lies below a directory, depth first and in the order of names.

    Args:
        unreadable: gets each directory that cannot be listed. Without it, the OSError is raised.
        revisits: yield each entered directory again after its content, with ``is_revisit`` set.
    """

    def listed(directory: Found) -> tuple[Found, list[os.DirEntry[str]]]:
        try:
            with os.scandir(directory.local) as entries:
                return directory, sorted(entries, key=attrgetter("name"), reverse=True)
        except OSError as error:
            if unreadable is None:
                raise
            unreadable(directory, error)
            return directory, []

    stack = [listed(top)]
    while stack:
        directory, entries = stack[-1]
        if entries:
            entry = entries.pop()
            yield (found := Found(entry.path, directory, entry))
            if found._is_entered:
                stack.append(listed(found))
            continue
        stack.pop()
        if revisits and stack:
            directory.is_revisit = True
            yield directory
