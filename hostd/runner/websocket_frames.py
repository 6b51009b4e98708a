"""The frames of a WebSocket (RFC 6455), for the daemon, the SDK and the runner.

Each of them moves the payloads in its own way, so this module reads and writes only what surrounds
a payload. docs/internals/adr/0006-libraries.md says why no library does that.
"""

from __future__ import annotations

import struct
from base64 import b64encode
from functools import lru_cache
from hashlib import sha1

CONTINUATION, TEXT, BINARY, CLOSE, PING, PONG = 0, 1, 2, 8, 9, 10
LAST, EXTENSIONS, KIND = 0x80, 0x70, 0x0F
"""The parts of a frame's first byte."""
MASKED, _SIZE = 0x80, 0x7F
"""The parts of its second byte."""
KEY_BYTES = 4
_EXTRA_SIZE_BYTES = {126: 2, 127: 8}
_GUID = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11"


def accept_value(key: bytes) -> bytes:
    """Return the ``Sec-WebSocket-Accept`` that answers a ``Sec-WebSocket-Key``."""
    return b64encode(sha1(key + _GUID).digest())


def frame_head(kind: int, size: int, key: bytes = b"") -> bytes:
    """Return the head of a frame that is a whole message. Only a client gives a masking key."""
    first, masked = LAST | kind, MASKED if key else 0
    if size < 126:
        return struct.pack(">BB", first, masked | size) + key
    if size < 1 << 16:
        return struct.pack(">BBH", first, masked | 126, size) + key
    return struct.pack(">BBQ", first, masked | 127, size) + key


def head_bytes(second_byte: int) -> int:
    """Return the length of a frame's head, with its masking key."""
    key_bytes = KEY_BYTES if second_byte & MASKED else 0
    return 2 + _EXTRA_SIZE_BYTES.get(second_byte & _SIZE, 0) + key_bytes


def payload_bytes(data: bytes | memoryview, at: int = 0) -> int:
    """Return the length of the payload of a frame whose whole head begins at this offset."""
    size = data[at + 1] & _SIZE
    if size < 126:
        return size
    return int.from_bytes(data[at + 2 : at + 2 + _EXTRA_SIZE_BYTES[size]], "big")


def unmasked(payload: bytes | memoryview, key: bytes) -> bytes:
    """Return a payload without its mask. Each byte of the key masks every fourth byte."""
    data = bytearray(payload)
    for at, byte in enumerate(key):
        data[at::KEY_BYTES] = data[at::KEY_BYTES].translate(_exclusive_or_table(byte))
    return bytes(data)


@lru_cache(maxsize=256)
def _exclusive_or_table(byte: int) -> bytes:
    return bytes(value ^ byte for value in range(256))
