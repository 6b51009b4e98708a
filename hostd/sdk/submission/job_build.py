"""Follows the build of a queued job's image, which the leader carries out."""

from __future__ import annotations

from contextlib import closing, contextmanager, suppress
from typing import TYPE_CHECKING, Any

from hostd.errors import ConnectionError, Error, NotFoundError, from_problem
from hostd.sdk.api import API, routes
from hostd.sdk.asking import repeat_steps
from hostd.sdk.building import TAIL_LINES, with_output
from hostd.sdk.client import warn_once
from hostd.sdk.interrupting import is_interrupted, uninterrupted
from hostd.sdk.projects.building import Watcher, warn_of_report, with_hint
from hostd.sdk.waiting import Wait, consume

if TYPE_CHECKING:
    from collections.abc import Iterator

    from hostd.sdk.agents import Agents
    from hostd.sdk.client import Client
    from hostd.sdk.output import Observer
    from hostd.sdk.submission.job_script import Warn
    from hostd.sdk.waiting import Steps


CANCEL_TIMEOUT_S = 10.0


@contextmanager
def cancelled_if_interrupted(client: Client, job_id: str) -> Iterator[None]:
    """Cancel a job if Ctrl-C, or the cancellation of an asyncio task, ends the block."""
    try:
        yield
    except BaseException as error:
        if isinstance(error, KeyboardInterrupt) or is_interrupted():
            try:
                with uninterrupted(), suppress(NotFoundError):  # It may not be queued yet.
                    API(client, CANCEL_TIMEOUT_S).call(routes.cancel_job(job_id))
            except Error as failure:
                warn_once(f"job {job_id} may go on, as it was not cancelled: {failure.text}")
        raise


class BuildFollower:
    """Shows the builds of one job, and answers their questions to the user's SSH agent."""

    def __init__(
        self, client: Client, observer: Observer, warn: Warn, agents: Agents | None
    ) -> None:
        self._client, self._observer, self._warn, self._agents = client, observer, warn, agents
        self._watcher = Watcher(observer)
        self._tail: list[str] = []
        self._ended: dict[str, Any] | None = None
        """The last event of the latest build, if that has ended."""

    def follow(self, job_id: str) -> Steps[list[str]]:
        """Return the notes on the job's image when it has one. A new leader builds on.

        Raises:
            Error: the image cannot be built, or the job was cancelled.
        """
        path = routes.follow_job_build(job_id, agent=self._agents is not None).path
        last = yield from repeat_steps(self._client, lambda: self._read(path), follows=True)
        if last.get("problem") is not None:
            build_id = self._ended.get("build_id") if self._ended else None
            error = with_output(from_problem(last["problem"]), self._tail, build_id)
            raise with_hint(error, self._watcher)
        self._watcher.show()
        notes: list[str] = last.get("notes", [])
        return notes

    def _read(self, path: str) -> Steps[dict[str, Any]]:
        """Show the log, and return its last line."""
        with closing(self._client.line_steps("GET", path)) as lines:
            for line in lines:
                if isinstance(line, Wait):
                    yield line
                elif line.get("is_last"):
                    # The connection serves the next request only if its answer was read whole.
                    with suppress(Error):
                        yield from consume(lines, lambda _: None)
                    if (line.get("problem") or {}).get("code") == ConnectionError.code:
                        raise from_problem(line["problem"])  # The next leader is asked.
                    return line
                elif line.get("build"):
                    self._show(line["build"])
                elif line.get("report"):
                    warn_of_report(line["report"], self._warn)
                elif line.get("warning"):
                    self._warn(line["warning"])
        raise ConnectionError("the log of a build ended without its result")

    def _show(self, event: dict[str, Any]) -> None:
        if self._ended is not None:
            self._watcher, self._ended, self._tail = Watcher(self._observer), None, []
        self._watcher.building(event, 1, 1)
        kind = event["kind"]
        if kind == "agent" and self._agents is not None:
            self._agents.answer(self._client, event)
        elif kind == "step":
            self._tail = []
        elif kind == "line":
            self._tail = [*self._tail[1 - TAIL_LINES :], event.get("text", "")]
        elif kind in ("done", "failed"):
            self._ended = event
