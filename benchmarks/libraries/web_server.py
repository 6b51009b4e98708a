"""What the runner does for a web request and for a WebSocket's message, beside h11 and wsproto."""

from __future__ import annotations

from functools import partial
from typing import Any

import h11
from wsproto.frame_protocol import FrameProtocol

from benchmarks.libraries.compare import compare, import_cost
from hostd.runner import websocket_frames as frames
from hostd.runner.web import http1

REQUEST = (
    b"GET /items/7?q=a HTTP/1.1\r\nHost: lab\r\nAccept: */*\r\nAccept-Encoding: gzip\r\n"
    b"User-Agent: curl\r\nX-Forwarded-For: 192.0.2.1\r\nX-Forwarded-Proto: http\r\n\r\n"
)
HEADERS = [(b"content-type", b"application/json"), (b"content-length", b"2")]


def _our_response() -> bytes:
    http1.Request(REQUEST)  # type: ignore[no-untyped-call]
    head = http1.ResponseHead(200, "OK", HEADERS, True)  # type: ignore[no-untyped-call]
    return bytes(head.data + head.piece(b"{}") + head.end)  # type: ignore[no-untyped-call]


def _h11_response() -> bytes:
    connection = h11.Connection(h11.SERVER)
    connection.receive_data(REQUEST)
    while not isinstance(connection.next_event(), h11.EndOfMessage):
        pass
    events = h11.Response(status_code=200, headers=HEADERS), h11.Data(b"{}"), h11.EndOfMessage()
    return b"".join(connection.send(each) or b"" for each in events)


def _our_echo(frame: bytes) -> bytes:
    head = frames.head_bytes(frame[1])
    payload = frame[head : head + frames.payload_bytes(frame)]
    data = frames.unmasked(payload, frame[head - frames.KEY_BYTES : head])
    return frames.frame_head(frames.BINARY, len(data)) + data


def _wsproto_echo(server: FrameProtocol, frame: bytes) -> bytes:
    server.receive_bytes(frame)
    (received,) = server.received_frames()
    return bytes(server.send_data(received.payload))


def measure() -> dict[str, Any]:
    """Answer a small request, and echo a small and a large message."""
    figures: dict[str, Any] = {f"import {name}": import_cost(name) for name in ("h11", "wsproto")}
    figures["request"] = compare(_our_response, _h11_response, 2_000)
    client, server = (FrameProtocol(client=each, extensions=[]) for each in (True, False))
    for size, count in ((200, 2_000), (10**6, 20)):
        frame = bytes(client.send_data(bytes(size)))
        ours, library = partial(_our_echo, frame), partial(_wsproto_echo, server, frame)
        assert ours() == library()
        figures[f"echo {size} bytes"] = compare(ours, library, count)
    return figures
