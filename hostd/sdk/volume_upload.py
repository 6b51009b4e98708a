"""Files on their way into a volume."""

from __future__ import annotations

import os
import posixpath
import stat
import warnings
from itertools import count, islice
from typing import TYPE_CHECKING, Union

from hostd.errors import InvalidError, ResourceExhaustedError
from hostd.sdk.arguments import Refused, checked_class
from hostd.sdk.interrupting import in_thread
from hostd.sdk.options import check_path, whole_number
from hostd.sdk.output import default_observer
from hostd.sdk.source import Entry
from hostd.sdk.units import plain
from hostd.sdk.upload import Contents

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from types import TracebackType
    from typing import BinaryIO

    from typing_extensions import Self

    from hostd.sdk.output import Observer
    from hostd.sdk.volumes import Volume

STEP_FILES = 50_000
"""Of one request; more files appear in several steps."""
ENTRIES_MAX = 4_000_000
"""Uploads may fill a volume with so many names, as in ``hostd/fs/volumes.py``."""


@checked_class
class BatchUpload:
    """What ``Volume.batch_upload()`` gives: for a ``with`` or ``async with`` block."""

    def __init__(
        self,
        volume: Volume,
        *,
        force: bool,
        observer: Observer | None = None,
    ) -> None:
        self._observer = observer or default_observer()
        self._volume = volume
        self._force = force
        self._contents = Contents()
        self._files: dict[str, Union[Entry, dict[str, object]]] = {}
        """The record of each path. A directory's files are hashed only while they are uploaded."""
        self._unread_bytes = 0

    resolve = Refused("VolumeUploadContextManager.resolve")

    def put_file(
        self,
        local_file: Union[str, os.PathLike[str], BinaryIO],
        remote_path: Union[str, os.PathLike[str]],
        mode: int | None = None,
    ) -> None:
        """Add a file, by its path or open for reading.

        Args:
            local_file: the file here.
            remote_path: its place in the volume; with ``/`` at its end, a directory for it.
            mode: permissions; default: those of the file.
        """
        remote = check_path("remote_path", remote_path)
        if mode is not None:
            whole_number("mode", mode, 0, 0o7777)
        if isinstance(local_file, (str, os.PathLike)):
            local = os.fspath(local_file)
            if remote.endswith("/"):
                remote += os.path.basename(local)
            try:
                status = os.stat(check_path("local_file", local))
            except OSError as error:
                raise FileNotFoundError(f"{local}: {error.strerror}") from None
            if not stat.S_ISREG(status.st_mode):
                raise InvalidError(f"{local} is no file", hint="put_directory takes directories")
            entry = Entry(_clean(remote), local, mode=stat.S_IMODE(status.st_mode))
            record = self._contents.describe([entry])[0]
        else:
            data = local_file.read() if hasattr(local_file, "read") else None
            if not isinstance(data, bytes):
                raise InvalidError(
                    f"local_file is {local_file!r:.80}, expected a path or a file open in mode 'rb'"
                )
            record = {"path": _clean(remote), "digest": self._contents.add_bytes(data)}
            record.update(size_bytes=len(data), mode=0o644)
        if mode is not None:
            record["mode"] = mode
        self._files[_clean(remote)] = record

    def put_directory(
        self,
        local_path: Union[str, os.PathLike[str]],
        remote_path: Union[str, os.PathLike[str]],
        recursive: bool = True,
    ) -> None:
        """Add the files of a directory, and of those below it."""
        top = check_path("local_path", local_path)
        remote = check_path("remote_path", remote_path)
        if not os.path.isdir(top):
            raise FileNotFoundError(f"{top} is no directory")
        for entry, size in _files_below(top, remote, warnings.warn, recursive=recursive):
            self._files[entry.remote] = entry._replace(status=None)  # It may change in the block.
            self._unread_bytes += size

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        if kind is not None or not self._files:
            return
        client, contents = self._volume._client, self._contents
        with contents.uploading(client, self._observer, self._unread_bytes) as upload:
            files = [each for each in self._files.values() if not isinstance(each, Entry)]
            unread = (each for each in self._files.values() if isinstance(each, Entry))
            files += contents.describe(unread, upload)
        for begin in range(0, len(files), STEP_FILES):
            self._volume.put(files[begin : begin + STEP_FILES], force=self._force)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        await in_thread(lambda: self.__exit__(kind, error, traceback))


def put_directory(
    volume: Volume,
    top: str,
    remote: str,
    *,
    force: bool,
    observer: Observer,
    warn: Callable[[str], object],
) -> None:
    """Put a directory of any size into a volume, holding only one step of files in memory.

    Each step is a version. When there are several, files that the volume has with the same content
    are no conflict, so that the same command can go on after an interruption.

    Raises:
        AlreadyExistsError: the volume has a file at one of the paths, and ``force`` is not set.
    """
    check_path("remote_path", remote)
    found = _files_below(top, remote, warn, recursive=True)
    step = list(islice(found, STEP_FILES))
    has_steps, size_bytes = len(step) == STEP_FILES, sum(size for _, size in step)
    if has_steps:
        size_bytes = _size_of(top)
    contents = Contents()
    with contents.uploading(volume._client, observer, size_bytes) as upload:
        for number in count():
            if not step:
                break
            with contents.remembering(top, number):
                files = contents.describe((entry for entry, _ in step), upload)
            upload.flush()
            route = volume._path("upload?skip_equal=1" if has_steps else "upload")
            volume._ask("POST", route, {"files": files, "force": force})
            files.clear()
            step.clear()
            step += islice(found, STEP_FILES)


def _size_of(top: str) -> int:
    """Return the bytes of a large directory, and refuse it at once if no volume could take it."""
    total = 0
    for number, (_, size) in enumerate(_files_below(top, "/", str, recursive=True)):
        if number == ENTRIES_MAX:
            raise ResourceExhaustedError(
                f"{plain(top)} has more than {ENTRIES_MAX:,} files, which is the limit of a volume",
                hint="pack small files into archives, or divide them among several volumes",
            )
        total += size
    return total


def _files_below(
    top: str, remote: str, warn: Callable[[str], object], *, recursive: bool
) -> Iterator[tuple[Entry, int]]:
    """Yield each file with its size. Links to files count as files."""

    def unreadable(error: OSError) -> None:
        warn(f"{plain(error.filename)} is left out: {error.strerror}")

    for parent, directories, names in os.walk(top, onerror=unreadable):
        directories.sort()
        inside = posixpath.join(remote, *os.path.relpath(parent, top).split(os.sep), "_")
        local_prefix, remote_prefix = os.path.join(parent, ""), _clean(inside)[:-1]
        for local in (local_prefix + name for name in directories if recursive):
            if os.path.islink(local):
                warn(f"{plain(local)} is left out: it is a link to a directory")
        for name in sorted(names):
            try:
                status = os.stat(local := local_prefix + name)
            except OSError as error:
                unreadable(error)
                continue
            if stat.S_ISREG(status.st_mode):
                path = check_path("remote_path", remote_prefix + name)
                mode = stat.S_IMODE(status.st_mode)
                yield Entry(path, local, "file", mode, None, None, status), status.st_size
            else:
                warn(f"{plain(local)} is left out: it is a socket, a pipe or a device")
        if not recursive:
            return


def _clean(path: str) -> str:
    """The path in the volume, without a leading slash.

    Raises:
        InvalidError: it leads out of the volume, or is no file's.
    """
    clean = posixpath.normpath("/" + path).lstrip("/")
    if ".." in path.split("/") or not clean:
        raise InvalidError(f"{path!r:.80} is no path of a file in a volume")
    return clean
