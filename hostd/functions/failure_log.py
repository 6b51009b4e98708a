"""Writes the failures of functions to their containers' logs, and counts crashes."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from hostd.agent.functions.events import is_lost
from hostd.clock import Clock
from hostd.errors import ConnectionError, Error
from hostd.functions import call_phases
from hostd.functions.apps import Apps
from hostd.functions.calls import Input
from hostd.functions.container import Container
from hostd.functions.failures import is_unattended, log_lines, raised_problem
from hostd.functions.ports import LogWriter
from hostd.model import LogLine, OutputStatus


class FailureLog:
    """A caller that waits shows its own error, so it does not get these lines as well."""

    def __init__(self, apps: Apps, logs: LogWriter | None, clock: Clock) -> None:
        self._apps = apps
        self._logs = logs
        self._clock = clock

    def answered(
        self, container: Container, entry: Input, status: OutputStatus, fields: Sequence[bytes]
    ) -> None:
        """An attempt has its answer, which may be an exception."""
        if status == "raised" and is_unattended(entry.call):
            problem = raised_problem(fields, detail_chars=0)
            self._write(container, entry, problem["traceback"], problem.get("hint"))
        elif status == "failed" and is_unattended(entry.call) and not is_lost(status, fields):
            problem = msgspec.json.decode(fields[0], type=dict[str, object])
            self._write(container, entry, problem.get("detail", ""), problem.get("hint"))

    def timed_out(self, container: Container, entry: Input, error: Error) -> None:
        """An attempt has run for too long."""
        if is_unattended(entry.call):
            self._write(container, entry, error.text, error.hint)

    def crashed(self, container: Container, error: Error) -> None:
        """A container has ended that nobody told to; one that went with its host does not count."""
        if isinstance(error, ConnectionError) or error.fields.keys() & {"host_id", "gpu_id"}:
            return
        pool = container.pool
        pool.crashes += 1
        pool.last_crash = container.id, self._clock.wall_us(), error
        running = [entry for token, entry in container.running() if entry.token == token]
        for entry in running:
            call_phases.note_attempt(entry, container, self._clock.monotonic_us())
        first = next(iter(running if container.ready_us else pool.line), None)
        self._write(container, first, error.text, error.hint)

    def _write(self, container: Container, entry: Input | None, text: object, hint: object) -> None:
        at_us = self._clock.wall_us()
        function = container.pool.function.spec.name if entry is None else entry.call.function_name
        for each in log_lines(text, hint):
            line = LogLine(
                at_us=at_us,
                container_id=container.id,
                stream="stderr",
                text=each,
                call_id=entry.call.id if entry is not None else None,
                input=entry.index if entry is not None else None,
                function=function,
            )
            if entry is None or is_unattended(entry.call):
                self._apps.log(container, line)
            elif self._logs is not None:
                self._logs.append(line, container.pool.function.app_id)
