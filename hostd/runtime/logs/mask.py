"""Hides a container's secrets, and the passwords in addresses, in the text that it writes. Pure.

This guards against a program that repeats a key by accident, as ``set -x`` and many error messages
do. The program can read its secrets, so it could always encode them in another way.
"""

from __future__ import annotations

import base64
import json
import re
from collections.abc import Iterable, Iterator, Mapping
from urllib.parse import quote_from_bytes, quote_plus, unquote_to_bytes

from hostd.runtime.logs.confidential import confidential_parts
from hostd.shared.addresses import HIDDEN, logins_in

CONTEXT_BYTES = 1_024
"""A longer value is searched for in pieces of this size, so no match reaches further."""
_HEAD_BYTES = 4
"""A line that ends with so many bytes of a value waits for its next write."""
_WORD_BYTES = 8
_INDEXED_MIN = 16
"""The number of long texts above which one pass with an index beats a search for each."""
_OPEN_LOGIN = re.compile(rb"://(?:[^\s/:]*:(?!\d{0,5}\Z)[^\s/@]*|[\w-]{12,}|[^\s/]*@)\Z")
_HIDDEN = HIDDEN.encode()


def spellings(text: bytes) -> set[bytes]:
    """Return a text as addresses, JSON, Python and shells write it."""
    decoded = text.decode(errors="surrogateescape")
    found = {
        text,
        unquote_to_bytes(text),
        quote_from_bytes(text).encode(),
        quote_from_bytes(text, "").encode(),
        quote_plus(text).encode(),
        json.dumps(decoded)[1:-1].encode(),
        json.dumps(decoded)[1:-1].replace("/", "\\/").encode(),
        repr(decoded)[1:-1].encode(),
        repr(text)[2:-1].encode(),
        text.replace(b"\\", b"\\\\").replace(b'"', b'\\"'),
        re.sub(rb'(["$`\\])', rb"\\\1", text),
        text.replace(b"'", b"'\\''"),
        text.replace(b"'", b"'\"'\"'"),
        re.sub(rb"""([ !"#$&'()*,;<>?\[\\\]^`{|}])""", rb"\\\1", text),
    }
    return {each for each in found if len(each) >= _HEAD_BYTES and b"\n" not in each}


def _in_base64(text: bytes) -> Iterator[bytes]:
    """Yield the forms that a text has within base64, as in a header of basic authentication."""
    for skipped in range(3):
        whole = text[skipped:]
        yield base64.b64encode(whole[: len(whole) - len(whole) % 3])


def _in_pieces(text: bytes) -> Iterator[bytes]:
    yield text[-CONTEXT_BYTES:]
    for start in range(0, len(text) - CONTEXT_BYTES, CONTEXT_BYTES):
        yield text[start : start + CONTEXT_BYTES]


class Mask:
    """The confidential texts of one container. Without variables it hides only passwords."""

    def __init__(self, variables: Mapping[str, str] | None = None) -> None:
        texts: set[bytes] = set()
        for name, value in (variables or {}).items():
            for part in confidential_parts(name, value.encode(errors="surrogateescape")):
                texts |= spellings(part.text)
                if part.is_distinctive and len(part.text) >= 12:
                    texts.update(_in_base64(part.text))
        texts = {piece for text in texts for piece in _in_pieces(text)}
        self._by_head: dict[bytes, list[bytes]] = {}
        for text in texts:
            self._by_head.setdefault(text[:_HEAD_BYTES], []).append(text)
        # Wherever such a text lies in the output, it covers one of the output's aligned words.
        long = {each for each in texts if len(each) >= 2 * _WORD_BYTES - 1}
        indexed = long if len(long) > _INDEXED_MIN else set()
        self._searched = list(texts - indexed)
        self._by_word: dict[int, list[bytes]] = {}
        for text in indexed:
            for start in range(_WORD_BYTES):
                (word,) = _words(text[start : start + _WORD_BYTES])
                self._by_word.setdefault(word, []).append(text)

    def hide(self, data: bytes, start: int = 0, end: int | None = None) -> bytes:
        """Return ``data[start:end]`` without what is confidential, even where it is cut off."""
        end = len(data) if end is None else end
        parts = []
        for first, last in self.spans(data):
            if first < end and last > start:
                parts += [data[start:first], _HIDDEN]
                start = last
        return b"".join([*parts, data[start:end]])

    def hide_text(self, text: str) -> str:
        """Return a message without what is confidential."""
        return self.hide(text.encode(errors="replace")).decode(errors="replace")

    def spans(self, data: bytes) -> list[tuple[int, int]]:
        """Return where confidential texts begin and end, in order. Those that touch are joined."""
        found = [(each.start, each.end) for each in logins_in(data)]
        found += self.value_spans(data)
        joined: list[tuple[int, int]] = []
        for first, last in sorted(found):
            if joined and first <= joined[-1][1]:
                joined[-1] = joined[-1][0], max(last, joined[-1][1])
            else:
                joined.append((first, last))
        return joined

    def value_spans(self, data: bytes) -> Iterator[tuple[int, int]]:
        """Yield where the values of the variables begin and end. The data may be binary."""
        for text in self._candidates(data):
            at = data.find(text)
            while at >= 0:
                if not _is_within_word(text, data, at):
                    yield at, at + len(text)
                at = data.find(text, at + len(text))

    def open_end(self, data: bytes) -> int:
        """Return how many of the last bytes seem to begin something confidential."""
        tail = data[-CONTEXT_BYTES:]
        login = _OPEN_LOGIN.search(tail)
        login_at = login.start() if login else len(tail)
        for at in range(login_at if self._by_head else 0):
            for text in self._by_head.get(tail[at : at + _HEAD_BYTES], ()):
                if len(text) > len(tail) - at and text.startswith(tail[at:]):
                    return len(tail) - at
        return len(tail) - login_at

    def _candidates(self, data: bytes) -> Iterable[bytes]:
        if not self._by_word:
            return self._searched
        words = self._by_word.keys() & _words(data)
        return {*self._searched, *(text for word in words for text in self._by_word[word])}


def _words(data: bytes) -> memoryview:
    return memoryview(data)[: len(data) - len(data) % _WORD_BYTES].cast("Q")


def _is_within_word(text: bytes, data: bytes, at: int) -> bool:
    """Return whether a short word or a number is only a part of a longer one, as in 0.1234567."""
    before, after = data[max(at - 1, 0) : at], data[at + len(text) : at + len(text) + 1]
    if text.isdigit():
        return before.isdigit() or before == b"." or after.isdigit()
    return text.isalpha() and len(text) < 12 and (before.isalpha() or after.isalpha())
