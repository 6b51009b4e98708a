"""The UI's session cookie does not pass a tunnel, and everything else does."""

import random
import struct

import hpack
import pytest

from hostd.api.auth.sessions import COOKIE, Sessions, Statement
from hostd.runtime.network.cookie_filter import HTTP2Filter, PlainFilter

VALUE = Sessions("token").sign(Statement("session", "admin", 2**31, "", "ada"))
PAIR = f"{COOKIE}={VALUE}"
PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"


def through(made, data, size):
    return b"".join(made.feed(data[at : at + size]) for at in range(0, len(data), size))


@pytest.mark.parametrize("size", [1, 2, 7, 27, 28, 100, 10_000])
@pytest.mark.parametrize("cookies", [PAIR, f"a=1; {PAIR}", f"{PAIR}; a=1", f"{PAIR}; a=1; {PAIR}"])
def test_the_secret_is_blanked_wherever_reads_end(cookies, size):
    request = f"GET / HTTP/1.1\r\nCookie: {cookies}\r\nHost: x\r\n\r\n".encode() * 2
    passed = through(PlainFilter(), request, size)
    assert len(passed) == len(request)
    assert VALUE[14:20].encode() not in passed
    assert VALUE[-6:].encode() not in passed
    assert passed.count(b"\r\nHost: x\r\n\r\n") == 2
    assert passed.count(b"a=1") == request.count(b"a=1")
    assert size < len(request) or COOKIE.encode() not in passed


def test_other_bytes_pass_unchanged_and_at_once():
    data = random.Random(1).randbytes(50_000) + f"{COOKIE}=other; __Host-".encode()
    assert through(PlainFilter(), data, 999) == data


def frame(kind, flags, stream, payload):
    return len(payload).to_bytes(3) + struct.pack("!BBI", kind, flags, stream) + payload


def frames_of(data):
    while data:
        end = 9 + int.from_bytes(data[:3])
        yield *struct.unpack_from("!BBI", data, 3), data[9:end]
        data = data[end:]


@pytest.mark.parametrize("size", [1, 13, 100_000])
def test_http2_requests_lose_the_cookie_alone(size):
    kept = [(":method", "POST"), ("cookie", "a=1"), ("large", "x" * 20_000)]
    encoder, priority = hpack.Encoder(), b"\0\0\0\0\7"
    first, second = (encoder.encode([*kept, ("cookie", PAIR)]) for _ in range(2))
    sent = PREFACE + frame(4, 0, 0, b"")
    sent += frame(1, 0x28, 1, b"\2" + priority + first[:9] + b"\0\0") + frame(9, 4, 1, first[9:])
    sent += frame(0, 1, 1, b"body") + frame(1, 5, 3, second)

    passed = through(HTTP2Filter(), sent, size)

    assert passed.startswith(PREFACE)
    frames, decoder = list(frames_of(passed[len(PREFACE) :])), hpack.Decoder()
    heads = [(4, 0, 0), (1, 0x20, 1), (9, 4, 1), (0, 1, 1), (1, 1, 3), (9, 4, 3)]
    assert [each[:3] for each in frames] == heads
    assert (frames[1][3][:5], frames[3][3]) == (priority, b"body")
    assert decoder.decode(frames[1][3][5:] + frames[2][3]) == kept
    assert decoder.decode(frames[4][3] + frames[5][3]) == kept


@pytest.mark.parametrize(
    "bad",
    [
        frame(9, 4, 1, b""),
        frame(1, 0, 1, b"") + frame(0, 0, 1, b""),
        frame(1, 4, 1, b"\xff\xff\xff"),
        frame(1, 0, 1, b"") + frame(9, 0, 1, bytes(16_000)) * 9,
    ],
    ids=["no beginning", "interrupted", "undecodable", "endless"],
)
def test_broken_http2_ends_the_connection(bad):
    with pytest.raises(ValueError, match="HTTP/2"):
        HTTP2Filter().feed(PREFACE + bad)
