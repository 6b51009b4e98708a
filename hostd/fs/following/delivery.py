"""Applies others' changes to a mounted overlay while its container goes on writing.

A file that the container has changed, or has open for writing, is left alone, apart from a log that
others have only extended. Its next commit then finds the conflict. A program may still write just
after that check, so no file is deleted outright: it is swapped into the staging directory, checked
again, and swapped back if it has changed. One that changes even there is given back under another
name.

A file that programs lock keeps its inode and is rewritten in place, but never under a lock.

The steps of each round are noted before they are taken. So the next daemon knows which files came
from others, and does not commit them as the container's own.
"""

from __future__ import annotations

import contextlib
import errno
import itertools
import os
import stat
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

import msgspec

from hostd.errors import Error
from hostd.fs.cas import CAS
from hostd.fs.following.local_files import LocalFile, local_file
from hostd.fs.following.rewriting import LockedFiles, new_pieces, rewrite
from hostd.fs.following.staging import Staging
from hostd.fs.following.steps import Step
from hostd.fs.rootfs import RootFS
from hostd.fs.saving.file_reader import REPLACED, status_of
from hostd.fs.saving.merging import content_key
from hostd.fs.saving.overlay import NO_ORIGIN, LowerLayers
from hostd.fs.saving.restoring import content_of
from hostd.fs.saving.small_files import JOURNALS, SQLITE_HEADER
from hostd.fs.tree import Node
from hostd.fs.versions.pieces import APPENDED_BYTES_MAX, pieces_of
from hostd.ids import Digest
from hostd.linux import libc

STAGED_S: Final = 60.0
"""A replaced file is kept so long, because an open that has begun may wait for its content."""
LOG_BYTES_MAX: Final = 16 << 20
"""A file of up to this size that has grown is fetched, to see whether it was only appended to."""
_CHANGED_HERE: Final = (*REPLACED, errno.EEXIST, errno.ENOTEMPTY, errno.EXDEV, errno.EISDIR)
_NAME_BYTES_MAX: Final = 200
_REWRITING: Final = "rewriting"
"""A file of this name in the staging directory has the step that is being taken in place."""


@dataclass
class Outcome:
    """The steps towards a version that could not be taken."""

    left: list[Step] = field(default_factory=list)
    obstacles: dict[bytes, str] = field(default_factory=dict)
    """Why a path was left, where no commit of the container will resolve that."""
    spared: set[bytes] = field(default_factory=set)
    """The paths that were left because of a lock."""
    problem: str = ""
    """Why a file could not be fetched or written."""


