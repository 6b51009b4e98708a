"""``app.logs`` and ``call.logs``: what containers wrote, read from anywhere."""

from __future__ import annotations

import time
from collections import deque
from datetime import datetime, timezone
from typing import TYPE_CHECKING, NamedTuple, Optional
from urllib.parse import quote

from hostd.errors import ConnectionError, DaemonStoppedError, TimeoutError
from hostd.sdk.asking import PAUSE_S, PAUSE_S_MAX, ask_steps, lacks_leader
from hostd.sdk.client import Client, warn_once
from hostd.sdk.interrupting import is_final
from hostd.sdk.options import whole_number
from hostd.sdk.twin import also_iterated, both, both_iterate
from hostd.sdk.waiting import Wait, pause, values

if TYPE_CHECKING:
    from collections.abc import Iterator
    from typing import Any, Literal

    from hostd.sdk.waiting import Steps, Stream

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

    @property
    def message(self) -> str:
        """The text with its newline."""
        return f"{self.text}\n"

    @property
    def timestamp(self) -> datetime:
        """Modal's name for ``written_at``."""
        return self.written_at

    @property
    def source(self) -> str:
        """Modal's name for ``stream``."""
        return self.stream

    @property
    def object_id(self) -> str:
        """Modal's name for ``container_id``."""
        return self.container_id

    @property
    def context_ids(self) -> list[str]:
        """Its call and its container."""
        return [*filter(None, (self.call_id, self.container_id))]


class Logs:
    """The lines of an app, a function or a call, oldest first."""

    def __init__(self, reference: str, client: Client | None, rank: int | None = None) -> None:
        self._rank = rank
        self._reference = reference
        self._client = client or Client.shared()

    @also_iterated
    @both
    def tail(
        self, n: int = 100, *, source: Literal["stdout", "stderr", "system"] | None = None
    ) -> list[LogEntry]:
        """The last lines, of one stream or of all."""
        count = whole_number("n", n, 0, LINES_MAX)
        lines = values(self._lines(count if source is None else LINES_MAX, follow=False))
        return list(deque((each for each in lines if source in (None, each.stream)), count))

    @both_iterate
    def fetch(
        self,
        *,
        since: datetime | None = None,
        until: datetime | None = None,
        source: Literal["stdout", "stderr", "system"] | None = None,
        search_text: str = "",
    ) -> Iterator[LogEntry]:
        """The lines that the hosts still have: all, or those of a time, a stream, with a text."""
        since_us = 0 if since is None else max(round(since.timestamp() * 1e6), 0)
        until_us = None if until is None else max(round(until.timestamp() * 1e6), 1)
        lines = self._lines(LINES_MAX, follow=False, since_us=since_us, until_us=until_us)
        for each in values(lines):
            if source in (None, each.stream) and search_text in each.text:
                yield each

    @both_iterate
    def stream(self, timeout: float | None = None) -> Stream[LogEntry]:
        """New lines, until the app or the call has ended, or none came for ``timeout`` seconds."""
        yield from self._lines(0, follow=True, quiet_s=timeout)

    def _lines(
        self,
        tail: int,
        *,
        follow: bool,
        quiet_s: float | None = None,
        since_us: int = 0,
        until_us: int | None = None,
    ) -> Stream[LogEntry]:
        client, reference = self._client, self._reference
        lines = _line_steps(
            client,
            reference,
            tail=tail,
            follow=follow,
            quiet_s=quiet_s,
            rank=self._rank,
            since_us=since_us,
            until_us=until_us,
        )
        for line in lines:
            if isinstance(line, Wait):
                yield line
                continue
            written_at = datetime.fromtimestamp(line["at_us"] / 1e6, tz=timezone.utc)
            call_id = line.get("call_id")
            yield LogEntry(line["text"], line["stream"], written_at, line["container_id"], call_id)


def read_lines(  # noqa: PLR0913 - all but two are keywords
    client: Client,
    reference: str,
    *,
    tail: int,
    follow: bool,
    text: str = "",
    quiet_s: float | None = None,
    rank: int | None = None,
    since_us: int = 0,
    until_us: int | None = None,
) -> Iterator[dict[str, Any]]:
    """LogLine records, none twice; following goes on through restarts and changes of the leader.

    With ``quiet_s`` it ends when no line has come for so long.

    Raises:
        NotFoundError: no host has such a log.
        ConnectionError: no host answers, or none has for half a minute.
    """
    return values(
        _line_steps(
            client,
            reference,
            tail=tail,
            follow=follow,
            text=text,
            quiet_s=quiet_s,
            rank=rank,
            since_us=since_us,
            until_us=until_us,
        )
    )


def _line_steps(  # noqa: PLR0913 - as read_lines
    client: Client,
    reference: str,
    *,
    tail: int,
    follow: bool,
    text: str = "",
    quiet_s: float | None = None,
    rank: int | None = None,
    since_us: int = 0,
    until_us: int | None = None,
) -> Stream[dict[str, Any]]:
    path = f"/api/v1/logs/{quote(reference, safe='')}?tail={{}}&follow={int(follow)}"
    path += f"&text={quote(text, safe='')}" if text else ""
    path += "" if rank is None else f"&rank={rank}"
    path += "" if until_us is None else f"&until_us={until_us}"
    asked = path.format(tail) + (f"&since_us={since_us}" if since_us else "")
    if not follow:
        yield from client.line_steps("GET", asked)
        return
    first_us = time.time_ns() // 1_000
    latest_us: dict[str, int] = {}  # By container, whose lines are in the order of their times.
    while True:
        yield from _wait_for_host(client)
        known_us = dict(latest_us)
        try:
            for line in client.line_steps("GET", asked, timeout=quiet_s or SILENCE_S):
                if isinstance(line, Wait):
                    yield line
                elif line["at_us"] > known_us.get(line["container_id"], max(since_us - 1, 0)):
                    first_us = first_us if latest_us else line["at_us"]
                    latest_us[line["container_id"]] = line["at_us"]
                    yield line
        except (ConnectionError, DaemonStoppedError, TimeoutError) as error:
            if is_final(error):
                raise
            if quiet_s is not None and isinstance(error, TimeoutError):
                return
            if lacks_leader(error):
                if quiet_s is not None:
                    raise
                warn_once(f"{error.text}; waiting for it")
                yield from pause(PAUSE_S_MAX)
                continue
            again_us = max(first_us, since_us, max(latest_us.values(), default=0) - OVERLAP_US)
            asked = f"{path.format(LINES_MAX)}&since_us={again_us}&resumed=1"
            yield from pause(PAUSE_S)
        else:
            return


def _wait_for_host(client: Client) -> Steps[None]:
    """Return when somebody leads, or when a host lives on without a leader or with slow disks."""
    try:
        yield from ask_steps(client, "GET", "/api/v1/calls?limit=1")
    except (ConnectionError, TimeoutError) as error:
        is_slow = isinstance(error, TimeoutError) and error.daemon_version is not None
        if not (is_slow or lacks_leader(error)):
            raise
