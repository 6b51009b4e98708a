"""The cache of glibc's dynamic linker, ``/etc/ld.so.cache``: read, and written with more in it.

Pure, so that neither a program of an image nor ``ldconfig`` has to run on its files as root. The
format is that of glibc's ``sysdeps/generic/dl-cache.h``. The table of libc5, which glibc wrote in
front until 2.31, is skipped and not written: every glibc since 2.2 reads a cache without it.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Iterable
from dataclasses import dataclass

PATH = "/etc/ld.so.cache"
BYTES_MAX = 8 << 20
"""A desktop's has some 100 KiB."""
ENTRIES_MAX = 50_000
NAME_BYTES_MAX = 4_096
FLAGS = {"x86_64": 0x0303, "aarch64": 0x0A03}
"""Of a machine's own 64-bit libraries."""

_OLD_MAGIC, _MAGIC = b"ld.so-1.7.0", b"glibc-ld.so.cache1.1"
_OLD_HEADER, _OLD_ENTRY_BYTES = struct.Struct("=12xI"), 12
_HEADER = struct.Struct("=20sIIB3xI12x")
"""Magic, entries, bytes of strings, byte order (0: not said), offset of the extensions."""
_ENTRY = struct.Struct("=iIIIQ")
"""Flags, offsets of name and path, oldest kernel, hardware capabilities."""
_EXTENSIONS = struct.Struct("=II")
_EXTENSIONS_MAGIC = 0xEAA42174
_SECTION = struct.Struct("=I4xII")
"""Tag, offset, bytes."""
_HWCAPS_TAG = 1


@dataclass(frozen=True, slots=True)
class Entry:
    """A library by one of its names."""

    name: bytes
    path: bytes
    flags: int
    os_version: int = 0
    hwcap: int = 0


@dataclass(frozen=True, slots=True)
class LinkerCache:
    """Of entries with one name, the linker takes the first that fits the machine."""

    entries: tuple[Entry, ...] = ()
    hwcaps: tuple[bytes, ...] = ()
    """Names of ``glibc-hwcaps`` directories, to which entries refer by number."""

    @classmethod
    def parse(cls, data: bytes) -> LinkerCache:
        """Read a cache; an empty file is an empty one.

        Raises:
            ValueError: it is no cache, or cut short.
        """
        try:
            return cls._parse(data) if data else cls()
        except struct.error as error:
            raise ValueError("it is cut short") from error

    @classmethod
    def _parse(cls, data: bytes) -> LinkerCache:
        base = 0
        if data.startswith(_OLD_MAGIC):
            base = _OLD_HEADER.size + _OLD_HEADER.unpack_from(data)[0] * _OLD_ENTRY_BYTES
            base += -base % 8
        magic, count, _, _, extensions = _HEADER.unpack_from(data, base)
        if magic != _MAGIC or count > ENTRIES_MAX:
            raise ValueError("it is not in glibc's format")
        text_bytes = 0

        def text(offset: int) -> bytes:
            nonlocal text_bytes
            end = data.find(b"\0", base + offset, base + offset + NAME_BYTES_MAX)
            text_bytes += end - base - offset
            if end < 0 or text_bytes > BYTES_MAX:
                raise ValueError("its names have no end")
            return data[base + offset : end]

        rows = (
            _ENTRY.unpack_from(data, base + _HEADER.size + n * _ENTRY.size) for n in range(count)
        )
        entries = tuple(
            Entry(text(name), text(path), flags, *more) for flags, name, path, *more in rows
        )
        return cls(entries, tuple(map(text, _hwcaps_offsets(data, extensions))))

    def with_first(self, entries: Iterable[Entry]) -> LinkerCache:
        """The same with more entries, which win over those of their names."""
        unique = dict.fromkeys((*entries, *self.entries))
        return LinkerCache(tuple(sorted(unique, key=_order, reverse=True)), self.hwcaps)

    def encode(self) -> bytes:
        """The file."""
        start, strings = _HEADER.size + len(self.entries) * _ENTRY.size, bytearray()

        def offset(text: bytes) -> int:
            strings.extend(text + b"\0")
            return start + len(strings) - len(text) - 1

        table = b"".join(
            _ENTRY.pack(
                each.flags, offset(each.name), offset(each.path), each.os_version, each.hwcap
            )
            for each in self.entries
        )
        hwcaps = b"".join(struct.pack("=I", offset(name)) for name in self.hwcaps)
        strings.extend(bytes(-len(strings) % 4))
        at, extensions = 0, b""
        if hwcaps:
            at = start + len(strings)
            section = _SECTION.pack(_HWCAPS_TAG, at + _EXTENSIONS.size + _SECTION.size, len(hwcaps))
            extensions = _EXTENSIONS.pack(_EXTENSIONS_MAGIC, 1) + section + hwcaps
        header = _HEADER.pack(_MAGIC, len(self.entries), len(strings), 0, at)
        return header + table + strings + extensions


def _hwcaps_offsets(data: bytes, extensions: int) -> tuple[int, ...]:
    magic, count = _EXTENSIONS.unpack_from(data, extensions)
    for n in range(count if extensions and magic == _EXTENSIONS_MAGIC else 0):
        tag, at, size = _SECTION.unpack_from(
            data, extensions + _EXTENSIONS.size + n * _SECTION.size
        )
        if tag == _HWCAPS_TAG:
            return struct.unpack_from(f"={min(size // 4, ENTRIES_MAX)}I", data, at)
    return ()


def _order(entry: Entry) -> list[tuple[bool, int]]:
    """The linker bisects by this: numbers count as such, and come after every other character."""
    parts = re.findall(rb"\d+|\D", entry.name)
    return [(True, int(part)) if part.isdigit() else (False, part[0]) for part in parts]