class Delivery:
    """Changes one overlay. Its methods block, and are not for several threads at once."""

    def __init__(self, root: RootFS, cas: CAS, lower: Callable[[], LowerLayers]) -> None:
        self._root, self._cas, self._lower = root, cas, lower
        self._staging = Staging(root, cas)
        self._rounds = sorted(int(each.stem) for each in self._staging.top.glob("*.steps"))
        """The times of the rounds whose files are still staged, on the monotonic clock."""
        self.close = self._staging.close
        self._rewriting = self._staging.top / _REWRITING
        self.finish_rewrite()

    def blobs_for(self, step: Step, *, is_in_place: bool = False) -> dict[Digest, int]:
        """Return the blobs that must be on this host before a step, with their sizes."""
        new = step.new
        if new is None or content_key(new) == content_key(step.old):
            return {}
        if is_in_place and _is_rewrite(step):
            return {each.digest: each.size for _, each in new_pieces(step.old, new) if each.digest}
        if self._staging.is_lazy(new) and not _may_have_grown(step.old, new):
            return {}
        return {each.digest: each.size for each in pieces_of(new) if each.digest}

    def apply(
        self,
        steps: Sequence[Step],
        stamp_at: Callable[[bytes], int],
        outcome: Outcome,
        locked: LockedFiles | None = None,
    ) -> list[Step]:
        """Take and return all steps that destroy nothing. Add the others to the outcome."""
        number, lower, taken = time.monotonic_ns(), self._lower(), list[Step]()
        self._rounds.append(number)
        self._note_of(number).write_bytes(msgspec.msgpack.encode(steps))
        missing, locked = {each.path for each in outcome.left}, locked or LockedFiles()
        for index, step in enumerate(steps):
            is_taken = False
            try:
                if missing.isdisjoint((step.path, step.path.rpartition(b"/")[0])):
                    with local_file(self._root, step.path) as file:
                        stamp = stamp_at(step.path)
                        if _is_made_here_too(step, file):
                            is_taken = True
                        elif step.path in locked.held:
                            _spare(step, file, lower, locked)
                        elif step.path in locked.in_place and _stays(step, file, locked):
                            is_taken = self._rewrite(step, file, lower, stamp, locked)
                        elif step.old is not None and file.is_open_for_writing():
                            is_taken = self._take_while_open(step, file, outcome)
                        elif _is_unchanged(file, step, lower, stamp):
                            is_taken = self._take(step, file, b"%d-%d" % (number, index))
            except (Error, OSError) as error:
                if isinstance(error, Error):
                    outcome.problem = outcome.obstacles[step.path] = error.text
                elif error.errno not in _CHANGED_HERE:
                    outcome.problem = outcome.obstacles[step.path] = str(error.strerror)
            (taken if is_taken else outcome.left).append(step)
            if not is_taken:
                missing.add(step.path)
        outcome.spared |= locked.spared
        return taken

    def finish_rewrite(self) -> None:
        """Complete a file whose rewrite was broken off, before it can pass for a change here."""
        try:
            step = msgspec.msgpack.decode(self._rewriting.read_bytes(), type=Step)
        except FileNotFoundError, msgspec.DecodeError:
            return  # None has begun.
        assert step.new is not None, step.path
        with (
            contextlib.suppress(FileNotFoundError, NotADirectoryError),
            local_file(self._root, step.path) as file,
            file.pinned(step.new) as path,
        ):
            if path is not None:
                rewrite(self._cas, path, step.old, step.new)
                _set_attributes(path, step.old, self._as_shown(step.new))
        self._rewriting.unlink()

    def noted_steps(self) -> Iterator[list[Step]]:
        """Yield, for each recent round, the steps whose result the overlay shows."""
        lower = self._lower()
        for number in self._rounds:
            shown = []
            for step in self._steps_of(number):
                with contextlib.suppress(OSError), local_file(self._root, step.path) as file:
                    if file.holds(step.new, lower):
                        shown.append(step)
            yield shown

    @property
    def has_expired_rounds(self) -> bool:
        """Whether ``clear`` has anything to do. This does not block."""
        return bool(self._rounds) and time.monotonic() - self._rounds[0] / 1e9 > STAGED_S

    def clear(self, *, is_last: bool = False) -> list[tuple[bytes, bytes]]:
        """Delete replaced files. Return the old and new paths of those that were written to."""
        rescued = []
        while self._rounds and (is_last or self.has_expired_rounds):
            number = self._rounds[0]
            for index, step in enumerate(self._steps_of(number)):
                name = b"%d-%d" % (number, index)
                if (status := status_of(self._staging.upper_fd, name)) is None:
                    continue
                if any(
                    node and self._staged(name).is_untouched(node) for node in (step.old, step.new)
                ):
                    remove = os.rmdir if stat.S_ISDIR(status.st_mode) else os.unlink
                    remove(name, dir_fd=self._staging.fd)
                else:
                    rescued.append((step.path, self._rescue(name, step.path)))
            self._note_of(self._rounds.pop(0)).unlink(missing_ok=True)
        return rescued

    def _rewrite(
        self, step: Step, file: LocalFile, lower: LowerLayers, stamp: int, locked: LockedFiles
    ) -> bool:
        old, new = step.old, step.new
        if new is None:  # It is a lock file that a program has just opened.
            return False
        self.finish_rewrite()
        # A program may create or truncate a file before it locks it.
        is_empty = os.lstat(file.name, dir_fd=file.parent).st_size == 0
        if not (is_empty if old is None else file.holds(old, lower, stamp)):
            return file.holds(new, lower) or (is_empty and step.path in locked.locking)
        blobs = self.blobs_for(step, is_in_place=True)
        for digest in blobs:  # Nothing must be missing once the file has been touched.
            os.close(self._cas.open(digest))
        self._cas.check_data_disk(max(new.size - (old.size if old else 0), 0))
        self._rewriting.write_bytes(msgspec.msgpack.encode(step))
        self.finish_rewrite()
        if (new.size or not is_empty) and content_key(old) != content_key(new):
            with file.pinned(new) as path, open(path or os.devnull, "rb") as content:
                if content.read(len(SQLITE_HEADER)) != SQLITE_HEADER:
                    locked.renewed.add(step.path)
        return True

    def _take(self, step: Step, file: LocalFile, name: bytes) -> bool:
        old, new = step.old, step.new and self._as_shown(step.new)
        staged, visible = (self._staging.fd, name), (file.parent, file.name)
        if old is not None and new is not None and self._changed_in_place(old, new, file):
            return True
        if new is not None:
            self._staging.add(new, name)
        if old is None:
            libc.rename(staged, visible, libc.RENAME_NOREPLACE)
            return True
        if old.is_dir:
            if new is None:
                os.rmdir(file.name, dir_fd=file.parent)
            return new is None
        how = libc.RENAME_NOREPLACE if new is None else libc.RENAME_EXCHANGE
        libc.rename(visible, staged, how)
        if self._staged(name).is_untouched(old):
            if os.lstat(name, dir_fd=self._staging.upper_fd).st_nlink > 1:
                os.unlink(name, dir_fd=self._staging.fd)  # It lives on under its other names.
            return True
        libc.rename(staged, visible, how)
        return False

    def _changed_in_place(self, old: Node, new: Node, file: LocalFile) -> bool:
        """Keep the inode if the old content stays, so that locks and ``tail -f`` go on working."""
        is_same = content_key(old) == content_key(new) and not stat.S_ISLNK(new.mode)
        if not (is_same or _may_have_grown(old, new)):
            return False
        with file.pinned(old) as path:
            if path is None or (not old.is_dir and os.stat(path).st_nlink > 1):
                return False
            if not (is_same or self._appended(old, new, path, file)):
                return False
            _set_attributes(path, old, new)
        return True

    def _take_while_open(self, step: Step, file: LocalFile, outcome: Outcome) -> bool:
        if not (is_taken := self._extended_open_log(step, file)):
            outcome.obstacles[step.path] = "it is open for writing"
        return is_taken

    def _extended_open_log(self, step: Step, file: LocalFile) -> bool:
        """Append others' lines to a file that a logger holds open, as a shared disk would."""
        old, new = step.old, step.new
        if old is None or new is None or step.path.endswith(JOURNALS):
            return False
        if not (old.size and _may_have_grown(old, new)):
            return False
        with file.pinned(old) as path:
            if path is None or os.stat(path).st_nlink > 1:
                return False
            if not self._appended(old, new, path, file, is_open=True):
                return False
            _set_attributes(path, old, self._as_shown(new))
        return True

    def _appended(
        self, old: Node, new: Node, path: str, file: LocalFile, *, is_open: bool = False
    ) -> bool:
        pairs = zip(pieces_of(old), pieces_of(new), strict=False)
        start = sum(one.size for one, _ in itertools.takewhile(lambda p: p[0] == p[1], pairs))
        if new.size - start > APPENDED_BYTES_MAX:
            return False
        data = b"".join(content_of(self._cas, new, start))
        self._cas.check_data_disk(new.size)
        with open(path, "rb") as local:
            local.seek(start)
            if local.read(len(data)) != data[: old.size - start]:
                return False
        if not (file.has_size_and_time(old) if is_open else file.is_untouched(old)):
            return False
        # This copies a lazy file up, which may take long and changes its modification time.
        os.close(os.open(path, os.O_WRONLY | os.O_CLOEXEC))
        if (file.is_open_for_writing() and not is_open) or os.stat(path).st_size != old.size:
            return False
        with open(path, "ab") as end:
            end.write(data[old.size - start :])
        return True

    def _rescue(self, name: bytes, path: bytes) -> bytes:
        """Put a staged file beside its former place, or at the top if that directory is gone."""
        above, _, last = path.rpartition(b"/")
        last = b"/%b.conflict-%b" % (last[:_NAME_BYTES_MAX], name)
        try:
            with local_file(self._root, above + last) as file:
                libc.rename(
                    (self._staging.fd, name), (file.parent, file.name), libc.RENAME_NOREPLACE
                )
        except OSError:
            if not above:
                raise
            return self._rescue(name, path.removeprefix(above))
        return above + last

    def _as_shown(self, node: Node) -> Node:
        owner = self._root.owner
        return node if owner is None else node.replace(uid=owner.uid, gid=owner.gid)

    def _staged(self, name: bytes) -> LocalFile:
        return LocalFile(name, self._staging.upper_fd, self._staging.upper_fd, NO_ORIGIN)

    def _note_of(self, number: int) -> Path:
        return self._staging.top / f"{number}.steps"

    def _steps_of(self, number: int) -> list[Step]:
        try:
            return msgspec.msgpack.decode(self._note_of(number).read_bytes(), type=list[Step])
        except FileNotFoundError, msgspec.DecodeError:
            return []  # The note was not finished, so none of its steps was taken.


