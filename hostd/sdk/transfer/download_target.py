"""The local directory that a download writes to.

A file appears whole or not at all, so a download that was interrupted can be repeated. The
beginning of a large file waits under a hidden name for that. Nothing is written outside the
directory, except through the user's own links where those are followed.
"""

from __future__ import annotations

import errno
import hashlib
import os
import stat
import warnings
from contextlib import contextmanager, suppress
from itertools import dropwhile
from typing import TYPE_CHECKING, NamedTuple

from hostd.errors import InvalidError
from hostd.sdk.platform.files import download_mode, without_length_limit
from hostd.sdk.platform.names import LocalNames, is_refused_name
from hostd.sdk.transfer import part_files

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator
    from typing import Literal

LARGE_BYTES = 16 << 20
EXISTS = "it is here already"
REFUSED = "its name cannot be used on this machine"
_SECOND_NS = 10**9


class RemoteFile(NamedTuple):
    """A file, directory or link of the cluster, with the path that it gets in the directory."""

    path: str
    type: str
    size_bytes: int
    mtime_ns: int
    mode: int
    target: str
    tag: str = ""
    """The tag changes with a file's content."""


class Downloaded(NamedTuple):
    """What became of files and links, by their paths."""

    written: list[str]
    unchanged: list[str]
    """They were there already."""
    skipped: dict[str, str]
    """With the reason."""
    size_bytes: int
    """Of the written ones."""


@contextmanager
def local_errors(directory: str) -> Iterator[None]:
    """Turn the errors of the local file system into InvalidError."""
    try:
        yield
    except OSError as error:
        if not error.strerror:  # The connection's.
            raise
        raise InvalidError(
            f"{error.filename or directory} cannot be written: {error.strerror}",
            hint="the same command goes on where this one stopped",
        ) from None


