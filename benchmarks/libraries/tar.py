"""An image's layer is imported and exported with our tar code, and with tarfile in its place."""

from __future__ import annotations

import os
import sysconfig
import tarfile
import tempfile
from collections import deque
from collections.abc import Callable, Iterator
from decimal import Decimal
from functools import partial
from pathlib import Path
from subprocess import check_output
from typing import Any
from unittest.mock import patch

from benchmarks.libraries.compare import compare
from hostd.build import tar
from hostd.build.packing import compressed, pack
from hostd.build.unpacking import unpack
from hostd.errors import InvalidError
from hostd.fs import CAS
from hostd.memory import PIECE_BYTES

_XATTR = "SCHILY.xattr."


class LibraryReader:
    """This is ``tar.Reader`` written on top of tarfile's streaming mode."""

    has_end = True

    def __init__(self, source: Any) -> None:
        self._source = source
        self._file: Any = None

    def __iter__(self) -> Iterator[tar.Member]:
        """Yield the members, and raise InvalidError for what tarfile refuses."""
        try:
            with tarfile.open(fileobj=self._source, mode="r|", bufsize=64 * 1024) as archive:
                for info in archive:
                    self._file = archive.extractfile(info) if info.isreg() else None
                    yield _member_of(info)
        except tarfile.TarError as error:
            raise InvalidError(f"archive is damaged: {error}") from None

    def data(self) -> bytes:
        """Return all data of the current member."""
        return b"".join(self.pieces(PIECE_BYTES))

    def pieces(self, size: int) -> Iterator[bytes]:
        """Yield the data of the current member."""
        try:
            yield from iter(partial(self._file.read, size), b"")
        except tarfile.TarError:
            raise InvalidError("archive is cut off") from None


def _member_of(info: tarfile.TarInfo) -> tar.Member:
    records = info.pax_headers
    return tar.Member(
        name=os.fsencode(info.name),
        kind=tar.FILE if info.isreg() else info.type[0],
        mode=info.mode & 0o7777,
        uid=info.uid,
        gid=info.gid,
        size=info.size,
        mtime_ns=int(Decimal(records.get("mtime", info.mtime)) * 10**9),
        target=os.fsencode(info.linkname),
        xattrs={
            os.fsencode(key.removeprefix(_XATTR)): os.fsencode(value)
            for key, value in records.items()
            if key.startswith(_XATTR)
        },
    )


def library_header(member: tar.Member) -> bytes:
    """Return ``tar.header`` as tarfile writes it."""
    info = tarfile.TarInfo(os.fsdecode(member.name))
    info.type, info.linkname = bytes([member.kind]), os.fsdecode(member.target)
    info.mode, info.uid, info.gid, info.size = member.mode, member.uid, member.gid, member.size
    info.devmajor, info.devminor = member.major, member.minor
    info.mtime, part = divmod(member.mtime_ns, 10**9)
    records = {_XATTR + os.fsdecode(key): os.fsdecode(each) for key, each in member.xattrs.items()}
    info.pax_headers = records | ({"mtime": f"{info.mtime}.{part:09d}"} if part else {})
    return info.tobuf(tarfile.PAX_FORMAT)


def _with_library(work: Callable[[], object]) -> object:
    with patch.object(tar, "Reader", LibraryReader), patch.object(tar, "header", library_header):
        return work()


def measure() -> dict[str, Any]:
    """Use this Python's standard library as the layer, and a store that is in memory."""
    command = ["tar", "-c", "--exclude=site-packages", "-C", sysconfig.get_path("stdlib"), "."]
    data = check_output(command)
    pieces = [data[at : at + PIECE_BYTES] for at in range(0, len(data), PIECE_BYTES)]

    def imported(cas: CAS) -> Any:
        return unpack(pieces, cas, is_layer=True)

    def into_new_store() -> None:
        with tempfile.TemporaryDirectory(dir="/dev/shm") as directory:
            imported(store := CAS(Path(directory)))
            store.close()

    with tempfile.TemporaryDirectory(dir="/dev/shm") as directory:
        layer = imported(cas := CAS(Path(directory)))
        figures: dict[str, Any] = {"members": layer.members, "mb": len(data) // 10**6}
        works: dict[str, Callable[[], object]] = {
            "import": into_new_store,
            "import of known content": partial(imported, cas),
            "export": lambda: deque(pack(layer.tree, cas), 0),
            "export in zstd": lambda: deque(compressed(pack(layer.tree, cas), "zstd"), 0),
        }
        for name, work in works.items():
            figures[name] = compare(work, partial(_with_library, work), 1)
        ours = b"".join(pack(layer.tree, cas))
        figures["same bytes"] = ours == _with_library(lambda: b"".join(pack(layer.tree, cas)))
        cas.close()
    return figures
