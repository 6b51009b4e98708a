"""The SHA-256 of local files, remembered while they are unchanged.

A process remembers them in memory, since notebooks run an app again and again. Those of a large
project or data set are also saved in the user's cache directory, for the next command.
"""

from __future__ import annotations

import hashlib
import json
import os
import time
from contextlib import contextmanager, nullcontext, suppress
from typing import TYPE_CHECKING, NamedTuple, Optional

from hostd.errors import InvalidError
from hostd.sdk.transfer import Transfer

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from contextlib import AbstractContextManager

    Reading = Callable[[Transfer], AbstractContextManager[None]]

READ_BYTES = 1 << 20
SHOWN_FROM_BYTES = 256 << 20
"""A file of this size takes so long to hash that the user should see the progress."""
SETTLED_NS = 2_000_000_000
"""The coarsest time stamps of common file systems are 2 s apart."""
SETTLED_FINE_NS = 100_000_000
"""Time stamps that have fractions of a second are at most 16 ms apart."""
IN_MEMORY_MAX = 200_000
SAVED_FROM_BYTES, FILE_COST_BYTES = 32 << 20, 32 << 10
"""Less than this is hashed in a moment. Opening a file costs as much as hashing so many bytes."""
PLACES_MAX = 200
"""The digests of the directories that were sent least recently are deleted."""
_RECEIPT = "receipt"
"""A cache file holds its receipt under this key, which no file can have."""


class Hashed(NamedTuple):
    """What is known of a file's content."""

    digest: str
    size_bytes: int
    content: Optional[bytes]
    """A small file that was read just now comes along, so that an upload need not read it again."""
    was_read: bool
    """False if the digest was remembered. The host then probably has the content."""
    modified_ns: int


class Digests:
    """Hashes files, unless it knows them with the same inode, size and times."""

    def __init__(self, known: dict[str, str] | None = None) -> None:
        self._limit = IN_MEMORY_MAX if known is None else float("inf")
        self.known = known or {}
        self.used: dict[str, str] = {} if known is not None else self.known
        self.hashed_bytes = 0
        self.known_receipt = self.known.pop(_RECEIPT, "")
        """This receipt names the job that got exactly the known files (``job_source.py``)."""
        self.receipt = ""
        """This receipt names the job that got the used files, and is saved with their digests."""

    def use_known(self, path: str, status: os.stat_result) -> bool:
        """Return whether a file is known with this status, and if so count it as used."""
        if (known := self.known.get(key := _key(path, status))) is not None:
            self.used[key] = known
        return known is not None

    def of(
        self, path: str, reading: Reading | None = None, status: os.stat_result | None = None
    ) -> Hashed:
        """Return the ``sha256:`` digest of a file.

        Args:
            reading: is told when a large file is hashed.
            status: from when the file was listed. If the file has changed since, the digest is
                that of its content at either time.

        Raises:
            InvalidError: it cannot be read.
        """
        try:
            status = status or os.stat(path)
            if (known := self.known.get(key := _key(path, status))) is not None:
                self.used[key] = known
                return Hashed(
                    known, status.st_size, None, was_read=False, modified_ns=status.st_mtime_ns
                )
            started_ns = time.time_ns()
            is_shown = reading is not None and status.st_size >= SHOWN_FROM_BYTES
            found = _hashed(path, status, reading if is_shown else None)
        except OSError as error:
            raise InvalidError(
                f"file {path}: {error.strerror}", file=path, why=error.strerror
            ) from error
        is_settled = _is_settled(status, started_ns)
        if is_settled and found.size_bytes == status.st_size and len(self.used) < self._limit:
            self.used[key] = found.digest
            self.hashed_bytes += found.size_bytes + FILE_COST_BYTES
        return found


def _is_settled(status: os.stat_result, now_ns: int) -> bool:
    """Return whether every later change of a file will show in its time stamps.

    A write sets them when it begins, so a large file needs the longer wait on any file system.
    """
    fine_ns = SETTLED_FINE_NS if status.st_size <= READ_BYTES else SETTLED_NS
    modified_ns, changed_ns = status.st_mtime_ns, status.st_ctime_ns
    return now_ns > max(
        modified_ns + (fine_ns if modified_ns % 10**9 else SETTLED_NS),
        changed_ns + (fine_ns if changed_ns % 10**9 else SETTLED_NS),
    )