class Target:
    """The local directory."""

    def __init__(
        self,
        root: str,
        *,
        replaces: Literal["all", "older", "none"],
        follows_links: bool = False,
        warn: Callable[[str], object] = warnings.warn,
    ) -> None:
        """Make the directory.

        Args:
            replaces: which of the local files that differ are replaced.
            follows_links: write through local links to directories. Then no link is made that
                leads out of the directory, since a later download would write through that one.
            warn: is told of each file that gets another name, because the disk cannot hold its own.
        """
        os.makedirs(root, exist_ok=True)
        self._root = root
        self._prefix = os.path.join(without_length_limit(root), "")
        self._names = LocalNames(self._prefix, warn)
        self._partial_name = part_files.own_name()
        self._replaces = replaces
        self._follows_links = follows_links
        self._directories: list[RemoteFile] = []
        self._links: list[RemoteFile] = []
        self._obstacles = {"": ""}
        """By directory: why nothing can be put there; empty: it is ready."""
        self._made: set[str] = set()
        self._changed: set[str] = set()
        self._beginnings = {"": part_files.sweep(os.path.dirname(self._prefix))}
        """By directory, the files that broken downloads have left there."""
        self.tags: dict[str, str] = {}
        """By path, the tag that each local file had when it was downloaded, where that is known."""
        self.times: dict[str, str] = {}
        """By path, the size and the time with which each file was downloaded."""
        self.edited_after_ns: Callable[[], int] | None = None
        """Unless all files are replaced, one that was changed here after this time is not."""
        self.written: list[str] = []
        self.unchanged: list[str] = []
        self.skipped: dict[str, str] = {}
        self.size_bytes = 0

    def _local(self, path: str) -> str:
        return self._prefix + self._names.local(path).replace("/", os.sep)

    def _prepare(self, directory: str) -> str:
        """Make a directory; what is in its way, if anything is."""
        if directory not in self._obstacles:
            obstacle = self._prepare(directory.rpartition("/")[0])
            local = self._local(directory)
            if not obstacle and not os.path.lexists(local):
                obstacle = self._make(directory)
            elif not obstacle and not self._is_directory(local):
                obstacle = f"the local {directory} is a link or a file, not a directory"
            elif not obstacle:
                self._beginnings[directory] = part_files.sweep(local)
            self._obstacles[directory] = obstacle
        return self._obstacles[directory]

    def _make(self, directory: str) -> str:
        try:
            os.mkdir(self._local(directory))
        except OSError as error:
            if not is_refused_name(error):
                raise
            self.skipped[directory] = REFUSED
            return REFUSED
        self._made.add(directory)
        self._changed.update((directory, directory.rpartition("/")[0]))
        return ""

    def _is_directory(self, local: str) -> bool:
        return os.path.isdir(local) and (self._follows_links or not os.path.islink(local))

    def wants(self, each: RemoteFile) -> bool:
        """Whether a file is to be written. A directory is made at once, a link by ``finish``."""
        if not all(map(_is_plain, each.path.split("/"))):
            self.skipped[each.path] = REFUSED
            return False
        is_directory = each.type == "directory"
        directory = each.path if is_directory else each.path.rpartition("/")[0]
        why = self._prepare(directory)
        if is_directory:
            self._directories.append(each)
            return False
        if each.type != "file" and not each.target:
            why = "it is no regular file"
        elif each.target:
            each = each._replace(target=self._names.link_target(each.path, each.target))
        local = self._local(each.path)  # The order of the listing decides who keeps a name.
        may_exist = not why and directory not in self._made
        if may_exist and os.path.lexists(local):
            there = os.lstat(local)
            is_replaced = each.tag and self.tags.get(each.path, each.tag) != each.tag
            if _is_same(each, local, there) and not is_replaced:
                self.unchanged.append(each.path)
                return False
            why = self._why_kept(each, local, there)
        if why:
            self.skipped[each.path] = why
        elif each.type == "symlink":
            self._links.append(each)
        return not why and each.type == "file"

    def _why_kept(self, each: RemoteFile, local: str, there: os.stat_result) -> str:
        """Return why a different local file is not replaced, or nothing if it is."""
        if stat.S_ISDIR(there.st_mode):
            return "a local directory has its name"
        if self._replaces != "older":
            return EXISTS if self._replaces == "none" else ""
        if there.st_mtime_ns > each.mtime_ns:
            return "the local file is newer"
        if self._is_edited(each, local, there):
            return "the local file was edited since its download or the submission"
        return ""

    def _is_edited(self, each: RemoteFile, local: str, there: os.stat_result) -> bool:
        if self.edited_after_ns is None or not stat.S_ISREG(there.st_mode):
            return False
        if known := self.times.get(each.path):
            size_bytes, mtime_ns = map(int, known.split())
            earlier = each._replace(type="file", size_bytes=size_bytes, mtime_ns=mtime_ns)
            if _is_same(earlier, local, there):
                return False
            if there.st_mtime_ns > mtime_ns:
                return True
        return there.st_mtime_ns > self.edited_after_ns()

    def kept_bytes(self, each: RemoteFile) -> int:
        """Return how much of a file is left from a download that broke off.

        A file without a tag matches any beginning with its size and time.
        """
        wanted = self._kept(each).removesuffix(".part")
        for path in self._kept_beside(each):
            if path.startswith(wanted):
                with suppress(FileNotFoundError):
                    return min(os.lstat(path).st_size, each.size_bytes)
        return 0

    def has_beginning(self, each: RemoteFile) -> bool:
        """Return whether what is left of a file is of exactly this content."""
        return os.path.lexists(self._kept(each))

    def write(self, each: RemoteFile, pieces: Iterable[bytes], offset: int = 0) -> None:
        """Put a file in its place. Its first ``offset`` bytes are those of ``kept_bytes``."""
        partial, is_large = self._partial(each), each.size_bytes > LARGE_BYTES
        if offset:
            os.rename(self._kept(each), partial)  # Another process cannot take it, too.
        if is_large:
            self._drop_kept(each)
        try:
            with open(partial, "r+b" if offset else "xb") as file:
                if offset:
                    file.seek(offset)
                file.writelines(pieces)
            os.chmod(partial, download_mode(each.mode))
            os.utime(partial, ns=(each.mtime_ns, each.mtime_ns))
            self._place(partial, each)
        except BaseException as error:
            is_disk_full = getattr(error, "errno", None) in (errno.ENOSPC, errno.EDQUOT)
            with suppress(OSError):
                if is_large and not is_disk_full:
                    os.rename(partial, self._kept(each))
                    self._kept_beside(each).append(self._kept(each))
                else:
                    os.unlink(partial)
            raise
        if each.path in self.skipped:
            return
        self.size_bytes += each.size_bytes
        self.times[each.path] = f"{each.size_bytes} {each.mtime_ns}"
        if each.tag:
            self.tags[each.path] = each.tag

    def _kept(self, each: RemoteFile) -> str:
        """Return where the beginning of this very version of a large file waits."""
        tag = each.tag.encode().hex()  # It comes from the host, and must not name another place.
        return f"{self._kept_prefix(each)}{each.size_bytes}-{each.mtime_ns}-{tag}.part"

    def _kept_prefix(self, each: RemoteFile) -> str:
        directory, name = os.path.split(self._local(each.path))
        mark = hashlib.sha256(os.fsencode(name)).hexdigest()[:16]
        return os.path.join(directory, f".hostd-{mark}-")

    def _kept_beside(self, each: RemoteFile) -> list[str]:
        return self._beginnings.setdefault(each.path.rpartition("/")[0], [])

    def _drop_kept(self, each: RemoteFile) -> None:
        for path in self._kept_beside(each):
            if path.startswith(self._kept_prefix(each)):
                with suppress(FileNotFoundError):
                    os.unlink(path)

    def finish(self) -> Downloaded:
        """Make the links, date the directories, and return what became of all files."""
        for each in self._links:
            if self._follows_links and not self._stays_inside(each):
                self.skipped[each.path] = f"it is a link that leads elsewhere, to {each.target}"
            else:
                self._link(each)
        self._date(self._directories)
        self._names.finish()
        return Downloaded(self.written, self.unchanged, self.skipped, self.size_bytes)

    def _stays_inside(self, link: RemoteFile) -> bool:
        names = list(dropwhile(lambda name: name == "..", link.target.split(os.sep)))
        local = os.path.join(self._root, self._names.local(link.path))
        parent = os.path.realpath(os.path.dirname(local))
        end = os.path.join(os.path.realpath(os.path.join(parent, link.target)), "")
        # After a name, ".." would depend on links that may be made later.
        return ".." not in names and end.startswith(os.path.join(os.path.realpath(self._root), ""))

    def _link(self, each: RemoteFile) -> None:
        """Put a link in its place."""
        partial = self._partial(each)
        try:
            os.symlink(each.target, partial)
        except OSError as error:
            self.skipped[each.path] = f"no link can be made here: {error.strerror}"
            return
        if os.utime in os.supports_follow_symlinks:
            os.utime(partial, ns=(each.mtime_ns, each.mtime_ns), follow_symlinks=False)
        self._place(partial, each)

    def _partial(self, each: RemoteFile) -> str:
        return self._local(each.path).rpartition(os.sep)[0] + os.sep + self._partial_name

    def _place(self, partial: str, each: RemoteFile) -> None:
        try:
            os.replace(partial, self._local(each.path))
            self.written.append(each.path)
        except OSError as error:
            if not is_refused_name(error):
                raise
            os.unlink(partial)
            self.skipped[each.path] = REFUSED
        self._changed.add(each.path.rpartition("/")[0])

    def _date(self, directories: list[RemoteFile]) -> None:
        """Give the directories that were changed their times, and new ones their modes."""
        for each in directories:
            if each.path in self._made:
                os.chmod(self._local(each.path), each.mode & 0o777 | 0o700)
            if each.path in self._changed:
                with suppress(PermissionError):  # Somebody else's.
                    os.utime(self._local(each.path), ns=(each.mtime_ns, each.mtime_ns))


def _is_plain(name: str) -> bool:
    return name not in ("", ".", "..") and "\0" not in name


def _is_same(each: RemoteFile, local: str, there: os.stat_result) -> bool:
    if each.type == "symlink":
        return stat.S_ISLNK(there.st_mode) and os.readlink(local) == each.target
    # File systems round times: NTFS to 100 ns, others to whole seconds or to two.
    slack_ns = 1_000 if there.st_mtime_ns % _SECOND_NS else 2 * _SECOND_NS
    is_as_old = abs(there.st_mtime_ns - each.mtime_ns) < slack_ns
    return stat.S_ISREG(there.st_mode) and there.st_size == each.size_bytes and is_as_old
