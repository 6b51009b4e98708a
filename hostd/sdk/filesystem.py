"""Volumes for fsspec: ``pandas.read_csv("hostd://data/table.csv")``, ``fsspec.open("hostd://…")``.

The first part of a path is the name of a volume. fsspec finds this module by its entry point; hostd
itself does not need fsspec.
"""

from __future__ import annotations

import os
import shutil
import tempfile
from contextlib import contextmanager, suppress
from functools import wraps
from typing import TYPE_CHECKING

from fsspec.spec import AbstractBufferedFile, AbstractFileSystem

from hostd.errors import InvalidError, NotFoundError
from hostd.sdk.options import check_stored_path
from hostd.sdk.transfer.volume_reader import VolumeReader
from hostd.sdk.volumes import Volume, _absent
from hostd.shared.file_names import as_spelled

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from typing import Any

    from hostd.sdk.client import Client


def _on_one_version(method: Callable[..., Any]) -> Callable[..., Any]:
    """Make a method with several requests see a single version of each volume."""

    @wraps(method)
    def call(self: VolumeFileSystem, *args: Any, **kwargs: Any) -> Any:
        view = self
        if self._readers is None:
            view = object.__new__(type(self))  # fsspec would hand out its cached instance again.
            view.__dict__ = {**vars(self), "_readers": {}}
        return method(view, *args, **kwargs)

    return call


@contextmanager
def _python_errors() -> Iterator[None]:
    try:
        yield
    except NotFoundError as error:
        raise FileNotFoundError(str(error)) from None


def _is_special(path: str | os.PathLike[str]) -> bool:
    """Return whether a local path names a device, a pipe or anything else that is no file."""
    return os.path.exists(path) and not os.path.isfile(path)


class VolumeFileSystem(AbstractFileSystem):  # type: ignore[misc]  # fsspec is not typed
    """Each call and each open file reads the version that was the newest at its start.

    A file that is written appears when it is closed.
    """

    protocol = "hostd"
    root_marker = ""
    _readers: dict[str, VolumeReader] | None = None
    """The volumes that one call has read so far, by name."""

    cat = _on_one_version(AbstractFileSystem.cat)
    cat_ranges = _on_one_version(AbstractFileSystem.cat_ranges)
    du = _on_one_version(AbstractFileSystem.du)
    find = _on_one_version(AbstractFileSystem.find)
    get = _on_one_version(AbstractFileSystem.get)
    walk = _on_one_version(AbstractFileSystem.walk)

    def __init__(
        self, environment_name: str | None = None, client: Client | None = None, **options: Any
    ) -> None:
        super().__init__(**options)
        self._environment = environment_name
        self._client = client

    def _volume(self, path: str, *, create: bool = False) -> tuple[Volume, str]:
        """The volume that a path begins with, and the rest of the path."""
        name, _, inside = self._strip_protocol(path).partition("/")
        volume = Volume.from_name(
            name,
            environment_name=self._environment,
            create_if_missing=create,
            client=self._client,
        )
        return volume, as_spelled(inside)

    def _reader(self, path: str) -> tuple[VolumeReader, str]:
        """Return the reader of the volume that a path begins with, and the rest of the path."""
        volume, inside = self._volume(path)
        if self._readers is None:
            return VolumeReader(volume), inside
        if (name := str(volume.name)) not in self._readers:
            reader = VolumeReader(volume)
            reader.page(inside or "/", limit=1)  # This chooses the version.
            self._readers[name] = reader
        return self._readers[name], inside

    def _listed(self, directory: str, only: str = "") -> list[dict[str, Any]]:
        """Describe the names in a directory, or one of them. Links to files count as files."""
        with _python_errors():
            reader, inside = self._reader(directory)
            items, _ = reader.page(inside or "/")
        if only:
            items = [
                e for e in items if e["path"].rpartition("/")[2] == only and e["path"] != inside
            ]
        return [
            {
                "name": f"{reader.volume.name}/{item['path']}",
                "type": "directory" if item["type"] == "directory" else "file",
                "islink": item["type"] == "symlink",
                "size": item["size_bytes"],
                "mtime": item["mtime_ns"] // 1_000_000_000,
                "mode": item["mode"],
            }
            for item in map(reader.followed, items)
        ]

    def ls(self, path: str, detail: bool = True, **kwargs: Any) -> list[Any]:
        """What lies in a directory; at the top, the volumes."""
        path = self._strip_protocol(path)
        if not path:
            volumes = Volume.objects.list(
                environment_name=self._environment or "", client=self._client
            )
            found = [{"name": v.name, "type": "directory", "size": 0} for v in volumes]
        else:
            found = self._listed(path)
        return found if detail else sorted(str(each["name"]) for each in found)

    def info(self, path: str, **kwargs: Any) -> dict[str, Any]:
        """One file or directory."""
        path = self._strip_protocol(path)
        above, _, name = path.rpartition("/")
        for each in self._listed(above, name) if above else self.ls(""):
            if above or each["name"] == path:
                if each.get("islink"):  # ``ls`` calls it a file, so that no walk runs in circles.
                    with suppress(FileNotFoundError, InvalidError):
                        self._listed(path)
                        each["type"] = "directory"
                return {**each, "name": path}
        raise FileNotFoundError(path)

    def cat_file(
        self, path: str, start: int | None = None, end: int | None = None, **kwargs: Any
    ) -> bytes:
        """The content of a file, or a part of it."""
        if start is None and end is None:
            try:
                reader, inside = self._reader(path)
                return b"".join(reader.pieces(check_stored_path("path", inside)))
            except NotFoundError as error:
                raise _absent(error, path) from None
        with self._open(path) as file:
            first, last, _ = slice(start, end).indices(file.size)
            data: bytes = file._fetch_range(first, max(first, last))
        return data

    def get_file(self, rpath: str, lpath: Any = None, *args: Any, **kwargs: Any) -> None:
        """Copy a file to this machine. It gets its name only when all of it has arrived."""
        if not isinstance(lpath, (str, os.PathLike)) or _is_special(lpath) or self.isdir(rpath):
            super().get_file(rpath, lpath, *args, **kwargs)
            return
        target = os.path.realpath(lpath)
        os.makedirs(os.path.dirname(target), exist_ok=True)
        with tempfile.TemporaryDirectory(prefix=".hostd-", dir=os.path.dirname(target)) as scratch:
            super().get_file(rpath, part := os.path.join(scratch, "part"), *args, **kwargs)
            with suppress(FileNotFoundError):
                shutil.copymode(target, part)
            os.replace(part, target)

    def mkdir(self, path: str, create_parents: bool = True, **kwargs: Any) -> None:
        """Make a directory; at the top, a volume."""
        volume, inside = self._volume(path, create=True)
        if inside:
            volume.put([{"path": inside, "kind": "dir", "mode": 0o755}], force=True)
        else:
            _ = volume.object_id

    def makedirs(self, path: str, exist_ok: bool = False) -> None:
        """Make a directory and those above it."""
        if not exist_ok and self.exists(path):
            raise FileExistsError(path)
        self.mkdir(path)

    def rmdir(self, path: str) -> None:
        """Remove an empty directory."""
        volume, inside = self._volume(path)
        volume.remove_file(inside)

    def _rm(self, path: str) -> None:
        volume, inside = self._volume(path)
        volume.remove_file(inside)

    def rm(self, path: Any, recursive: bool = False, maxdepth: int | None = None) -> None:
        """Remove files, or with ``recursive`` directories."""
        for each in path if isinstance(path, list) else [path]:
            volume, inside = self._volume(each)
            volume.remove_file(inside, recursive=recursive)

    def cp_file(self, path1: str, path2: str, **kwargs: Any) -> None:
        """Copy a file; inside a volume nothing is read or sent."""
        source, old = self._volume(path1)
        target, new = self._volume(path2)
        if source.name == target.name:
            source.copy_files([old], new, recursive=True)
        else:
            with self.open(path2, "wb") as file:
                source.read_file_into_fileobj(old, file)

    def modified(self, path: str) -> Any:
        """When a file was changed last."""
        from datetime import datetime, timezone

        return datetime.fromtimestamp(self.info(path)["mtime"], tz=timezone.utc)

    def _open(
        self,
        path: str,
        mode: str = "rb",
        block_size: int | None = None,
        autocommit: bool = True,
        cache_options: dict[str, Any] | None = None,
        **kwargs: Any,
    ) -> VolumeFile:
        return VolumeFile(
            self,
            path,
            mode,
            block_size or "default",
            autocommit=autocommit,
            cache_options=cache_options,
            **kwargs,
        )


