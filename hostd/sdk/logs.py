"""``app.logs`` and ``call.logs``: what containers wrote, read from anywhere."""

from __future__ import annotations

import time
from datetime import datetime, timezone
from typing import TYPE_CHECKING, NamedTuple, Optional
from urllib.parse import quote

from hostd.errors import ConnectionError, DaemonStoppedError, TimeoutError
from hostd.sdk.asking import PAUSE_S, ask
from hostd.sdk.client import Client
from hostd.sdk.interrupting import is_interrupted
from hostd.sdk.options import whole_number
from hostd.sdk.twin import both, both_iterate

if TYPE_CHECKING:
    from collections.abc import Iterator
    from typing import Any

LINES_MAX = 1_000_000
SILENCE_S = 60.0
"""A follower that hears nothing for so long connects again: its host may have lost power."""
OVERLAP_US = 10_000_000
"""Read twice after a break, because the clocks of hosts differ."""


class LogEntry(NamedTuple):
    """One line."""

    text: str
    stream: str
    """``stdout``, ``stderr``, or ``system`` for what hostd says."""
    written_at: datetime
    container_id: str
    call_id: Optional[str]


class Logs:
    """The lines of an app, a function or a call, oldest first."""

    def __init__(self, reference: str, client: Client | None) -> None:
        self._reference = reference
        self._client = client or Client.shared()

    @both
    def tail(self, n: int = 100) -> list[LogEntry]:
        """The last lines."""
        return list(self._lines(whole_number("n", n, 0, LINES_MAX), follow=False))

    @both_iterate
    def fetch(self) -> Iterator[LogEntry]:
        """All lines that the hosts still have."""
        yield from self._lines(LINES_MAX, follow=False)

    @both_iterate
    def stream(self) -> Iterator[LogEntry]:
        """New lines as they are written, until the app or the call has ended."""
        yield from self._lines(0, follow=True)

    def _lines(self, tail: int, *, follow: bool) -> Iterator[LogEntry]:
        for line in read_lines(self._client, self._reference, tail=tail, follow=follow):
            written_at = datetime.fromtimestamp(line["at_us"] / 1e6, tz=timezone.utc)
            call_id = line.get("call_id")
            yield LogEntry(line["text"], line["stream"], written_at, line["container_id"], call_id)


def read_lines(
    client: Client, reference: str, *, tail: int, follow: bool, text: str = ""
) -> Iterator[dict[str, Any]]:
    """LogLine records, none twice; following goes on through restarts and changes of the leader.

    Raises:
        NotFoundError: no host has such a log.
        ConnectionError: no host answers, or none has for half a minute.
    """
    path = f"/api/v1/logs/{quote(reference, safe='')}?tail={{}}&follow={int(follow)}"
    path += f"&text={quote(text, safe='')}" if text else ""
    if not follow:
        yield from client.lines("GET", path.format(tail))
        return
    first_us = time.time_ns() // 1_000
    latest_us: dict[str, int] = {}  # By container, whose lines are in the order of their times.
    asked = path.format(tail)
    while True:
        ask(client, "GET", "/api/v1/calls?limit=1")  # Answered when somebody leads.
        known_us = dict(latest_us)
        try:
            for line in client.lines("GET", asked, timeout=SILENCE_S):
                if line["at_us"] > known_us.get(line["container_id"], 0):
                    first_us = first_us if latest_us else line["at_us"]
                    latest_us[line["container_id"]] = line["at_us"]
                    yield line
        except (ConnectionError, DaemonStoppedError, TimeoutError):
            if is_interrupted():
                raise
            since_us = max(first_us, max(latest_us.values(), default=0) - OVERLAP_US)
            asked = f"{path.format(LINES_MAX)}&since_us={since_us}"
            time.sleep(PAUSE_S)
        else:
            return
