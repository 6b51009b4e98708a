"""The real API over a real store with a clock that tests can move, and hostctl against it."""

from __future__ import annotations

import http.client
import json
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from hostd.api.auth import admission, open_access
from hostd.clock import SystemClock
from hostd.peer import pace
from hostd.sdk.client import Client
from tests.daemon_process import ROOT
from tests.state_host import StateHost

DAY_S = 86_400


class MovedClock(SystemClock):
    ahead_s = 0.0

    def wall_us(self) -> int:
        return super().wall_us() + round(self.ahead_s * 1e6)


class Answer(NamedTuple):
    status: int
    body: Any
    headers: Any

    @property
    def cookie(self) -> dict[str, str]:
        return {"Cookie": self.headers["Set-Cookie"].partition(";")[0]}


class Lab:
    def __init__(self, host: StateHost, clock: MovedClock) -> None:
        self.host, self.clock, self.url = host, clock, host.url

    def root(self, method: str, path: str, body: Any = None) -> Any:
        with closing(Client(socket_path=str(self.host.socket))) as client:
            return client.request(method, "/api/v1" + path, body)

    def ask(self, method: str, path: str, body: Any = None, token: str = "", **headers: str):
        headers = {"Origin": self.url, **headers}
        headers |= {"Authorization": f"Bearer {token}"} if token else {}
        with closing(http.client.HTTPConnection(self.url[7:], timeout=60)) as connection:
            data = None if body is None else json.dumps(body)
            connection.request(method, "/api/v1" + path, data, headers)
            reply = connection.getresponse()
            return Answer(reply.status, json.loads(reply.read() or "null"), reply.headers)

    def counts(self, token: str) -> bool:
        return self.ask("GET", "/session", token=token).status == 200

    def users(self) -> dict[str, Any]:
        return {each["name"]: each for each in self.root("GET", "/users")["items"]}

    def pass_days(self, days: float) -> None:
        self.clock.ahead_s += days * DAY_S

    def start_hostctl(self, *words: str, laptop: Path | None = None, stdin: int = subprocess.PIPE):
        """Start hostctl on the host's socket, or on a laptop whose configuration is this file."""
        environ = {k: v for k, v in os.environ.items() if not k.startswith("HOSTD_")}
        environ |= {"PYTHONPATH": str(ROOT), "BROWSER": "true"}
        if laptop is None:
            environ["HOSTD_SOCKET"] = str(self.host.socket)
        else:
            environ["HOSTD_CONFIG"] = str(laptop)
            assert words[0] == "login" or self.url in laptop.read_text()
        pipes = {"stdin": stdin, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        command = [sys.executable, "-m", "hostd.cli", *words]
        return subprocess.Popen(command, env=environ, text=True, **pipes)

    def hostctl(self, *words: str, laptop: Path | None = None, stdin: str = ""):
        with self.start_hostctl(*words, laptop=laptop) as process:
            out, err = process.communicate(stdin, timeout=120)
        return subprocess.CompletedProcess(words, process.returncode, out, err)


@contextmanager
def joining_lab(folder: Path) -> Iterator[Lab]:
    clock = MovedClock()
    with pytest.MonkeyPatch.context() as patch, StateHost(folder, clock=clock) as host:
        patch.setattr(open_access, "LOOK_S", 0.02)
        patch.setattr(admission, "PENALTY_S", 0.001)
        patch.setattr(pace, "PENALTY_S", 0.001)
        yield Lab(host, clock)
