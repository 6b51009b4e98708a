"""The commands' way to the daemon: HTTP/1.0 on the socket that tells it who asks."""

from __future__ import annotations

import _socket
import os
import time
from json import dumps, loads

from hostd.slurm import JOB_DIRECTORY, CommandError

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping
    from typing import Any

    Record = dict[str, Any]

ANSWER_TIMEOUT_S = 60.0
PATIENCE_S = 15.0
"""For a daemon that restarts, or for the next leader."""
PAUSE_S = 0.25
_PLAIN = frozenset(b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-_.")


def quoted(text: str) -> str:
    """For a part of an address."""
    data = text.encode(errors="replace")
    return "".join(chr(byte) if byte in _PLAIN else f"%{byte:02X}" for byte in data)


class Client:
    """Asks the routes below ``/api/v1/slurm``; every failure is a CommandError."""

    def __init__(self, path: str) -> None:
        self._path, self._token = path, ""
        self.patience_s = PATIENCE_S

    def get(self, path: str, query: Mapping[str, list[str]] | None = None) -> Record:
        """A record. Each value of ``query`` is a parameter of its own."""
        pairs = [f"{key}={quoted(each)}" for key, texts in (query or {}).items() for each in texts]
        return self._ask("GET", f"{path}?{'&'.join(pairs)}", b"", may_repeat=True)

    def post(self, path: str, body: Record | None = None, *, may_repeat: bool = True) -> Record:
        """Ask for a change. ``may_repeat``: it does no harm to ask twice."""
        return self._ask("POST", path, dumps(body or {}).encode(), may_repeat=may_repeat)

    def _ask(self, method: str, path: str, body: bytes, *, may_repeat: bool) -> Record:
        head = f"{method} /api/v1/slurm{path} HTTP/1.0\r\nHost: localhost\r\n"
        if os.path.isdir(JOB_DIRECTORY) and not os.path.isdir(os.path.dirname(self._path)):
            # A job of hostctl submit --slurm has no Unix user, and asks as a container.
            if not (os.environ.get("HOSTD_SOCKET") and os.environ.get("HOSTD_TOKEN")):
                raise CommandError("this job needs HOSTD_SOCKET and HOSTD_TOKEN to ask the queue")
            self._path, self._token = os.environ["HOSTD_SOCKET"], os.environ["HOSTD_TOKEN"]
        head += f"Authorization: Bearer {self._token}\r\n" if self._token else ""
        head += f"Content-Type: application/json\r\nContent-Length: {len(body)}\r\n\r\n"
        deadline_s = time.monotonic() + self.patience_s
        while True:
            connection, is_sent = _socket.socket(_socket.AF_UNIX), False
            try:
                connection.settimeout(ANSWER_TIMEOUT_S)
                connection.connect(self._path)
                is_sent = True
                connection.sendall(head.encode() + body)
                return _answer(b"".join(iter(lambda: connection.recv(1 << 20), b"")))  # noqa: B023 - called at once
            except OSError as error:
                if time.monotonic() > deadline_s or (is_sent and not may_repeat):
                    raise CommandError(
                        f"Unable to contact slurm controller: {error.strerror or error}",
                        hint=f"hostd must run on this machine; its socket is {self._path}",
                    ) from None
            finally:
                connection.close()
            time.sleep(PAUSE_S)


def _answer(data: bytes) -> Record:
    head, _, body = data.partition(b"\r\n\r\n")
    try:
        status, record = int(head.split(None, 2)[1]), dict(loads(body))
    except (IndexError, ValueError):
        if head[9:10] == b"4":
            raise CommandError(f"hostd refuses the request: {body[:200]!r}") from None
        raise ConnectionError("its answer was cut off") from None
    if status < 400:
        return record
    text, code = record.get("detail", f"status {status}"), record.get("code", "")
    if code == "unreachable":
        raise ConnectionError(text)
    raise CommandError(text, hint=record.get("hint") or "", code=code)
