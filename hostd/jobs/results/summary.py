"""The summary of an attempt's results: its curves' figures, and where their points are stored.

A table needs a few figures of every curve, and the points of only a few curves. A summary has
about a hundredth of the results' size. Each host derives it from the results at its first reading,
and keeps it beside their image, so it can be lost at any time.

    <length of the head> <head> <body>      each part is a zstd frame with a checksum

The head says what a request must know before it computes anything, and the body has the curves.
"""

from __future__ import annotations

import contextlib
import os
import struct
import sys
from collections.abc import Callable
from compression import zstd
from pathlib import Path
from typing import Final

import msgspec
from blake3 import blake3

from hostd.errors import BlobCorruptError
from hostd.ids import Digest, hex_of
from hostd.jobs.results.stored import Results, StoredCurve, Traces, decode
from hostd.jobs.results.unread import UnreadLine

_LENGTH: Final = struct.Struct("<I")
_PLACE: Final = struct.Struct("<II8s")
"""The offset and the length of a curve within the encoded results, and the start of its hash."""
_CHECKED: Final[dict[int, int]] = {zstd.CompressionParameter.checksum_flag: 1}
_NO_TRACES: Final = Traces(b"", b"", b"")._asdict()


class Head(msgspec.Struct, frozen=True, kw_only=True):
    """What a request must know of an attempt's results before it computes anything."""

    outline: Results
    """The results without their curves and their unread lines."""
    curve_accesses: frozenset[str]
    line_accesses: frozenset[str]
    curve_count: int
    size_bytes: int
    blob: Digest | None = None
    """The blob that holds the encoded results."""
    encoded: bytes = b""
    """The encoded results themselves, if they are in no file."""


class ResultsFile(msgspec.Struct, frozen=True):
    """The place from which a process of the pool reads an attempt's results."""

    head: Head
    path: str = ""
    """The file with the encoded results, unless the head has them."""
    summary_path: str = ""
    """The results of a running attempt have no summary."""


class DeferredCurve(StoredCurve, frozen=True, kw_only=True):
    """A curve whose traces are loaded each time that they are needed."""

    load: Callable[[int], Traces]
    key: int
    """The argument of ``load``, which the curves of one attempt share to save memory."""

    def traces(self) -> Traces:
        """Load the traces. Raises BlobCorruptError."""
        return self.load(self.key)


class _Body(msgspec.Struct, frozen=True):
    curves: list[StoredCurve]
    """They have no traces."""
    places: bytes
    unread: list[tuple[str, UnreadLine]]


class _EncodedCurves(msgspec.Struct):
    curves: list[msgspec.Raw] = []


def deferred(curve: StoredCurve, load: Callable[[int], Traces], key: int = 0) -> DeferredCurve:
    """Return a curve with the same figures, whose traces come from a function."""
    fields = msgspec.structs.asdict(curve)
    fields.update(_NO_TRACES, load=load, key=key)
    for name in ("name", "source", "access", "axis"):  # The runs of a sweep repeat these texts.
        fields[name] = sys.intern(fields[name])
    return DeferredCurve(**fields)


def head_of(results: Results, size_bytes: int) -> Head:
    """Return the head of some results, which does not yet say where they are."""
    return Head(
        outline=Results(notes=results.notes, read_from=results.read_from),
        curve_accesses=frozenset(each.access for each in results.curves),
        line_accesses=frozenset(access for access, _ in results.unread),
        curve_count=len(results.curves),
        size_bytes=size_bytes,
    )


def summarize_inline(encoded: bytes, summary_path: str, scratch: str) -> Head:
    """Store the summary of results that are too small for a blob. Raises InvalidError."""
    head = msgspec.structs.replace(head_of(decode(encoded), len(encoded)), encoded=encoded)
    _write(summary_path, scratch, head, None)
    return head


