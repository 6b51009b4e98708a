"""Takes the lines of an attempt to this host's log store, without losing any to kill -9."""

from __future__ import annotations

import asyncio
from functools import partial

from msgspec import UNSET, UnsetType
from msgspec.structs import replace

from hostd.agent.logs.sender import CopySender
from hostd.runtime.logs.backlog import Backlog
from hostd.runtime.logs.logstore import LogStore, log_line
from hostd.store.work.job_records import app_id_of

ACKNOWLEDGE_AFTER_S = 0.5


class AttemptLog:
    """An output sink. Each line stays in the backlog until the log store has written it."""

    def __init__(
        self,
        logs: LogStore,
        sender: CopySender,
        backlog: Backlog,
        container_id: str,
        work_id: str,
        *,
        index: int | None = None,
        rank: int | UnsetType = UNSET,
    ) -> None:
        """Store the lines that a killed daemon has left in the backlog.

        Args:
            work_id: the id of the job, or the container's own for a single attempt.
            index, rank: the attempt's place in an array and in a gang.
        """
        self._logs = logs
        self._sender = sender
        self._backlog = backlog
        self._id = container_id
        self._app_id = app_id_of(work_id)
        self._label = partial(replace, call_id=work_id, input=index, rank=rank)
        self._is_due = False
        logs.begin(container_id, self._app_id, is_lasting=True)
        backlog.acknowledge(logs.last_time_on_disk_us(container_id))
        for line in backlog.lines():
            self._append(*line)
        self.inherited_until_us = backlog.last_us
        """The time of the last line that an earlier daemon has taken."""

    def begin_after(self, at_us: int) -> None:
        """Give later lines later times, whatever this host's clock says."""
        self._backlog.last_us = max(self._backlog.last_us, at_us)

    def line(self, stream: str, text: bytes, at_us: int) -> None:
        """Take one line."""
        self._append(stream, text, self._backlog.add(stream, text, at_us))
        if not self._is_due:
            self._is_due = True
            asyncio.get_running_loop().call_later(ACKNOWLEDGE_AFTER_S, self._acknowledge)

    def is_full(self) -> bool:
        """Return whether the container has to wait, because the disk or the copy is behind."""
        return self._logs.is_behind(self._id) or self._sender.is_behind(self._id)

    def close(self) -> None:
        """End the log."""
        self._logs.end(self._id)
        self._logs.when_written(self._backlog.close)

    def _append(self, stream: str, text: bytes, at_us: int) -> None:
        self._logs.append(self._label(log_line(self._id, stream, text, at_us)), self._app_id)

    def _acknowledge(self) -> None:
        self._is_due = False
        self._logs.when_written(partial(self._backlog.acknowledge, self._backlog.last_us))
