"""The base image as one file, as the bundle carries it: its root as a tar archive in zstd."""

from __future__ import annotations

import sys
from collections import deque
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import BinaryIO

import zstandard

from hostd.build.packing import pack
from hostd.build.unpacking import unpack
from hostd.errors import ImageBuildError, InvalidError
from hostd.fs import CAS, Tree
from hostd.memory import PIECE_BYTES

_FRAME_HEADER_BYTES_MAX = 18
_PIECES_AHEAD = 16
"""Of about 1 MiB each."""
_LEVEL = 6
_WINDOW_LOG = 27
"""128 MiB, the most that zstd reads without being told to. gcc's compilers are nearly alike."""


def bundled() -> Path | None:
    """The base image that was installed with this hostd, if one was."""
    path = Path(sys.prefix) / "share/hostd/base-image.tar.zst"
    return path if path.exists() else None


def obstacle(path: Path) -> ImageBuildError | None:
    """Why a file is no base image, as far as its first bytes tell."""
    try:
        with path.open("rb") as file:
            zstandard.get_frame_parameters(file.read(_FRAME_HEADER_BYTES_MAX))
    except (OSError, zstandard.ZstdError) as error:
        return _unreadable(path, error)
    return None


def _unreadable(path: Path, error: Exception) -> ImageBuildError:
    return ImageBuildError(
        f"the base image {path} cannot be read: {error}", hint="install hostd again"
    )


def write(tree: Tree, cas: CAS, path: Path) -> None:
    """Write a tree to a file, which appears when it is whole. Blocking."""
    parameters = zstandard.ZstdCompressionParameters.from_level(
        _LEVEL, window_log=_WINDOW_LOG, enable_ldm=True, write_checksum=True
    )
    compressor = zstandard.ZstdCompressor(compression_params=parameters)
    unfinished = path.with_name(f"{path.name}.part")
    try:
        with unfinished.open("wb") as file, compressor.stream_writer(file) as writer:
            for piece in pack(tree, cas):
                writer.write(piece)
        unfinished.replace(path)
    finally:
        unfinished.unlink(missing_ok=True)


def read(path: Path, cas: CAS) -> Tree:
    """The tree in a file; its blobs are on disk when this returns. Blocking.

    Raises:
        ImageBuildError: the file cannot be read, is damaged or is cut off.
        StorageFullError: no space is left.
    """
    try:
        with path.open("rb") as file, ThreadPoolExecutor(1) as reader:
            found = unpack(_decompressed(file, reader), cas)
    except (OSError, zstandard.ZstdError, InvalidError) as error:
        raise _unreadable(path, error) from error
    cas.sync()
    return found.tree


def _decompressed(file: BinaryIO, thread: ThreadPoolExecutor) -> Iterator[bytes]:
    """The plain bytes of a zstd frame, which a thread decompresses ahead of the caller."""
    frame = zstandard.ZstdDecompressor().decompressobj()

    def more() -> bytes | None:
        if frame.eof:
            return None
        data = file.read(PIECE_BYTES)
        if not data:
            raise InvalidError("it is cut off")
        return frame.decompress(data)

    ahead = deque(thread.submit(more) for _ in range(_PIECES_AHEAD))
    while (piece := ahead.popleft().result()) is not None:
        ahead.append(thread.submit(more))
        yield piece
