"""The request for a new sandbox, which may wait in the queue for an hour.

It says why it waits, and is repeated when a daemon restarts or the leader changes. All its tries
carry one key, by which the leader finds a sandbox that it has made already.
"""

from __future__ import annotations

import json
import sys
import time
from contextlib import closing, suppress
from typing import TYPE_CHECKING

from hostd.errors import ConnectionError, DaemonStoppedError, Error
from hostd.sdk.asking import SANDBOX_AGAIN_S, repeat_steps, request_id
from hostd.sdk.interrupting import is_final
from hostd.sdk.waiting import current_deadline_s, with_deadline

if TYPE_CHECKING:
    from collections.abc import Mapping
    from typing import Any

    from hostd.sdk.client import Client
    from hostd.sdk.waiting import Steps

SILENCE_S = 300.0
"""A host sends heartbeats while the sandbox waits or its image arrives."""
REPEATED_FOR_S = 3_600 + SILENCE_S
"""The leader lets a sandbox wait for an hour."""
FIRST_NOTE_S, NOTE_EVERY_S, NOTE_TIMEOUT_S = 1.0, 60.0, 10.0


class _Notes:
    """Decides when a note is due. One note stands for all sandboxes that a program waits for."""

    def __init__(self) -> None:
        self._waiting: set[str] = set()
        self._due_s = 0.0

    def is_due(self, key: str, now_s: float) -> bool:
        """Count a request as waiting, and return whether it shall say why."""
        is_due = not self._waiting or now_s >= self._due_s
        self._waiting.add(key)
        if is_due:
            self._due_s = now_s + NOTE_EVERY_S
        return is_due

    def forget(self, key: str) -> None:
        """Count a request no more."""
        self._waiting.discard(key)


_notes = _Notes()


def create_steps(
    client: Client, path: str, request: Mapping[str, object], app_id: str | None = None
) -> Steps[dict[str, Any]]:
    """Return the record of a new sandbox when it runs.

    Args:
        app_id: the sandbox ends when somebody stops this app.
    """
    creation = _Creation(client, f"{path}?app_id={app_id}" if app_id else path, request)
    try:
        content = yield from creation.send()
    except (ConnectionError, DaemonStoppedError) as error:
        if is_final(error):
            raise
        tries = repeat_steps(
            client, creation.send, progress=creation.progress, follows=True, limit_s=SANDBOX_AGAIN_S
        )
        content = yield from with_deadline(min(current_deadline_s(), creation.deadline_s), tries)
    finally:
        _notes.forget(creation.key)
    record: dict[str, Any] = json.loads(content)
    return record


class _Creation:
    """The tries of one request."""

    def __init__(self, client: Client, path: str, request: Mapping[str, object]) -> None:
        self.key = request_id()
        self._client = client
        self._path = path
        self._request = request
        self._begun_s = time.monotonic()
        self.deadline_s = self._begun_s + REPEATED_FOR_S
        self._heartbeats = 0

    def progress(self) -> int:
        """Return a count that grows while a host keeps the request waiting."""
        return self._heartbeats

    def send(self) -> Steps[bytes]:
        """Make one try. Its steps go on at each heartbeat of the host."""
        sent_s = time.monotonic()
        steps = self._client.request_steps(
            "POST",
            self._path,
            self._request,
            timeout=SILENCE_S,
            key=self.key,
            headers={"Hostd-Waited": str(round((sent_s - self._begun_s) * 1_000))},
        )
        with closing(steps):
            while True:
                try:
                    wait = next(steps)
                except StopIteration as end:
                    content: bytes = end.value
                    return content
                if sent_s + FIRST_NOTE_S <= (now_s := time.monotonic()) < self.deadline_s:
                    self._heartbeats += 1
                    if _notes.is_due(self.key, now_s):
                        self._say_why()
                yield wait

    def _say_why(self) -> None:
        with suppress(Error):  # It has left the queue.
            path = f"/api/v1/sandbox-requests/{self.key}"
            found = self._client.request("GET", path, timeout=NOTE_TIMEOUT_S)
            text = f"sandbox {found['id']} waits at place {found['place']} of the queue"
            print(f"hostd: {text}: {found['reason']}", file=sys.stderr)  # noqa: T201 - it is for the person
