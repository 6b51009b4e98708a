"""Watches the engine of a served model: whether it queues requests, and whether it has stalled.

An engine's health path may answer long after its generation has stopped. So when open requests get
nothing for a while, the watch looks for progress in three places: the bytes of answers, the
engine's counters of tokens, and a *probe*, which is a request of its own for one token.

The bytes are read from the kernel's counters of each connection, so they cost a stream nothing.
"""

from __future__ import annotations

import asyncio
import http.client
import json
import os
import re
import socket
import struct
import threading
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from typing import Any, NamedTuple

from hostd.runner import wire
from hostd.runner.web.health import end_container, start_thread

LOOK_EVERY_S = 1.0
HEAD_S = 1.0
"""What an engine sends in this time is no progress: a stalled one still begins its streams."""
QUIET_S = 10.0
"""After so long without progress, the counters are read and a probe is sent."""
STALL_S, BUSY_STALL_S, SINGLE_STALL_S, BLIND_STALL_S = 60.0, 300.0, 600.0, 3_600.0
"""See ``stall_limit_s``."""
COMPUTING_CORES = 0.05
"""Even an engine on a GPU uses more of the processor than this while it generates."""
METRICS_TIMEOUT_S, METRICS_BYTES_MAX = 5.0, 4 << 20
SETTLE_S, DELIVERY_S = 0.01, 5.0
"""A probe must not overtake the requests that are on their way. It waits so long at most."""
_COUNTER = re.compile(rb"(?m)^[\w:]*(?:token\w*_total|n_decode_total|kv_cache_usage_perc)\b.*$")
_TCP_INFO = struct.Struct("B119xQQ")
"""These are the fields ``tcpi_state``, ``tcpi_bytes_acked`` and ``tcpi_bytes_received``."""
_ESTABLISHED = 1
_ONE_TOKEN = {"max_tokens": 1, "stream": True}
_PROBES: dict[str, dict[str, object]] = {
    "/v1/chat/completions": {"messages": [{"role": "user", "content": "hi"}], **_ONE_TOKEN},
    "/v1/completions": {"prompt": "hi", **_ONE_TOKEN},
    "/v1/embeddings": {"input": "hi"},
    "/v1/rerank": {"query": "hi", "documents": ["hi"]},
}


def stall_limit_s(*, counts_tokens: bool, is_computing: bool, is_single: bool) -> float:
    """Return how long an engine may show no progress and answer no probe.

    Args:
        counts_tokens: it has counters that move with every token, as vLLM has.
        is_computing: it uses the processor. It may be compiling a kernel, or spinning in a hang.
        is_single: it has one request, of whose answer nothing has come.
    """
    if counts_tokens:
        return BUSY_STALL_S if is_computing else STALL_S
    if is_computing:  # Answers that are not streamed may fill its batch, so that the probe queues.
        return BLIND_STALL_S
    return SINGLE_STALL_S if is_single else STALL_S


class _Traffic(NamedTuple):
    is_open: bool
    has_sent: bool
    received_bytes: int


class _Request:
    """One connection to the engine."""

    def __init__(self, connection: Any) -> None:
        self._connection = connection
        self.begun_s = time.monotonic()
        self.received_bytes: int | None = None
        """At the last look. It is None until the request is ``HEAD_S`` old."""

    def traffic(self) -> _Traffic:
        try:
            info = self._connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size)
            state, acknowledged, received = _TCP_INFO.unpack(info)
        except (OSError, struct.error):
            return _Traffic(False, True, self.received_bytes or 0)
        # The SYN and the FIN count as one byte each.
        is_open = state == _ESTABLISHED
        return _Traffic(is_open, acknowledged > 1, received if is_open else max(received - 1, 0))

    def has_progressed(self) -> bool:
        """Return whether more of the answer has come since the last look."""
        if time.monotonic() - self.begun_s < HEAD_S:
            return False
        before, self.received_bytes = self.received_bytes, self.traffic().received_bytes
        return before is not None and self.received_bytes > before