class VolumeFile(AbstractBufferedFile):  # type: ignore[misc]  # fsspec is not typed
    """An open file: reads ranges, writes to a temporary file that is uploaded at the end."""

    fs: VolumeFileSystem

    def __init__(
        self, fs: VolumeFileSystem, path: str, mode: str = "rb", *args: Any, **kwargs: Any
    ) -> None:
        if mode == "rb":
            with _python_errors():
                self._reader, self._inside = fs._reader(path)
                if version := kwargs.get("version"):
                    self._reader = VolumeReader(self._reader.volume, version)
                found = self._reader.file_at(self._inside or "/")
            if found is None:
                raise IsADirectoryError(path)
            # A pickled file is opened again with these arguments.
            kwargs.update(size=found["size_bytes"], version=self._reader.version)
        super().__init__(fs, path, mode, *args, **kwargs)

    def _fetch_range(self, start: int, end: int) -> bytes:
        return self._reader.read(self._inside, start, end - start)

    def _initiate_upload(self) -> None:
        # Windows does not let a NamedTemporaryFile be opened a second time.
        self._scratch = tempfile.TemporaryDirectory(prefix="hostd-volume-")
        self._spool = open(f"{self._scratch.name}/spool", "wb")  # noqa: SIM115 - commit closes it

    def _upload_chunk(self, final: bool = False) -> bool:
        self._spool.write(self.buffer.getvalue())
        if final and self.autocommit:
            self.commit()
        return True

    def commit(self) -> None:
        """Put what was written into the volume."""
        volume, inside = self.fs._volume(self.path)
        with self._scratch, self._spool as spool, volume.batch_upload(force=True) as batch:
            spool.flush()
            batch.put_file(spool.name, inside, 0o644)  # An open file would be read into memory.

    def discard(self) -> None:
        """Drop what was written."""
        self._spool.close()
        self._scratch.cleanup()
