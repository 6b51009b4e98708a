"""The runner's watch over a model's engine, with the stand-in for vLLM and shortened times."""

import asyncio
import json
import socket
import subprocess
import sys
import threading
import time
from contextlib import ExitStack, suppress

import pytest

from hostd.runner.web import engine_watch
from hostd.runner.web.engine_watch import EngineWatch, stall_limit_s
from tests.cluster.lab import wait_for
from tests.daemon_process import free_port
from tests.fakes import queueing_engine

LIMIT_S = 1.5


class Watched:
    def __init__(self, stack, **variables):
        self.stack, self.port = stack, free_port()
        env = {"PORT": str(self.port), **{key: str(value) for key, value in variables.items()}}
        words = [sys.executable, queueing_engine.__file__]
        engine = stack.enter_context(subprocess.Popen(words, env=env, stdout=subprocess.PIPE))
        stack.callback(engine.kill)
        engine.stdout.readline()
        self.watch, self.reasons = EngineWatch(self.port, "judge"), []

    def start_watching(self):
        def watch():
            with suppress(SystemExit):
                self.reasons.append(self.watch.wait_for_stall())

        (thread := threading.Thread(target=watch)).start()
        self.stack.callback(thread.join)
        self.stack.callback(setattr, self.watch, "_silent_s", sys.exit)

    def open(self, text="hi", tokens=1, stack=None, **fields):
        """Send a request as the runner does, and return its connection."""
        stack = stack or self.stack
        body = json.dumps({"messages": [{"content": text}], "max_tokens": tokens, **fields})
        connection = stack.enter_context(socket.create_connection(("127.0.0.1", self.port)))
        stack.enter_context(self.watch.following(connection))
        head = f"POST /v1/chat/completions HTTP/1.1\r\nContent-Length: {len(body)}\r\n\r\n"
        connection.sendall((head + body).encode())
        return connection


@pytest.fixture
def watched(monkeypatch):
    times = {"LOOK_EVERY_S": 0.02, "HEAD_S": 0.2, "QUIET_S": 0.3, "STALL_S": LIMIT_S}
    for name, seconds in times.items():
        monkeypatch.setattr(engine_watch, name, seconds)
    monkeypatch.setattr(engine_watch, "_cpu_s", lambda: 0.0)  # It would count this whole machine.
    with ExitStack() as stack:
        yield lambda **variables: Watched(stack, **variables)


@pytest.mark.parametrize(
    ("variables", "requests", "stream"),
    [({}, 3, False), ({}, 1, True), ({"METRICS": 1}, 1, False)],
    ids=["several requests", "one stream", "one request, and counters"],
)
def test_an_engine_that_generates_nothing_has_stalled(watched, variables, requests, stream):
    engine = watched(**variables)
    engine.start_watching()
    for _ in range(requests):
        engine.open("stall", stream=stream)
    (reason,) = wait_for("the verdict", lambda: engine.reasons)
    assert f"it has {requests} open request" in reason


def test_neither_heads_of_streams_nor_clients_that_give_up_hide_a_stall(watched):
    engine = watched()
    engine.start_watching()

    def try_once():
        with ExitStack() as stack:
            engine.open("stall", stack=stack, stream=True)
            time.sleep(0.4)
        return engine.reasons

    assert "no progress" in wait_for("the verdict", try_once)[0]


@pytest.mark.parametrize(
    ("variables", "requests", "stream"),
    [
        ({"BATCH": 1}, 1, False),
        ({"BATCH": 8}, 2, False),
        ({"BATCH": 2, "METRICS": 1}, 2, False),
        ({"BATCH": 2}, 2, True),
    ],
    ids=["one answer", "a probe passes", "counters move", "streams move"],
)
def test_long_answers_are_no_stall(watched, variables, requests, stream):
    engine = watched(**variables)
    engine.start_watching()
    tokens = round(1.6 * LIMIT_S / queueing_engine.TOKEN_S)
    for connection in [engine.open(tokens=tokens, stream=stream) for _ in range(requests)]:
        while connection.recv(65_536):
            pass
    assert engine.reasons == []


def test_an_engine_that_computes_gets_longer_and_longest_without_counters():
    limits = [
        stall_limit_s(counts_tokens=counts, is_computing=computes, is_single=False)
        for counts, computes in ((True, False), (True, True), (False, True))
    ]
    assert limits == [60, 300, 3_600]


@pytest.mark.parametrize(("batch", "ended"), [(8, 0), (3, 1)])
def test_a_probe_tells_how_many_requests_have_ended_before_it(watched, batch, ended):
    engine = watched(BATCH=batch)
    for tokens in (50, 9_000, 9_000):
        engine.open(tokens=tokens)
    assert json.loads(asyncio.run(engine.watch.measure()))[:2] == [3, ended]


def test_a_probe_that_no_route_answers_tells_nothing():
    assert asyncio.run(EngineWatch(free_port(), "judge").measure()) == b"null"