def _set_attributes(path: str, old: Node | None, new: Node) -> None:
    os.chown(path, new.uid, new.gid)
    os.chmod(path, stat.S_IMODE(new.mode))
    for key in old.xattrs.keys() - new.xattrs.keys() if old else ():
        if os.fsdecode(key) in os.listxattr(path):
            os.removexattr(path, key)
    for key, value in new.xattrs.items():
        os.setxattr(path, key, value)
    os.utime(path, ns=(new.mtime_ns, new.mtime_ns))


def _is_made_here_too(step: Step, file: LocalFile) -> bool:
    """Return whether a new directory is there already. Others' files then go into it."""
    if step.old is not None or step.new is None or not step.new.is_dir:
        return False
    status = status_of(file.parent, file.name)
    return status is not None and stat.S_ISDIR(status.st_mode)


def _is_rewrite(step: Step) -> bool:
    nodes = (each for each in (step.old, step.new) if each is not None)
    return step.new is not None and all(stat.S_ISREG(each.mode) for each in nodes)


def _stays(step: Step, file: LocalFile, locked: LockedFiles) -> bool:
    """Return whether a file that programs lock is there, and must keep its inode."""
    status = status_of(file.parent, file.name)
    if status is None or not stat.S_ISREG(status.st_mode):
        return False
    if step.new is None:
        return step.path in locked.open and not status.st_size
    return _is_rewrite(step)


def _spare(step: Step, file: LocalFile, lower: LowerLayers, locked: LockedFiles) -> None:
    """Note a file under a lock as outdated, unless its content would stay."""
    new = step.new
    if new is None:
        status = status_of(file.parent, file.name)
        is_outdated = status is not None and status.st_size > 0
    else:
        is_outdated = content_key(step.old) != content_key(new) and not file.holds(new, lower)
    if is_outdated:
        locked.spared.add(step.path)


def _is_unchanged(file: LocalFile, step: Step, lower: LowerLayers, stamp: int) -> bool:
    return (step.old is None or file.is_untouched(step.old)) and file.holds(step.old, lower, stamp)


def _may_have_grown(old: Node | None, new: Node) -> bool:
    if old is None or not (stat.S_ISREG(old.mode) and stat.S_ISREG(new.mode)):
        return False
    return old.size < new.size and (bool(new.pieces) or new.size <= LOG_BYTES_MAX)
