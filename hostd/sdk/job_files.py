"""Lists what a job has written, and brings it to a local directory.

A file appears whole or not at all, so a download that was interrupted can be repeated. Nothing is
written outside the directory: no link in it is followed.
"""

from __future__ import annotations

import json
import os
import stat
from contextlib import closing, suppress
from typing import TYPE_CHECKING, NamedTuple
from urllib.parse import quote

from hostd.errors import ConnectionError, InvalidError
from hostd.sdk.asking import ask, repeat

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator
    from typing import Any

    from hostd.sdk.client import Client

BATCH_FILES = 20_000
LIST_TIMEOUT_S = 300.0
_SECOND_NS = 10**9


class JobFile(NamedTuple):
    """A file, directory or link that a job has made or changed."""

    path: str
    """Below its working directory or ``$HOSTD_OUTPUT``; in a whole array after the task's index."""
    type: str
    """``file``, ``directory`` or ``symlink``."""
    size_bytes: int
    mtime_ns: int
    mode: int
    target: str
    """Of a link."""
    is_output: bool
    """It lies in ``$HOSTD_OUTPUT``."""


class Downloaded(NamedTuple):
    """What became of a job's files and links, by their paths."""

    written: list[str]
    unchanged: list[str]
    """They were there already."""
    skipped: dict[str, str]
    """With the reason."""
    size_bytes: int
    """Of the written ones."""


class Listing(NamedTuple):
    """A job's files, and whether they are its last."""

    files: list[JobFile]
    saved_at_us: int | None
    state: str | None
    """None: a daemon of 0.2.0 does not say."""
    is_stopping: bool


def _route(job_id: str) -> str:
    return f"/api/v1/jobs/{quote(job_id, safe='')}/files"


def _file(record: dict[str, Any]) -> JobFile:
    return JobFile(*(record[name] for name in JobFile._fields))


def list_files(client: Client, job_id: str, path: str = "") -> list[JobFile]:
    """All that a job has written at and below a path, as it was last saved.

    Raises:
        NotFoundError: there is no such job, or nothing at the path.
    """
    return listing(client, job_id, path).files


def listing(client: Client, job_id: str, path: str = "") -> Listing:
    """Return the same files with the state in which the job was before they were read."""
    route = f"{_route(job_id)}?path={quote(path, errors='replace')}"
    found = ask(client, "GET", route, timeout_s=LIST_TIMEOUT_S)
    files = [_file(each) for each in found["items"]]
    return Listing(
        files, found.get("saved_at_us"), found.get("state"), found.get("is_stopping", False)
    )


def download(
    client: Client,
    job_id: str,
    to: str | os.PathLike[str],
    path: str | list[JobFile] = "",
    *,
    force: bool = False,
) -> Downloaded:
    """Bring what is missing or different in a directory; files keep their paths, times and modes.

    Args:
        path: a file or directory of the job, or the files of a listing.
        force: also replace local files that are newer than the job's.

    Raises:
        NotFoundError: there is no such job, or nothing at the path.
        InvalidError: the directory cannot be written.
    """
    files = list_files(client, job_id, path) if isinstance(path, str) else path
    try:
        target = _Target(os.fspath(to), force=force)
        wanted = {each.path: each for each in files if target.wants(each)}
        paths = [name for name, each in wanted.items() if each.type == "file"]
        for start in range(0, len(paths), BATCH_FILES):
            _fetch(client, job_id, set(paths[start : start + BATCH_FILES]), target)
        for each in wanted.values():
            if each.type == "symlink":
                target.link(each)
        target.date([each for each in files if each.type == "directory"])
    except OSError as error:
        if not error.strerror:  # The connection's.
            raise
        raise InvalidError(
            f"{error.filename or os.fspath(to)} cannot be written: {error.strerror}",
            hint="the same command goes on where this one stopped",
        ) from None
    return Downloaded(target.written, target.unchanged, target.skipped, target.size_bytes)


def _fetch(client: Client, job_id: str, left: set[str], target: _Target) -> None:
    def attempt() -> None:
        body = json.dumps({"paths": sorted(left)}).encode()
        chunks: Any = client.chunks("POST", f"{_route(job_id)}/batch", body)
        with closing(chunks):
            stream = _Stream(chunks)
            while line := stream.line():
                each = _file(json.loads(line))
                if each.path not in left:
                    raise InvalidError(f"{client.where} sent {each.path!r}, which nobody asked for")
                target.write(each, stream.take(each.size_bytes))
                left.remove(each.path)

    repeat(client, attempt)
    target.skipped.update(dict.fromkeys(sorted(left), "the job has deleted it meanwhile"))