class EngineWatch:
    """Follows the requests of one engine. The watch has a thread, and so has each probe."""

    def __init__(self, port: int, model: str) -> None:
        self._port = port
        self._model = model
        self._routes = list(_PROBES)
        self._lock = threading.Lock()
        self._open: set[_Request] = set()
        self._progress_s = 0.0
        self._abandoned_s: float | None = None
        """The first request began at this time whose client has left since the last progress."""
        self._counters: list[bytes] | None = None
        self._is_probing = False

    @contextmanager
    def following(self, connection: Any) -> Iterator[None]:
        """Count a connection to the engine as an open request while this lasts."""
        request = _Request(connection)
        with self._lock:
            self._open.add(request)
        try:
            yield
        finally:
            with self._lock:
                self._open.remove(request)
                if request.has_progressed():
                    self._note_progress()
                elif request.received_bytes is not None and request.traffic().is_open:
                    self._abandoned_s = min(request.begun_s, self._abandoned_s or request.begun_s)

    def _note_progress(self) -> None:
        self._progress_s, self._abandoned_s = time.monotonic(), None

    def is_working(self, since_s: float) -> bool:
        """Return whether the engine has owed an answer ever since this time.

        Until it has given that answer, only ``wait_for_stall`` can tell a slow from a stuck engine.
        """
        with self._lock:
            return any(each <= since_s for each in self._owed_since_s())

    def _owed_since_s(self) -> list[float]:
        """Return when the unanswered requests began. The caller holds the lock."""
        abandoned = [] if self._abandoned_s is None else [self._abandoned_s]
        return [*(each.begun_s for each in self._open), *abandoned]

    def _requests(self) -> list[_Request]:
        with self._lock:
            return list(self._open)

    # --- probes --------------------------------------------------------------------------------

    async def measure(self) -> bytes:
        """Probe the engine, and return a ``Probe`` of ``functions/models/window.py`` as JSON.

        The result is ``null`` if the engine refuses the probe.
        """
        loop = asyncio.get_running_loop()
        result: asyncio.Future[bytes] = loop.create_future()

        def finish(seen: object) -> None:
            if not result.done():
                result.set_result(json.dumps(seen).encode())

        def probe() -> None:
            ahead, begun_s = self._delivered(), time.monotonic()
            with self._first_token() as has_token:
                took_us = round((time.monotonic() - begun_s) * 1e6)
                still_open = set(self._requests())
                ended = sum(not (e in still_open and e.traffic().is_open) for e in ahead)
                loop.call_soon_threadsafe(
                    finish, (len(ahead), ended, took_us) if has_token else None
                )

        start_thread(probe)
        return await result

    def _delivered(self) -> list[_Request]:
        """Wait until the engine has the requests that came before a probe, and return them."""
        deadline_s = time.monotonic() + DELIVERY_S
        time.sleep(SETTLE_S)
        earlier = self._requests()
        while time.monotonic() < deadline_s and not all(e.traffic().has_sent for e in earlier):
            time.sleep(SETTLE_S)
        time.sleep(SETTLE_S)
        traffic = ((each, each.traffic()) for each in self._requests())
        return [each for each, seen in traffic if seen.is_open and seen.has_sent]

    @contextmanager
    def _first_token(self) -> Iterator[bool]:
        """Send a probe on the first route that the engine has, and yield whether a token came."""
        for route in list(self._routes):
            with closing(self._connection(BLIND_STALL_S)) as connection:
                body = json.dumps({"model": self._model, **_PROBES[route]})
                try:
                    connection.request("POST", route, body, {"Content-Type": "application/json"})
                    answer = connection.getresponse()
                    is_stream = "event-stream" in answer.getheader("Content-Type", "")
                    lines = iter(answer.readline, b"")
                    has_token = any(not is_stream or each.startswith(b"data:") for each in lines)
                except (OSError, http.client.HTTPException):
                    continue
                if answer.status == 429:
                    break
                if answer.status == 200 and has_token:
                    self._routes = [route]
                    self._note_progress()
                    yield True
                    # A server logs an error if its client leaves in the middle of the answer.
                    with suppress(OSError, http.client.HTTPException):
                        answer.read(4_096)
                    return
        yield False

    def _connection(self, timeout_s: float) -> http.client.HTTPConnection:
        return http.client.HTTPConnection("127.0.0.1", self._port, timeout=timeout_s)

    # --- stalls --------------------------------------------------------------------------------

    def watch(self) -> None:
        """End the container as soon as the engine has stalled."""
        start_thread(lambda: end_container(wire.EXIT_SERVER_STALLED, self.wait_for_stall()))

    def wait_for_stall(self) -> str:
        """Return the reason, once the engine has shown no progress for too long."""
        first: tuple[float, float] | None = None
        looked_s = 0.0
        while True:
            time.sleep(LOOK_EVERY_S)
            silent_s, now_s = self._silent_s(), time.monotonic()
            if silent_s < QUIET_S:
                first = None
            elif now_s - looked_s >= QUIET_S:
                looked_s, cpu_s = now_s, _cpu_s()
                first = first or (now_s, cpu_s)
                is_computing = cpu_s - first[1] >= COMPUTING_CORES * (now_s - first[0])
                if reason := self._judge(is_computing=is_computing):
                    return reason

    def _silent_s(self) -> float:
        """Return for how long the engine has owed answers without making progress."""
        with self._lock:
            progressed = [each for each in self._open if each.has_progressed()]
            if progressed:
                self._note_progress()
            owed = self._owed_since_s()
        return time.monotonic() - max(min(owed), self._progress_s) if owed else 0.0

    def _judge(self, *, is_computing: bool) -> str:
        """Look for progress of a silent engine, and return the reason if it has stalled."""
        before, self._counters = self._counters, self._read_counters()
        if before is not None and self._counters != before:
            self._note_progress()
            return ""
        if not self._is_probing:
            self._is_probing = True
            start_thread(self._probe_silent_engine)
        requests, silent_s = self._requests(), self._silent_s()
        is_single = len(requests) == 1 and not requests[0].received_bytes
        limit_s = stall_limit_s(
            counts_tokens=any(each.startswith(b"vllm:generation_") for each in self._counters),
            is_computing=is_computing,
            is_single=is_single and self._abandoned_s is None,
        )
        if silent_s < limit_s:
            return ""
        count = f"{len(requests)} open request{'' if len(requests) == 1 else 's'}"
        return (
            f"the engine has made no progress for {silent_s:.0f} s: it has {count}, and has"
            " generated nothing for its clients or for a probe of one token"
        )

    def _probe_silent_engine(self) -> None:
        with self._first_token() as has_token:
            if not has_token:  # Nothing tells what has become of the requests that were given up.
                self._abandoned_s = None
            self._is_probing = False

    def _read_counters(self) -> list[bytes]:
        """Return the lines of the engine's metrics that change when it works on tokens."""
        try:
            with closing(self._connection(METRICS_TIMEOUT_S)) as connection:
                connection.request("GET", "/metrics")
                return _COUNTER.findall(connection.getresponse().read(METRICS_BYTES_MAX))
        except (OSError, http.client.HTTPException):
            return self._counters or []


def _cpu_s() -> float:
    """Return the processor time of the container's processes, without the runner."""
    ticks = 0
    for pid in set(filter(str.isdigit, os.listdir("/proc"))) - {str(os.getpid())}:
        with suppress(OSError, ValueError), open(f"/proc/{pid}/stat", "rb") as file:
            ticks += sum(map(int, file.read().rpartition(b") ")[2].split()[11:15]))
    return ticks / os.sysconf("SC_CLK_TCK")