def summarize_blob(blob: Digest, path: str, summary_path: str, scratch: str) -> Head:
    """Store the summary of the results in a blob. Raises Error or OSError."""
    encoded = _read_whole(path, blob)
    results = decode(encoded)
    head = msgspec.structs.replace(head_of(results, len(encoded)), blob=blob)
    _write(summary_path, scratch, head, _body_of(results, encoded))
    return head


def read_head(summary_path: str) -> Head | None:
    """Return the head of a stored summary, or None if there is no usable one."""
    try:
        with open(summary_path, "rb") as file:
            (length,) = _LENGTH.unpack(file.read(_LENGTH.size))
            frame = file.read(min(length, os.fstat(file.fileno()).st_size))
        return msgspec.msgpack.decode(zstd.decompress(frame), type=Head)
    except OSError, struct.error, zstd.ZstdError, msgspec.DecodeError:
        return None


def read_results(file: ResultsFile) -> Results:
    """Return an attempt's results, without loading the points of those that are in a file.

    Raises:
        BlobCorruptError: the file is gone or damaged. The field ``summary_path`` names its summary.
    """
    if not file.path:
        return decode(file.head.encoded) if file.head.encoded else file.head.outline
    body = _read_body(file.summary_path)
    if body is None:
        try:
            encoded = _read_whole(file.path, file.head.blob)
        except BlobCorruptError, OSError:
            raise _unreadable(file) from None
        body = _body_of(decode(encoded), encoded)
    places = body.places

    def load(key: int) -> Traces:
        offset, length, checksum = _PLACE.unpack_from(places, key * _PLACE.size)
        with contextlib.suppress(OSError), open(file.path, "rb", buffering=0) as source:
            data = os.pread(source.fileno(), length, offset)
            if _checksum(data) == checksum:
                return msgspec.msgpack.decode(data, type=StoredCurve).traces()
        raise _unreadable(file)

    curves: list[StoredCurve] = [deferred(each, load, key) for key, each in enumerate(body.curves)]
    return msgspec.structs.replace(file.head.outline, curves=curves, unread=body.unread)


def _unreadable(file: ResultsFile) -> BlobCorruptError:
    return BlobCorruptError(
        "this host's copy of a run's results is gone or damaged",
        hint="try again, and hostd fetches another copy",
        summary_path=file.summary_path,
    )


def _read_whole(path: str, blob: Digest | None) -> bytes:
    encoded = Path(path).read_bytes()
    if blob is not None and blake3(encoded).hexdigest() != hex_of(blob):
        raise BlobCorruptError(f"blob {blob} is damaged")
    return encoded


def _checksum(data: bytes) -> bytes:
    return blake3(data).digest(8)


def _body_of(results: Results, encoded: bytes) -> _Body:
    places = []
    offset = 0
    for each in map(bytes, msgspec.msgpack.decode(encoded, type=_EncodedCurves).curves):
        offset = encoded.index(each, offset)
        places.append(_PLACE.pack(offset, len(each), _checksum(each)))
        offset += len(each)
    curves = [msgspec.structs.replace(each, **_NO_TRACES) for each in results.curves]
    return _Body(curves, b"".join(places), results.unread)


def _read_body(summary_path: str) -> _Body | None:
    try:
        data = Path(summary_path).read_bytes()
        frame = data[_LENGTH.size + _LENGTH.unpack_from(data)[0] :]
        return msgspec.msgpack.decode(zstd.decompress(frame), type=_Body)
    except OSError, struct.error, zstd.ZstdError, msgspec.DecodeError:
        return None


def _write(summary_path: str, scratch: str, head: Head, body: _Body | None) -> None:
    first, second = (
        zstd.compress(msgspec.msgpack.encode(each), options=_CHECKED) for each in (head, body)
    )
    try:
        Path(scratch).write_bytes(_LENGTH.pack(len(first)) + first + second)
        os.rename(scratch, summary_path)
    except OSError:  # On a full disk, each reading derives the summary again.
        with contextlib.suppress(OSError):
            os.unlink(scratch)
