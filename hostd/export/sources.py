"""Reads the state and the content of backups, stopped hosts and buckets, and changes none."""

from __future__ import annotations

import errno
import fcntl
import io
import os
import shutil
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import BinaryIO, Final

from blake3 import blake3

from hostd.backup import restoring
from hostd.backup.places import BUCKET, Place, open_place
from hostd.backup.repository import PIECE_BYTES, Contents, Repository
from hostd.clock import SystemClock
from hostd.cloud.buckets.blob_place import path_of
from hostd.cloud.buckets.directory import Directory
from hostd.errors import BlobError, BlobMissingError, ConflictError, InvalidError, NotFoundError
from hostd.fs.disks.roster import read_roster
from hostd.ids import Digest, ImageId, hex_of, image_id
from hostd.shared.units import spell_moment
from hostd.store.location import state_path

_KINDS: Final = "give a directory or s3://bucket/prefix with backups, or a host's data directory"


class Sources:
    """The first source gives the state, and all give content. Threads may read content at once."""

    def __init__(self, names: list[str], endpoint: str, stack: ExitStack) -> None:
        """Open the sources. No daemon can start on one until ``stack`` is closed."""
        self.data_dirs: list[Path] = []
        self.directories: list[Path] = []
        """All local directories that are read."""
        self.stopping = threading.Event()
        """This event ends the copies that are under way."""
        self._names = [each if "://" in each else os.path.abspath(each) for each in names]
        self._places: list[Place] = []
        self._stores: list[tuple[Place, str]] = []
        """Each place with blobs, and their directory in it."""
        self._contents = Contents()
        if endpoint and not any(each.startswith(BUCKET) for each in names):
            raise InvalidError("--endpoint is for a bucket", hint=_KINDS)
        for name in self._names:
            self._add(name, endpoint, stack)

    def _add(self, name: str, endpoint: str, stack: ExitStack) -> None:
        is_bucket = name.startswith(BUCKET)
        place = open_place(name, endpoint if is_bucket else "", os.environ)
        self._places.append(place)
        path = Path(name)
        if not is_bucket:
            self.directories.append(path)
            if (path / "cas").is_dir():
                self._add_host(path, stack)
                return
            if not (path / "blobs").is_dir():
                what = (
                    "holds no backup and no data of a host" if path.exists() else "does not exist"
                )
                raise NotFoundError(f"{name} {what}", hint=_KINDS)
        self._stores.append((place, "blobs"))

    def _add_host(self, path: Path, stack: ExitStack) -> None:
        if (path / "lock").exists():
            lock = stack.enter_context((path / "lock").open("rb"))
            try:
                fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
            except BlockingIOError:
                raise ConflictError(
                    f"hostd is running on {path}",
                    hint="stop it, export from a backup, or fetch the files with hostctl",
                ) from None
        roots = [path / "cas", *read_roster(path / "cas").roots()]
        self.data_dirs.append(path)
        self.directories += [*roots, state_path(path).parent]
        self._stores += [(Directory(root), "objects") for root in roots]

    async def copy_state(self, target: Path, backup_id: str) -> str:
        """Write the first source's state to a file, and return a description of that source."""
        name = self._names[0]
        if Path(name) in self.data_dirs:
            if backup_id:
                raise InvalidError(f"{name} is a host's data directory, so leave out --backup")
            _copy_database(state_path(Path(name)), target)
            return f"the host's data in {name}"
        with closing(Repository(name, self._places[0], SystemClock())) as repository:
            await repository.require()
            found, damaged = await repository.backups()
            try:
                backup, _ = restoring.choose(found, damaged, backup_id, allows_missing=True)
                self._contents = await repository.contents(backup)
                with target.open("wb") as file:
                    for piece in backup.state:
                        await repository.read(piece, file.write)
            except (NotFoundError, BlobError) as error:
                error.hint = f"hostd restore {name} --list shows the ids that --backup takes"
                raise
        return f"backup {backup.summary.id} of {spell_moment(backup.summary.at_us / 1e6)}"

    def manifest(self, image: ImageId) -> bytes:
        """Return the text of an image's manifest. Raises BlobMissingError."""
        if (blob := self._contents.images.get(image)) is not None:
            return self.read(blob)
        text = io.BytesIO()
        paths = [(place, path_of(image)) for place in self._places]
        self._copy_first(paths, None, text, lambda hashed: image_id(hashed) == image)
        return text.getvalue()

    def read(self, blob: Digest) -> bytes:
        """Return a blob that fits in memory. Raises BlobMissingError."""
        data = io.BytesIO()
        self.copy(blob, None, data)
        return data.getvalue()

    def copy(self, blob: Digest, size: int | None, target: BinaryIO) -> None:
        """Append a blob to a file.

        Raises:
            BlobMissingError: no source has it whole.
            OSError: the target cannot be written.
        """
        digits = hex_of(blob)
        paths = [(place, f"{top}/{digits[:2]}/{digits[2:]}") for place, top in self._stores]
        size = self._contents.blobs.get(blob, size)
        self._copy_first(paths, size, target, lambda hashed: hashed.hex() == digits)

    def _copy_first(
        self,
        paths: list[tuple[Place, str]],
        size: int | None,
        target: BinaryIO,
        is_right: Callable[[bytes], bool],
    ) -> None:
        start = target.tell()
        problem = "no source has its content"
        for place, path in paths:
            hasher = blake3()
            try:
                for piece in self._pieces(place, path, size):
                    hasher.update(piece)
                    _write_sparse(target, piece)
            except BlobError as error:
                if not isinstance(error, BlobMissingError):
                    problem = str(error)
            else:
                if is_right(hasher.digest()):
                    return
                problem = "its content is damaged"
            target.seek(start)
            target.truncate()
        raise BlobMissingError(problem)

    def _pieces(self, place: Place, path: str, size: int | None) -> Iterator[bytes]:
        offset = 0
        while size is None or offset < size:
            if self.stopping.is_set():
                raise BlobError("the export was interrupted")
            length = PIECE_BYTES if size is None else min(PIECE_BYTES, size - offset)
            try:
                piece = place.read(path, offset, length)
            except OSError as error:
                if error.errno == errno.ENOENT:
                    raise BlobMissingError(f"{path} does not exist") from error
                raise BlobError(f"its content cannot be read: {error}") from error
            yield piece
            if len(piece) < length:
                return
            offset += length


def _write_sparse(target: BinaryIO, piece: bytes) -> None:
    """Write a piece of zeros as a hole. Its last byte gives the file its length."""
    if piece.startswith(b"\0") and piece == bytes(len(piece)):
        target.seek(len(piece) - 1, os.SEEK_CUR)
        piece = b"\0"
    target.write(piece)


def _copy_database(source: Path, target: Path) -> None:
    """After a crash, the newest changes are in the write-ahead log alone."""
    if not source.exists():
        raise NotFoundError(
            f"the host's state, {source}, does not exist",
            hint="mount its disk, or name a backup or another host's data first",
        )
    shutil.copyfile(source, target)
    if os.path.exists(f"{source}-wal"):
        shutil.copyfile(f"{source}-wal", f"{target}-wal")
