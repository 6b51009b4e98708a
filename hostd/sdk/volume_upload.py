"""Files on their way into a volume."""

from __future__ import annotations

import os
import posixpath
import stat
import warnings
from typing import TYPE_CHECKING, Union

from hostd.errors import InvalidError
from hostd.sdk.arguments import Refused, checked_class
from hostd.sdk.interrupting import in_thread
from hostd.sdk.options import check_path, whole_number
from hostd.sdk.output import default_observer
from hostd.sdk.source import Entry
from hostd.sdk.transfer import Transfer
from hostd.sdk.units import plain
from hostd.sdk.upload import Contents

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from types import TracebackType
    from typing import BinaryIO

    from typing_extensions import Self

    from hostd.sdk.output import Observer
    from hostd.sdk.volumes import Volume

GROUP_FILES = 50_000
"""Of one request; more files appear in several steps."""


@checked_class
class BatchUpload:
    """What ``Volume.batch_upload()`` gives: for a ``with`` or ``async with`` block."""

    def __init__(
        self,
        volume: Volume,
        *,
        force: bool,
        observer: Observer | None = None,
        warn: Callable[[str], object] = warnings.warn,
    ) -> None:
        self._warn = warn
        self._observer = observer or default_observer()
        self._volume = volume
        self._force = force
        self._contents = Contents()
        self._files: dict[str, dict[str, object]] = {}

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
        found = list(self._files_below(top, remote, recursive=recursive))
        reading = Transfer("read", len(found), sum(size for _, size in found))
        self._observer.transferring(reading)
        for record in self._contents.describe((entry for entry, _ in found), reading):
            self._files[str(record["path"])] = record
        reading.is_done = True
        self._observer.transferring(reading)

    def _files_below(
        self, top: str, remote: str, *, recursive: bool
    ) -> Iterator[tuple[Entry, int]]:
        """Yield each file with its size. Links to files count as files."""

        def warn(error: OSError) -> None:
            self._warn(f"{plain(error.filename)} is left out: {error.strerror}")

        for parent, directories, names in os.walk(top, onerror=warn):
            directories.sort()
            inside = posixpath.join(remote, *os.path.relpath(parent, top).split(os.sep), "_")
            local_prefix, remote_prefix = os.path.join(parent, ""), _clean(inside)[:-1]
            for local in (local_prefix + name for name in directories if recursive):
                if os.path.islink(local):
                    self._warn(f"{plain(local)} is left out: it is a link to a directory")
            for name in sorted(names):
                try:
                    status = os.stat(local := local_prefix + name)
                except OSError as error:
                    warn(error)
                    continue
                if stat.S_ISREG(status.st_mode):
                    path = check_path("remote_path", remote_prefix + name)
                    yield Entry(path, local, mode=stat.S_IMODE(status.st_mode)), status.st_size
                else:
                    self._warn(f"{plain(local)} is left out: it is a socket, a pipe or a device")
            if not recursive:
                return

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
        self._contents.upload(self._volume._client, self._observer)
        files = list(self._files.values())
        for begin in range(0, len(files), GROUP_FILES):
            self._volume.put(files[begin : begin + GROUP_FILES], force=self._force)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        await in_thread(lambda: self.__exit__(kind, error, traceback))


def _clean(path: str) -> str:
    """The path in the volume, without a leading slash.

    Raises:
        InvalidError: it leads out of the volume, or is no file's.
    """
    clean = posixpath.normpath("/" + path).lstrip("/")
    if ".." in path.split("/") or not clean:
        raise InvalidError(f"{path!r:.80} is no path of a file in a volume")
    return clean
