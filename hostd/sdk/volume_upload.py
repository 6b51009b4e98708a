"""Files on their way into a volume."""

from __future__ import annotations

import os
import posixpath
import stat
import warnings
from typing import TYPE_CHECKING, Union

from hostd.errors import InvalidError, ResourceExhaustedError
from hostd.sdk.arguments import Refused, checked_class
from hostd.sdk.interrupting import in_thread
from hostd.sdk.options import check_path, check_stored_path, whole_number
from hostd.sdk.output import default_observer
from hostd.sdk.platform.files import upload_mode
from hostd.sdk.source import Entry
from hostd.sdk.transfer.limits import UploadSize
from hostd.sdk.transfer.outer_links import announce_path
from hostd.sdk.transfer.quota_check import check_quotas
from hostd.sdk.transfer.volume_put import VolumePut, size_of
from hostd.sdk.transfer.volume_tree import VolumeTree
from hostd.sdk.units import is_utf8
from hostd.sdk.upload import Contents
from hostd.shared.file_names import spell
from hostd.shared.limits import VOLUME_NAMES_MAX
from hostd.shared.terminal_text import plain

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from types import TracebackType
    from typing import BinaryIO

    from typing_extensions import Self

    from hostd.sdk.output import Observer
    from hostd.sdk.volumes import Volume

STEP_FILES = 50_000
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
    ) -> None:
        self._observer = observer or default_observer()
        self._volume = volume
        self._force = force
        self._contents = Contents()
        self._files: dict[str, Union[Entry, dict[str, object]]] = {}
        """The record of each path. A directory's files are hashed only while they are uploaded."""
        self._unread_bytes = 0
        self._size = UploadSize(volume)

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
        remote = check_stored_path("remote_path", remote_path)
        if mode is not None:
            whole_number("mode", mode, 0, 0o7777)
        if isinstance(local_file, (str, os.PathLike)):
            local = os.fspath(local_file)
            if remote.endswith("/"):
                remote += spell(os.path.basename(local))
            try:
                status = os.stat(check_path("local_file", local))
            except OSError as error:
                raise FileNotFoundError(f"{local}: {error.strerror}") from None
            if not stat.S_ISREG(status.st_mode):
                raise InvalidError(f"{local} is no file", hint="put_directory takes directories")
            announce_path(local)
            self._size.add(local, status.st_size)
            entry = Entry(_clean(remote), local, mode=upload_mode(local, status))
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
        remote = check_stored_path("remote_path", remote_path)
        if not os.path.isdir(top):
            raise FileNotFoundError(f"{top} is no directory")
        tree, prefix = VolumeTree(top, warnings.warn, files_only=True), _prefix(remote)
        for entry in tree.entries(recursive=recursive):
            path = check_stored_path("remote_path", prefix + entry.remote)
            # The file may change in the block, so its status is not passed on.
            self._files[path] = entry._replace(remote=path, status=None)
            self._unread_bytes += size_of(entry)
            self._size.add(entry.local, size_of(entry))
        tree.check(hint="nothing was sent; mend it or move it away")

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
        self._size.check(may_replace=self._force, warn=warnings.warn)
        client, contents = self._volume._client, self._contents
        read = (int(str(e["size_bytes"])) for e in self._files.values() if isinstance(e, dict))
        check_quotas(self._volume, self._unread_bytes + sum(read), self._files)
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
        InvalidError: some files could not be read or named; the others are in the volume.
    """
    put = VolumePut(volume, top, force=force, observer=observer, warn=warn)
    put.send_directory(
        _prefix(check_stored_path("remote_path", remote)), STEP_FILES, lambda: _all_entries(top)
    )


def put_file(
    volume: Volume,
    local: str,
    remote: str,
    *,
    force: bool,
    observer: Observer,
    warn: Callable[[str], object],
) -> None:
    """Put one file into a volume, with its time and mode. Raises as ``put_directory``."""
    put = VolumePut(volume, local, force=force, observer=observer, warn=warn)
    put.send_file(_clean(check_stored_path("remote_path", remote)))


def _all_entries(top: str) -> Iterator[Entry]:
    """Yield what a large directory holds, and refuse it if no volume has so many names."""
    for number, entry in enumerate(VolumeTree(top, str, files_only=False).entries()):
        if number == VOLUME_NAMES_MAX:
            raise ResourceExhaustedError(
                f"{plain(top)} has more than {VOLUME_NAMES_MAX:,} files, the limit of a volume",
                hint="pack small files into archives, or divide them among several volumes",
            )
        yield entry


def _prefix(directory: str) -> str:
    """Return what the paths in a directory of the volume begin with."""
    return _clean(posixpath.join(directory, "_"))[:-1]


def _clean(path: str) -> str:
    """The path in the volume, without a leading slash.

    Raises:
        InvalidError: it leads out of the volume, or is no file's.
    """
    clean = posixpath.normpath("/" + path).lstrip("/")
    if ".." in path.split("/") or not clean or not is_utf8(path):
        raise InvalidError(f"{path!r:.80} is no path of a file in a volume")
    return clean
