"""The tar format, read and written: names are bytes, nothing touches a file system.

ustar, pax, GNU's long names and sparse files are understood (POSIX pax, "ustar Interchange Format";
GNU tar manual, "Tar Internals"). Written is ustar with pax records where it does not suffice, with
fixed order and no moment of writing in it: the same tree is the same archive.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from functools import lru_cache

import msgspec

from hostd.build import sparse
from hostd.build.compression import Readable
from hostd.errors import InvalidError
from hostd.memory import PIECE_BYTES
from hostd.shared.file_names import quoted
from hostd.shared.limits import HOLE_BYTES_MAX

BLOCK = 512
EXTENSION_BYTES_MAX = 1 << 20
"""Of one pax header or long name; extended attributes are the largest that is in there."""
RECORDS_MAX = 1_000
"""pax records that hold for one member. Global ones hold for all, and are looked at for each."""
_XATTR = b"SCHILY.xattr."
_USTAR = struct.Struct("100s8s8s8s12s12s8sB100s6s")
"""Name, mode, uid, gid, size, mtime, checksum, kind, target, magic."""

FILE, HARD_LINK, SYMLINK, CHARACTER, BLOCK_DEVICE, DIRECTORY, FIFO = b"0123456"
_OLD_SPARSE = ord("S")
_SPARSE_MAP = b"GNU.sparse.map"
_FILES = frozenset((FILE, 0, ord("7"), _OLD_SPARSE))
_KINDS = frozenset((*_FILES, HARD_LINK, SYMLINK, CHARACTER, BLOCK_DEVICE, DIRECTORY, FIFO))


class Member(msgspec.Struct, kw_only=True):
    """One entry of an archive; the bytes of a file follow it."""

    name: bytes
    kind: int = FILE
    mode: int = 0o644
    uid: int = 0
    gid: int = 0
    size: int = 0
    mtime_ns: int = 0
    target: bytes = b""
    major: int = 0
    minor: int = 0
    xattrs: dict[bytes, bytes] = {}


class Reader:
    """Reads members in order. Data of a member that was not read is skipped."""

    def __init__(self, source: Readable) -> None:
        self._source = source
        self._left = 0
        """Data of the current member that was not read, and its padding."""
        self._padding = 0
        self._runs: list[tuple[int, int]] | None = None
        """Of a sparse member: see ``sparse.runs``."""
        self.hole_bytes = 0
        self.has_end = False
        """The members were followed by the block of zeros that ends an archive."""

    def __iter__(self) -> Iterator[Member]:
        """The members.

        Raises:
            InvalidError: it is no archive, is damaged or cut off.
        """
        extended: dict[bytes, bytes] = {}
        common: dict[bytes, bytes] = {}
        is_first = True
        while True:
            if self._left:
                self._skip(self._left)
            header = self._block(behind=self._padding)
            if not header.strip(b"\0"):
                self.has_end = bool(header)
                return
            self._left, self._padding, self._runs = 0, 0, None
            member = _header(header, is_first=is_first)
            is_first = False
            if member.kind in b"xg":
                records = _records(self._extension(member))
                (extended if member.kind == ord("x") else common).update(records)
                if len(extended) + len(common) > RECORDS_MAX:
                    raise InvalidError(f"archive has more than {RECORDS_MAX:,} pax records at once")
            elif member.kind in b"LK":
                name = b"path" if member.kind == ord("L") else b"linkpath"
                extended[name] = self._extension(member).rstrip(b"\0")
            else:
                records, extended = {**common, **extended}, {}
                _apply(member, records)
                if member.size < 0:
                    raise InvalidError(f"archive is damaged: {quoted(member.name)} is too short")
                if member.kind in _FILES:
                    self._left, self._padding = member.size, -member.size % BLOCK
                    if records or member.kind == _OLD_SPARSE:
                        self._find_holes(member, header, records)
                    member.kind = FILE
                elif member.kind not in _KINDS:
                    self._left, self._padding = member.size, -member.size % BLOCK
                    continue
                if member.name.endswith(b"/") and member.kind == FILE:
                    member.kind = DIRECTORY  # As archives from before 1988 have it.
                yield member

    def data(self) -> bytes:
        """All data of the current member that is left."""
        if self._runs is not None:
            return b"".join(self.pieces(PIECE_BYTES))
        data = self._exactly(self._left)
        self._left = 0
        return data

    def pieces(self, size: int) -> Iterator[bytes]:
        """The data of the current member, in pieces of at most this size; holes are zeros."""
        runs, self._runs = self._runs or [(0, self._left)], None
        for hole, stored in runs:
            yield from sparse.zeros(hole, size)
            end = self._left - stored
            while self._left > end:
                piece = self._source.read(min(size, self._left - end))
                if not piece:
                    raise _cut_off()
                self._left -= len(piece)
                yield piece

    def _find_holes(self, member: Member, header: bytes, records: dict[bytes, bytes]) -> None:
        """Give a sparse member the name and size of the file that it stands for."""
        if member.kind == _OLD_SPARSE:
            numbers, size = self._old_sparse_numbers(header), _number(header[483:495])
        elif records.get(b"GNU.sparse.major") == b"1":
            numbers = sparse.numbers_before_data(self._block_of_data)
            (size,) = sparse.decimals([records.get(b"GNU.sparse.realsize", b"")])
        elif _SPARSE_MAP in records:
            texts = [records.get(b"GNU.sparse.size", b""), *records[_SPARSE_MAP].split(b",")]
            size, *numbers = sparse.decimals(texts)
        elif any(key.startswith(b"GNU.sparse.") for key in records):
            raise sparse.damaged()
        else:
            return
        self._runs = sparse.runs(numbers, size=size, stored=self._left)
        member.name, member.size = records.get(b"GNU.sparse.name", member.name), size
        self.hole_bytes += size - self._left
        if self.hole_bytes > HOLE_BYTES_MAX:
            raise InvalidError(
                f"archive has more than {HOLE_BYTES_MAX >> 20} MiB of holes in sparse files",
                hint=f"leave out {quoted(member.name)}, of {size >> 20} MiB",
            )

    def _old_sparse_numbers(self, header: bytes) -> list[int]:
        """Four parts stand in the header, and 21 in each block that continues it."""
        numbers: list[int] = []
        fields, goes_on = header[386:482], header[482]
        while len(numbers) <= 2 * sparse.PARTS_MAX:
            numbers += [
                _number(fields[at : at + 12]) for at in range(0, len(fields), 12) if fields[at]
            ]
            if not goes_on:
                return numbers
            block = self._exactly(BLOCK)
            fields, goes_on = block[:504], block[504]
        raise sparse.damaged()

    def _block_of_data(self) -> bytes:
        if self._left < BLOCK:
            raise sparse.damaged()
        self._left -= BLOCK
        return self._exactly(BLOCK)

    def _extension(self, member: Member) -> bytes:
        if not 0 <= member.size <= EXTENSION_BYTES_MAX:
            raise InvalidError(f"archive has a header of {member.size} bytes")
        data = self._exactly(member.size)
        self._skip(-member.size % BLOCK)
        return data

    def _block(self, *, behind: int) -> bytes:
        """The block behind some padding; nothing at the end, where both may lack (umoci)."""
        size = behind + BLOCK
        data = self._source.read(size)
        while len(data) < size:
            more = self._source.read(size - len(data))
            if not more:
                if len(data) > behind:
                    raise _cut_off()
                return b""
            data += more
        return data[behind:]

    def _exactly(self, size: int) -> bytes:
        if not size:
            return b""
        data = self._source.read(size)
        if len(data) == size:
            return data
        pieces = []
        while data:
            pieces.append(data)
            size -= len(data)
            if not size:
                return b"".join(pieces)
            data = self._source.read(size)
        raise _cut_off()

    def _skip(self, size: int) -> None:
        while size:
            piece = self._source.read(min(size, PIECE_BYTES))
            if not piece:
                raise _cut_off()
            size -= len(piece)


def _cut_off() -> InvalidError:
    return InvalidError("archive is cut off")


def _header(header: bytes, *, is_first: bool) -> Member:
    name, mode, uid, gid, size, mtime, stated, kind, target, magic = _USTAR.unpack_from(header)
    # The field of the sum itself counts as spaces.
    computed = sum(header) - sum(stated) + 8 * 32
    stated = stated.strip(b" \0")
    if not stated.isdigit() or stated.lstrip(b"0") != b"%o" % computed:
        what = "data is no tar archive" if is_first else "archive is damaged: wrong checksum"
        raise InvalidError(what)
    name = name.partition(b"\0")[0]
    if header[345] and magic == b"ustar\0":
        name = header[345:500].partition(b"\0")[0] + b"/" + name
    member = Member(
        name=name,
        kind=kind,
        mode=_number(mode) & 0o7777,
        uid=_number(uid),
        gid=_number(gid),
        size=_number(size),
        mtime_ns=_number(mtime) * 10**9,
        target=target.partition(b"\0")[0],
    )
    if kind in (CHARACTER, BLOCK_DEVICE):
        member.major, member.minor = _number(header[329:337]), _number(header[337:345])
    return member


@lru_cache(4096)  # Most fields of a member are those of the one before.
def _number(field: bytes) -> int:
    try:
        return int(field.rstrip(b"\0 "), 8)
    except ValueError:
        pass
    if field[0] & 0x80:  # GNU's binary form; the second bit is the sign.
        value = int.from_bytes(field[1:], "big")
        return -1 if field[0] & 0x40 else value
    text = field.partition(b"\0")[0]
    try:
        return int(text, 8) if text.strip(b" ") else 0
    except ValueError:
        raise InvalidError(f"archive is damaged: {quoted(field)} is no number") from None


def _records(data: bytes) -> dict[bytes, bytes]:
    """pax records: ``length key=value\\n``."""
    records: dict[bytes, bytes] = {}
    parts: list[bytes] = []
    at = 0
    while at < len(data):
        space = data.find(b" ", at, at + 20)
        length = int(data[at:space]) if space > 0 and data[at:space].isdigit() else 0
        end = at + length
        key, equals, value = data[space + 1 : end - 1].partition(b"=")
        if not at < space < end <= len(data) or data[end - 1 : end] != b"\n" or not equals:
            raise InvalidError("archive is damaged: a pax header cannot be read")
        if key in (b"GNU.sparse.offset", b"GNU.sparse.numbytes"):  # Form 0.0 repeats them.
            parts.append(value)
        records[key] = value
        at = end
    if parts:
        records[_SPARSE_MAP] = b",".join(parts)
    return records


def _apply(member: Member, records: dict[bytes, bytes]) -> None:
    for key, value in records.items():
        try:
            if key == b"path":
                member.name = value
            elif key == b"linkpath":
                member.target = value
            elif key in (b"size", b"uid", b"gid"):
                setattr(member, key.decode(), int(value))
            elif key == b"mtime":
                whole, _, part = value.partition(b".")
                member.mtime_ns = int(whole) * 10**9 + int(part[:9].ljust(9, b"0") or 0)
            elif key.startswith(_XATTR):
                member.xattrs[key[len(_XATTR) :]] = value
        except ValueError:
            raise InvalidError(f"archive is damaged: {quoted(key)} is {quoted(value)}") from None


# --- writing --------------------------------------------------------------------------------------


def header(member: Member) -> bytes:
    """What stands before a member's data: one block, or a pax header and one block."""
    records: dict[bytes, bytes] = {}
    if len(member.name) > 100 or not member.name.isascii():
        records[b"path"] = member.name
    if len(member.target) > 100 or not member.target.isascii():
        records[b"linkpath"] = member.target
    for key in ("size", "uid", "gid"):
        if getattr(member, key) >= (8**11 if key == "size" else 8**7):
            records[key.encode()] = b"%d" % getattr(member, key)
    seconds, part = divmod(member.mtime_ns, 10**9)
    if part or not 0 <= seconds < 8**11:
        records[b"mtime"] = b"%d.%09d" % (seconds, part) if seconds >= 0 else b"%d" % seconds
    records |= {_XATTR + name: value for name, value in member.xattrs.items()}
    if not records:
        return _block_of(member)
    data = b"".join(_record(key, records[key]) for key in sorted(records))
    extension = Member(name=b"PaxHeaders/" + member.name[:80], kind=ord("x"), size=len(data))
    return _block_of(extension) + padded(data) + _block_of(member)


