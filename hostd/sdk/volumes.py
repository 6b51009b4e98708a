"""Volume and HostDirectory: files that outlive containers."""

from __future__ import annotations

import os

from hostd.errors import AlreadyExistsError, ConflictError, InvalidError, NotFoundError
from hostd.sdk.arguments import checked, checked_class, refusing
from hostd.sdk.context import is_modal
from hostd.sdk.objects import StoredObject, objects_of_class
from hostd.sdk.options import (
    check_name,
    check_path,
    check_stored_path,
    flag,
    ignore,
    items_of,
    whole_number,
)
from hostd.sdk.twin import Both, also_in_loops, both, both_iterate, both_of_class

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence
    from pathlib import PurePath
    from typing import IO, Any

    from typing_extensions import Self

    from hostd.sdk.client import Client
    from hostd.sdk.volume_upload import BatchUpload

CHUNK_BYTES = 8 << 20
"""Of a file that is read: one request each, so that a broken connection costs one."""
FILE_BYTES_MAX = VERSION_MAX = 1 << 62
MODEL_CACHE = "model-cache"


class _EntryType(str):
    """A kind of entry: a text, with the name of Modal's enumeration."""

    __slots__ = ()

    @property
    def name(self) -> str:
        return self.upper()


class FileEntryType:
    """What ``FileEntry.type`` is compared with."""

    FILE, DIRECTORY, SYMLINK = map(_EntryType, ("file", "directory", "symlink"))
    UNSPECIFIED, FIFO, SOCKET = map(_EntryType, ("other", "fifo", "socket"))


class _ReadOnly(int):
    """A truth value, which programs written for Modal call as a method."""

    volume: Volume

    def __call__(self) -> Volume:
        return self.volume.with_mount_options(read_only=True)


class _renaming:
    """``volume.rename(name)``, and Modal's ``Volume.rename(old_name, new_name)``."""

    def __get__(self, volume: Volume | None, kind: type[Volume]) -> Both[..., None]:
        return kind._rename_by_name if volume is None else volume._rename


class FileEntry:
    """What ``listdir`` tells about a name."""

    __slots__ = ("mode", "mtime", "path", "size", "type")

    def __init__(self, record: dict[str, Any]) -> None:
        self.path: str = record["path"]
        """Relative to the volume."""
        self.type: str = _EntryType(record["type"])
        """``file``, ``directory``, ``symlink`` or ``other``."""
        self.size: int = record["size_bytes"]
        self.mtime: int = record["mtime_ns"] // 1_000_000_000
        self.mode: int = record["mode"]

    def __repr__(self) -> str:
        return f"FileEntry(path={self.path!r}, type={self.type!r}, size={self.size})"


class VolumeVersion:
    """A version that can be restored."""

    __slots__ = ("committed_at", "number", "size", "writer")

    def __init__(self, record: dict[str, Any]) -> None:
        from datetime import datetime, timezone

        self.number: int = record["version"]
        self.size: int = record["size_bytes"]
        self.writer: str = record["writer"]
        """The container that committed it; empty: a client."""
        self.committed_at = datetime.fromtimestamp(record["at_us"] / 1e6, tz=timezone.utc)

    def __repr__(self) -> str:
        return f"VolumeVersion(number={self.number}, committed_at={self.committed_at!r})"


