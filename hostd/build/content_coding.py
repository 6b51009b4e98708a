"""Bodies of HTTP answers that a server compressed although it was asked not to (RFC 9110, 8.4)."""

from __future__ import annotations

import zlib
from collections.abc import AsyncIterator, Callable

import aiohttp

from hostd.errors import RegistryError
from hostd.memory import PIECE_BYTES

_GZIP_OR_ZLIB = 32 + zlib.MAX_WBITS
_READABLE = ("gzip", "x-gzip", "deflate")
_CODINGS = (*_READABLE, "br", "zstd", "compress")
"""Other words in the header, such as ``UTF-8`` or ``aws-chunked``, say nothing of the body."""


def coding_of(answer: aiohttp.ClientResponse) -> str:
    """How an answer's body is compressed; "" when it is not."""
    words = answer.headers.get("Content-Encoding", "").lower().replace(",", " ").split()
    return ", ".join(word for word in words if word in _CODINGS)


async def decoded(
    pieces: AsyncIterator[bytes],
    answer: Callable[[], aiohttp.ClientResponse],
    *,
    plain_size: int = -1,
) -> AsyncIterator[bytes]:
    """A body without its content coding, in bounded pieces.

    Args:
        answer: gives the answer that the body belongs to, once a piece has come.
        plain_size: a body of this length is taken as it is.

    Raises:
        RegistryError: the coding is not known, or the body is damaged or cut off.
    """
    member, coding, host = None, "", None
    async for piece in pieces:
        coding, host = coding_of(answer()), answer().url.host
        if not coding or answer().content_length == plain_size:
            yield piece
            continue
        if coding not in _READABLE:
            raise RegistryError(f"{host} sends its answer in {coding}, which was not asked for")
        data, plain = piece, b""
        # Output may be left when all input is taken.
        while data or (plain and member is not None and not member.eof):
            if member is None or member.eof:
                member = zlib.decompressobj(_GZIP_OR_ZLIB)
            try:
                plain = member.decompress(data, PIECE_BYTES)
            except zlib.error as error:
                raise RegistryError(f"{host} sends damaged {coding}: {error}") from error
            data = member.unused_data if member.eof else member.unconsumed_tail
            if plain:
                yield plain
    if member is not None and not member.eof:
        raise RegistryError(f"{host} sends {coding} that is cut off")