def padded(data: bytes) -> bytes:
    """Data filled up to whole blocks."""
    return data + b"\0" * (-len(data) % BLOCK)


END = b"\0" * (2 * BLOCK)
"""What an archive ends with."""


def _record(key: bytes, value: bytes) -> bytes:
    body = b" %b=%b\n" % (key, value)
    length = len(body)
    while len(b"%d" % length) + len(body) != length:
        length = len(b"%d" % length) + len(body)
    return b"%d%b" % (length, body)


def _block_of(member: Member) -> bytes:
    seconds = member.mtime_ns // 10**9
    block = bytearray(BLOCK)
    block[0:100] = member.name[:100].ljust(100, b"\0")
    block[100:108] = b"%07o\0" % member.mode
    block[108:116] = b"%07o\0" % min(member.uid, 8**7 - 1)
    block[116:124] = b"%07o\0" % min(member.gid, 8**7 - 1)
    block[124:136] = b"%011o\0" % min(member.size, 8**11 - 1)
    block[136:148] = b"%011o\0" % min(max(seconds, 0), 8**11 - 1)
    block[148:156] = b" " * 8
    block[156] = member.kind
    block[157:257] = member.target[:100].ljust(100, b"\0")
    block[257:265] = b"ustar\x0000"
    block[329:337] = b"%07o\0" % member.major
    block[337:345] = b"%07o\0" % member.minor
    block[148:156] = b"%06o\0 " % sum(block)
    return bytes(block)