class _Stream:
    """Lines and runs of bytes, out of an answer's pieces."""

    def __init__(self, chunks: Iterator[bytes]) -> None:
        self._chunks = chunks
        self._data = bytearray()

    def line(self) -> bytes:
        """Empty at the end."""
        while (end := self._data.find(b"\n")) < 0:
            if not self._data and not self._fill(may_end=True):
                return b""
            if b"\n" not in self._data:
                self._fill()
        return b"".join(self.take(end + 1))

    def take(self, count: int) -> Iterator[bytes]:
        """So many bytes."""
        while count:
            if not self._data:
                self._fill()
            piece = bytes(self._data[:count])
            del self._data[:count]
            count -= len(piece)
            yield piece

    def _fill(self, *, may_end: bool = False) -> bool:
        piece = next(self._chunks, b"")
        if not piece and not may_end:
            raise ConnectionError("the host's answer ends in the middle of a file")
        self._data += piece
        return bool(piece)


class _Target:
    """The local directory."""

    def __init__(self, root: str, *, force: bool) -> None:
        os.makedirs(root, exist_ok=True)
        self._root = root
        self._force = force
        self._obstacles = {"": ""}
        """By directory: why nothing can be put there; empty: it is ready."""
        self._made: set[str] = set()
        self._changed: set[str] = set()
        self.written: list[str] = []
        self.unchanged: list[str] = []
        self.skipped: dict[str, str] = {}
        self.size_bytes = 0

    def _local(self, path: str) -> str:
        return os.path.join(self._root, *path.split("/"))

    def _prepare(self, directory: str) -> str:
        """Make a directory; what is in its way, if anything is."""
        if directory not in self._obstacles:
            obstacle = self._prepare(directory.rpartition("/")[0])
            local = self._local(directory)
            if not obstacle and not os.path.lexists(local):
                os.mkdir(local)
                self._made.add(directory)
                self._changed.update((directory, directory.rpartition("/")[0]))
            elif not obstacle and not stat.S_ISDIR(os.lstat(local).st_mode):
                obstacle = f"the local {directory} is a link or a file, not a directory"
            self._obstacles[directory] = obstacle
        return self._obstacles[directory]

    def wants(self, each: JobFile) -> bool:
        """Whether a file or link is to be written; a directory is made at once."""
        if not all(map(_is_plain, each.path.split("/"))):
            self.skipped[each.path] = "its name cannot be used on this machine"
            return False
        is_directory = each.type == "directory"
        why = self._prepare(each.path if is_directory else each.path.rpartition("/")[0])
        if is_directory:
            return False
        if not why and os.path.lexists(local := self._local(each.path)):
            there = os.lstat(local)
            if _is_same(each, local, there):
                self.unchanged.append(each.path)
                return False
            if stat.S_ISDIR(there.st_mode):
                why = "a local directory has its name"
            elif there.st_mtime_ns > each.mtime_ns and not self._force:
                why = "the local file is newer"
        if why:
            self.skipped[each.path] = why
        return not why

    def write(self, each: JobFile, pieces: Iterable[bytes]) -> None:
        """Put a file in its place."""
        partial = self._partial(each)
        try:
            with open(partial, "xb") as file:
                file.writelines(pieces)
            os.chmod(partial, each.mode & 0o777)
            os.utime(partial, ns=(each.mtime_ns, each.mtime_ns))
            self._place(partial, each)
        except BaseException:
            with suppress(OSError):
                os.unlink(partial)
            raise
        self.size_bytes += each.size_bytes

    def link(self, each: JobFile) -> None:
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

    def _partial(self, each: JobFile) -> str:
        return os.path.join(os.path.dirname(self._local(each.path)), f".hostd-{os.getpid()}.part")

    def _place(self, partial: str, each: JobFile) -> None:
        os.replace(partial, self._local(each.path))
        self.written.append(each.path)
        self._changed.add(each.path.rpartition("/")[0])

    def date(self, directories: list[JobFile]) -> None:
        """Give the directories that were changed their times, and new ones their modes."""
        for each in directories:
            if each.path in self._made:
                os.chmod(self._local(each.path), each.mode & 0o777 | 0o700)
            if each.path in self._changed:
                with suppress(PermissionError):  # Somebody else's.
                    os.utime(self._local(each.path), ns=(each.mtime_ns, each.mtime_ns))


def _is_plain(name: str) -> bool:
    forbidden = '\0\\:*?"<>|' if os.name == "nt" else "\0"
    return name not in ("", ".", "..") and not any(each in name for each in forbidden)


def _is_same(each: JobFile, local: str, there: os.stat_result) -> bool:
    if each.type == "symlink":
        return stat.S_ISLNK(there.st_mode) and os.readlink(local) == each.target
    # File systems round times: NTFS to 100 ns, others to whole seconds or to two.
    slack_ns = 1_000 if there.st_mtime_ns % _SECOND_NS else 2 * _SECOND_NS
    is_as_old = abs(there.st_mtime_ns - each.mtime_ns) < slack_ns
    return stat.S_ISREG(there.st_mode) and there.st_size == each.size_bytes and is_as_old
