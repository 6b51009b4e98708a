"""The relay changes the access word of each OPEN and no other byte, however the stream is cut."""

import socket
import struct
from contextlib import suppress

import pytest

from hostd.runtime.volumes.live.relay_program import Requests


def words(*numbers):
    return struct.pack(f">{len(numbers)}I", *numbers)


def opaque(content):
    return words(len(content)) + content + bytes(-len(content) % 4)


def record(body):
    return words(1 << 31 | len(body)) + body


def compound(operations, credentials=b"c" * 36):
    call = words(7, 0, 2, 100_003, 4, 1, 1) + opaque(credentials) + words(0, 0)
    return record(call + opaque(b"") + words(2, 3, 53) + b"s" * 32 + operations)


def opening(access, handle=b"h" * 21, **options):
    return compound(words(22) + opaque(handle) + words(18, 0, access, 0), **options)


def stream(first_access, second_access):
    requests = [
        opening(first_access),
        compound(b""),
        # A file's content may look like a request.
        compound(words(22) + opaque(b"h") + words(38) + opaque(opening(1) * 20)),
        record(words(7, 1, 0, 0, 0, 0)),  # The reply to a callback.
        opening(second_access, b"h" * 128, credentials=b"c" * 400),
    ]
    return b"".join(requests)


@pytest.mark.parametrize("piece_bytes", [1, 3, 7, 157, 1_025, 100_000])
def test_only_opens_are_changed(piece_bytes):
    sent = stream(0x1, 0x30_0003)
    received = b""
    kernel, source = socket.socketpair()
    target, server = socket.socketpair()
    with kernel, source, target, server:
        requests = Requests(source, target)
        for start in range(0, len(sent), piece_bytes):
            kernel.sendall(sent[start : start + piece_bytes])
            requests.move()
            with suppress(BlockingIOError):
                received += server.recv(len(sent), socket.MSG_DONTWAIT)
    assert received == stream(0x401, 0x403)
