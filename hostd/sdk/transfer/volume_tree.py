"""Decides what a volume gets of each name in a local directory, and names what it cannot get."""

from __future__ import annotations

import errno
import os
import posixpath
import stat
from itertools import accumulate, dropwhile
from typing import TYPE_CHECKING

from hostd.errors import InvalidError
from hostd.sdk.platform.files import upload_mode
from hostd.sdk.source import Entry
from hostd.sdk.transfer.outer_links import announce_found, announce_path
from hostd.sdk.transfer.walk import Found, lies_in, walk
from hostd.shared.file_names import can_spell, spell
from hostd.shared.terminal_text import plain

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

_BROKEN_LINKS = {errno.ENOENT: "it is a link to nothing", errno.ELOOP: "it is a loop of links"}


class VolumeTree:
    """The entries of a local directory, each with its status and its spelled path from the top."""

    def __init__(self, top: str, warn: Callable[[str], object], *, files_only: bool) -> None:
        """With ``files_only``, a link to a file counts as that file, and nothing else is kept."""
        self.files_only = files_only
        self.failed: dict[str, str] = {}
        """What has content that could not be sent, with the reason."""
        self._top, self._warn = top, warn
        self._warned: set[str] = set()

    def entries(self, *, recursive: bool = True) -> Iterator[Entry]:
        """Yield the entries, each directory before its content."""
        announce_path(self._top)
        for found in walk(Found(self._top), self._unreadable):
            if not recursive and found.is_directory():
                continue
            if not can_spell(found.path):
                self.fail(found.local, "its name is not valid Unicode")
                continue
            try:
                entry = self._entry(found)
            except OSError as error:
                self._unreadable(found, error)
                continue
            if entry is not None and (entry.kind == "file" or not self.files_only):
                target = entry.target and spell(entry.target)
                yield entry._replace(remote=spell(entry.remote), target=target)

    def leave_out(self, local: str, why: str) -> None:
        """Warn of a name, once."""
        if local not in self._warned:
            self._warned.add(local)
            self._warn(f"{_shown(local)} is left out: {why}")

    def fail(self, local: str, why: str) -> None:
        """Warn of a name whose absence makes the upload a failure."""
        self.failed[local] = why
        self.leave_out(local, why)

    def check(self, *, hint: str) -> None:
        """Raise InvalidError if anything has failed."""
        for local, why in self.failed.items():
            more = f", nor could {len(self.failed) - 1:,} more" if len(self.failed) > 1 else ""
            raise InvalidError(f"{_shown(local)} could not be sent ({why}){more}", hint=hint)

    def _unreadable(self, found: Found, error: OSError) -> None:
        if found.is_link and (why := _BROKEN_LINKS.get(error.errno or 0)):
            self.leave_out(found.local, why)
        else:
            self.fail(found.local, str(error.strerror))

    def _entry(self, found: Found) -> Entry | None:
        status = os.stat(local := found.local)
        mode, is_file = upload_mode(local, status), stat.S_ISREG(status.st_mode)
        if not is_file and not stat.S_ISDIR(status.st_mode):
            self.leave_out(local, "it is a socket, a pipe or a device")
        elif found.is_link and not self.files_only and (target := _inner_target(found)):
            return Entry(found.path, local, "symlink", 0o777, target, None, os.lstat(local))
        elif is_file:
            announce_found(found)
            return Entry(found.path, local, "file", mode, None, None, status)
        elif found.is_link and _inner_target(found):  # Its files are sent under their own names.
            self.leave_out(local, "it is a link to a directory")
        elif found.is_link:
            self.fail(local, "it is a link to a directory outside this one")
        else:
            found.enter()
            return Entry(found.path, local, "dir", mode, None, None, status)
        return None


def _shown(local: str) -> str:
    return plain(os.fsencode(local).decode(errors="backslashreplace"))


def _inner_target(link: Found) -> str | None:
    """Return a target with which a link works in any copy of the tree; None if it leads outside.

    The target stays as it is written unless it is absolute or makes a detour.
    """
    if (inside := link.path_inside()) is None or not can_spell(inside):
        return None
    written, above = os.readlink(link.local).replace(os.sep, "/"), link.ancestors()
    names = written.split("/")
    way = accumulate(names, os.path.join, initial=above[-1])
    if (
        can_spell(written)
        and not os.path.isabs(written)
        and ".." not in dropwhile(lambda name: name == "..", names)
        and all(lies_in(os.path.realpath(each), above[0]) for each in way)
    ):
        return written
    return posixpath.relpath(f"/{inside}", f"/{posixpath.dirname(link.path)}")