@refusing("get_dashboard_url")
@checked_class
class Volume(StoredObject):
    """Files under a name, for functions as ``volumes={"/data": volume}`` and for clients.

    A container works on its own view. Each input sees the files of all calls that had returned when
    it was sent, and its own files are committed before it returns. When two writers change one file
    at the same time, the first commit wins and the other's work fails, unless both hold a lock.

    A live volume is one directory for all containers instead.
    """

    _kind = "volume"
    objects = objects_of_class()
    _is_read_only = False
    sub_path = ""

    @property
    def read_only(self) -> _ReadOnly:
        """Whether it is mounted for reading only; ``read_only()`` gives one that is."""
        answer = _ReadOnly(self._is_read_only)
        answer.volume = self
        return answer

    @read_only.setter
    def read_only(self, value: bool) -> None:
        self._is_read_only = value

    @classmethod
    def from_name(
        cls,
        name: str,
        *,
        environment_name: str | None = None,
        create_if_missing: bool = False,
        version: int | None = None,
        client: Client | None = None,
        live: bool = False,
        one_host: bool = False,
    ) -> Self:
        """The volume with this name. ``version`` is Modal's format, 1 or 2: here they are one.

        Args:
            live: create it as a live volume, and refuse a versioned one of this name. Through NFS,
                appends from several containers need a lock, and SQLite's WAL mode does not work.
            one_host: the same, but a new volume uses no NFS, so all its work runs on one host.
        """
        if version is not None:
            whole_number("version", version, 1, 2)
            ignore("Volume.from_name", version=is_modal())
        volume = super().from_name(
            name,
            environment_name=environment_name,
            create_if_missing=create_if_missing,
            client=client,
        )
        if flag("live", live) | flag("one_host", one_host):
            volume._live = {"is_one_host": one_host}
        return volume

    @classmethod
    def model_cache(
        cls, *, environment_name: str | None = None, client: Client | None = None
    ) -> Self:
        """The volume that ``hostctl fetch`` fills, for ``/root/.cache/huggingface/hub``."""
        return cls.from_name(
            MODEL_CACHE, environment_name=environment_name, create_if_missing=True, client=client
        )

    def with_mount_options(
        self, *, read_only: bool | None = None, sub_path: str | PurePath | None = None
    ) -> Self:
        """The same volume, to be mounted for reading only, or only one directory of it."""
        import copy

        changed = copy.copy(self)
        if read_only is not None:
            changed.read_only = flag("read_only", read_only)
        if sub_path is not None:
            parts = check_path("sub_path", sub_path or "/").split("/")
            if ".." in parts:
                raise InvalidError(
                    f"sub_path is {sub_path!r:.80}, expected a path inside the volume"
                )
            changed.sub_path = "/".join(part for part in parts if part not in ("", "."))
        return changed

    def __copy__(self) -> Self:
        made = type(self).__new__(type(self))
        made.__dict__.update(self.__dict__)
        return made

    @both
    def commit(self) -> None:
        """In a container: make what it wrote durable, and visible to others from now on.

        An input commits by itself when it returns, and a job or a build step when it ends.
        """
        if "HOSTD_BUILD_STEP" not in os.environ:
            self._ask("POST", self._path("commit"))

    @both
    def reload(self) -> None:
        """In a container: see what others committed. Its own changes are committed first.

        Raises:
            RuntimeError: a file that others have changed is open for writing here, or another
                writer has changed one of this container's files first. The text names the file.
        """
        from hostd.sdk.asking import RELOAD_WAIT_S, ask

        try:
            ask(self._client, "POST", self._path("reload"), wait_s=RELOAD_WAIT_S)
        except ConflictError as error:
            raise RuntimeError(str(error)) from None

    @both_iterate
    def iterdir(self, path: str, *, recursive: bool = True) -> Iterator[FileEntry]:
        """What lies in a directory; a file gives itself.

        Raises:
            FileNotFoundError: nothing is there.
        """
        from urllib.parse import quote

        inside = quote(check_stored_path("path", path), safe="")
        query = f"path={inside}{'&recursive=1' if flag('recursive', recursive) else ''}"
        try:
            found = self._ask("GET", f"{self._path('files')}?{query}")["items"]
        except NotFoundError as error:
            raise _absent(error, path) from None
        for record in found:
            yield FileEntry(record)

    @both
    def listdir(self, path: str, *, recursive: bool = False) -> list[FileEntry]:
        """``iterdir`` as a list; without the directories below unless asked for."""
        return list(self.iterdir(path, recursive=recursive))

    @both_iterate
    def read_file(self, path: str) -> Iterator[bytes]:
        """The content of a file, in pieces that are all of one version of the volume.

        Raises:
            FileNotFoundError: it is not there.
        """
        from hostd.sdk.transfer.volume_reader import VolumeReader

        try:
            yield from VolumeReader(self).pieces(check_stored_path("path", path))
        except NotFoundError as error:
            raise _absent(error, path) from None

    def read_range(self, path: str, offset: int, length: int) -> bytes:
        """Some bytes of a file; fewer at its end.

        Raises:
            FileNotFoundError: it is not there.
        """
        from urllib.parse import quote

        start = whole_number("offset", offset, 0, FILE_BYTES_MAX)
        size = whole_number("length", length, 0, FILE_BYTES_MAX)
        inside = quote(check_stored_path("path", path), safe="")
        query = f"path={inside}&offset={start}&length={size}"
        try:
            return self._client.read(f"{self._path('content')}?{query}")
        except NotFoundError as error:
            raise _absent(error, path) from None

    @both
    def read_file_into_fileobj(self, path: str, fileobj: IO[bytes]) -> int:
        """Write the content of a file into an open one; how many bytes."""
        if not hasattr(fileobj, "write"):
            raise InvalidError(f"fileobj is {fileobj!r:.80}, expected a file that is open")
        return sum(fileobj.write(piece) for piece in self.read_file(path))

    @both
    def remove_file(self, path: str, recursive: bool = False) -> None:
        """Remove a file, or with ``recursive`` a directory; never the root.

        Raises:
            FileNotFoundError: nothing is there.
        """
        wanted = {
            "path": check_stored_path("path", path),
            "recursive": flag("recursive", recursive),
        }
        try:
            self._ask("POST", self._path("remove"), wanted)
        except NotFoundError as error:
            raise _absent(error, path) from None

    @both
    def copy_files(self, src_paths: Sequence[str], dst_path: str, recursive: bool = False) -> None:
        """Copy files inside the volume, as ``cp`` does.

        Raises:
            FileNotFoundError: a source is not there.
        """
        sources = [src_paths] if isinstance(src_paths, str) else src_paths
        wanted = {
            "sources": [
                check_stored_path("source", each) for each in items_of("src_paths", sources)
            ],
            "target": check_stored_path("target", dst_path),
            "recursive": flag("recursive", recursive),
        }
        try:
            self._ask("POST", self._path("copy"), wanted)
        except NotFoundError as error:
            raise _absent(error, dst_path) from None

    @also_in_loops
    @checked
    def batch_upload(self, force: bool = False) -> BatchUpload:
        """Upload files: ``with volume.batch_upload() as batch: batch.put_file("a.txt", "/a.txt")``.

        They appear together at the end of the block. Content that the hosts have is not sent.

        Args:
            force: replace files that are there; otherwise they are an error (FileExistsError).
        """
        from hostd.sdk.volume_upload import BatchUpload

        return BatchUpload(self, force=force)

    @both
    def versions(self) -> list[VolumeVersion]:
        """The versions that can be restored, newest first."""
        return [VolumeVersion(r) for r in self._ask("GET", self._path("versions"))["items"]]

    @both
    def restore(self, version: int) -> None:
        """Make an earlier version the newest; the versions between stay."""
        self._ask(
            "POST",
            self._path("restore"),
            {"version": whole_number("version", version, 1, VERSION_MAX)},
        )

    rename = _renaming()

    @both_of_class
    def _rename_by_name(
        cls: type[Volume],
        old_name: str,
        new_name: str,
        *,
        client: Client | None = None,
        environment_name: str | None = None,
    ) -> None:
        """Give the volume of this name another one."""
        cls.from_name(old_name, environment_name=environment_name, client=client)._rename(new_name)

    @both
    def _rename(self, name: str) -> None:
        """Give it another name."""
        check_name("volume", name)
        self._ask("POST", f"/api/v1/objects/{self.object_id}/rename", {"name": name})
        self.name = name

    def put(self, files: list[dict[str, object]], *, force: bool) -> None:
        """Put files whose content was uploaded; what ``batch_upload`` ends with."""
        try:
            self._ask("POST", self._path("upload"), {"files": files, "force": force})
        except AlreadyExistsError as error:
            raise FileExistsError(str(error)) from None

    def mount_record(self, path: str, client: Client, environment: str) -> dict[str, object]:
        """The mount in the specification of a function."""
        return {
            "kind": "volume",
            "path": path,
            "volume_id": self.id_in(environment),
            "read_only": self._is_read_only,
            "sub_path": self.sub_path,
        }

    def _path(self, operation: str) -> str:
        return f"/api/v1/volumes/{self.object_id}/{operation}"


@checked_class
class HostDirectory:
    """A directory of the hosts themselves, for data that labs have: ``volumes={"/data": …}``.

    The administrator allows it with ``runtime.host_directories``. The container runs as the Unix
    account of the app's owner, and changes are made at once.
    """

    def __init__(self, path: str, *, read_only: bool = False) -> None:
        if not isinstance(path, str) or not path.startswith("/") or "\0" in path:
            raise InvalidError(f"host directory is {path!r:.80}, expected an absolute path")
        self.path = path
        self.read_only = flag("read_only", read_only)

    def mount_record(self, path: str, client: Client, environment: str) -> dict[str, object]:
        """The mount in the specification of a function."""
        return {
            "kind": "host",
            "path": path,
            "host_path": self.path,
            "read_only": self.read_only,
        }

    def __repr__(self) -> str:
        return f"hostd.HostDirectory({self.path!r}, read_only={self.read_only})"


def _absent(error: NotFoundError, path: str) -> Exception:
    """A missing file is Python's error; a missing volume stays ours."""
    if "path" in error.fields:
        return FileNotFoundError(str(error))
    return error


HostPath = HostDirectory
"""Its name in Kubernetes."""