def _hashed(path: str, status: os.stat_result, reading: Reading | None) -> Hashed:
    expected_bytes = status.st_size
    fd = os.open(path, os.O_RDONLY | getattr(os, "O_BINARY", 0))
    try:
        first = os.read(fd, min(expected_bytes, READ_BYTES) + 1)
        sha256, size = hashlib.sha256(first), len(first)
        if size == expected_bytes <= READ_BYTES:
            return Hashed(
                f"sha256:{sha256.hexdigest()}",
                size,
                first,
                was_read=True,
                modified_ns=status.st_mtime_ns,
            )
        transfer = Transfer("read", 1, expected_bytes)
        with nullcontext() if reading is None else reading(transfer):
            transfer.add(size)
            while chunk := os.read(fd, READ_BYTES):
                sha256.update(chunk)
                transfer.add(len(chunk))
        return Hashed(
            f"sha256:{sha256.hexdigest()}",
            transfer.done_bytes,
            None,
            was_read=True,
            modified_ns=status.st_mtime_ns,
        )
    finally:
        os.close(fd)


IN_MEMORY = Digests()


def _key(path: str, status: os.stat_result) -> str:
    return f"{status.st_ino} {status.st_size} {status.st_mtime_ns} {status.st_ctime_ns} {path}"


@contextmanager
def saved_digests(place: str, part: int = 0) -> Iterator[Digests]:
    """Yield the digests of a directory or file. A cache that cannot be used only costs time.

    A very large directory is sent in parts, and each part has a cache file of its own.
    """
    path = _cache_file("digests", place, part)
    digests, is_whole = Digests(_load(path)), False
    try:
        yield digests
        is_whole = True
    finally:
        with suppress(OSError):
            # Where the known receipt was of no use, the next command shall find a better one.
            is_renewed = digests.known and digests.receipt and not digests.known_receipt
            if digests.hashed_bytes >= SAVED_FROM_BYTES or is_renewed:
                # After Ctrl-C, the files that were not reached are probably still there.
                others = {_RECEIPT: digests.receipt} if is_whole else digests.known
                _save(path, {**others, **digests.used})
            elif digests.known:
                os.utime(path)


@contextmanager
def saved_tags(place: str, part: int) -> Iterator[dict[str, str]]:
    """Yield the content tags of the files that were downloaded to a place, and save changes."""
    known = _load(path := _cache_file("downloads", place, part))
    tags = dict(known)
    try:
        yield tags
    finally:
        if tags != known:
            with suppress(OSError):
                _save(path, tags)


def _cache_file(kind: str, place: str, part: int) -> str:
    cache = os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache")
    name = hashlib.sha256(os.fsencode(os.path.realpath(place))).hexdigest()[:32]
    return os.path.join(cache, "hostd", kind, f"{name}.{part}")


def _load(path: str) -> dict[str, str]:
    """Return what a file has after its first line, which is the SHA-256 of that rest."""
    try:
        with open(path, "rb") as file:
            check, text = file.readline(), file.read()
    except OSError:
        return {}
    return dict(json.loads(text)) if check == _check_of(text) else {}


def _check_of(text: bytes) -> bytes:
    return hashlib.sha256(text).hexdigest().encode() + b"\n"


def _save(path: str, digests: dict[str, str]) -> None:
    directory, partial = os.path.dirname(path), f"{path}.{os.getpid()}"
    os.makedirs(directory, mode=0o700, exist_ok=True)
    text = json.dumps(digests).encode()
    try:
        with open(partial, "wb") as file:
            file.writelines((_check_of(text), text))
        os.replace(partial, path)
    finally:
        with suppress(FileNotFoundError):
            os.unlink(partial)
    with os.scandir(directory) as found:
        by_age = sorted(found, key=lambda each: each.stat().st_mtime_ns)
    for each in by_age[:-PLACES_MAX]:
        os.unlink(each.path)
