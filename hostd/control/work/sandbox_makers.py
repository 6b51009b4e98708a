"""Ends the sandboxes of a job that is cancelled, and of an app that is stopped.

Only such a request ends them. A sandbox outlives a maker that ends by itself or fails.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from hostd.control.work.kinds.single_attempt import Runs
from hostd.errors import CancelledError
from hostd.model import AppInfo, SandboxRequest
from hostd.scheduler.loop import Allocator
from hostd.store import Store
from hostd.store.apps import ENVIRONMENT_DEFAULT
from hostd.store.sandboxes import Maker
from hostd.store.work.job_records import app_id_of

STOPPED_AT_ONCE = 200


@dataclass(eq=False, kw_only=True)
class Creation:
    """A client's request for a sandbox, until it is answered."""

    wanted: SandboxRequest
    owner: str
    parent: str = ""
    """The container whose code asks."""
    makers: tuple[Maker, ...] = ()
    request_id: str = ""
    """All attempts of the request share it. It is empty for a client that does not repeat it."""
    ticket: tuple[str, str] = ("", "")
    """The sender and its ``Idempotency-Key``, by which it asks why the sandbox waits."""
    waited_s: float = 0.0
    """How long earlier attempts of the request have waited in the queue."""
    sandbox_id: str = ""
    """It is set when the request enters the queue."""
    stop_reason: str = ""
    """It is set if a maker is stopped before the state has the sandbox."""


class SandboxMakers:
    """Knows the open requests for sandboxes. It is used while this host leads."""

    def __init__(self, store: Store, allocator: Allocator, runs: Runs) -> None:
        self._store = store
        self._allocator = allocator
        self._runs = runs
        self._open: set[Creation] = set()

    @contextmanager
    def during(self, creation: Creation) -> Iterator[None]:
        """Keep a request among the open ones."""
        self._open.add(creation)
        try:
            yield
        finally:
            self._open.remove(creation)

    def requested_with(self, ticket: tuple[str, str]) -> list[str]:
        """Return the ids under which the requests with this ticket have entered the queue."""
        return [each.sandbox_id for each in self._open if each.ticket == ticket]

    async def end_of_jobs(self, job_ids: Collection[str], position: int | None, who: str) -> None:
        """End the sandboxes that these jobs have made, or one task of theirs."""
        reason = f"its job was cancelled by {who}" if who else "its job was cancelled"
        await self._end_made_by({app_id_of(each) for each in job_ids}, position, reason)

    async def end_of_app(self, app: AppInfo, who: str) -> int:
        """End the sandboxes of an app, and return how many of other people are left.

        Anybody may create a sandbox under the name of a deployed app, and harnesses use the same
        name for all people. So the name counts only for the app's owner and for who stops it.
        """
        reason = f"its app was stopped by {who}" if who else "its app was stopped"
        await self._end_made_by({app.id}, None, reason)
        if app.kind != "deployed" or app.state == "stopped":  # Its name may be another app's.
            return 0
        owners, name = {app.owner, who, ""}, (app.environment or ENVIRONMENT_DEFAULT, app.name)
        self._withdraw(
            lambda each: (
                (each.wanted.environment, each.wanted.app) == name and each.owner in owners
            ),
            reason,
        )
        rows = await self._store.sandboxes.running_in_app(*name)
        await self._stop([row.id for row in rows if row.owner in owners], reason)
        return sum(row.owner not in owners for row in rows)

    async def _end_made_by(self, app_ids: set[str], position: int | None, reason: str) -> None:
        def is_ended(maker: Maker) -> bool:
            return maker.app_id in app_ids and position in (None, maker.position)

        # The open requests come first: one that gets its row meanwhile is then not missed.
        self._withdraw(lambda each: any(map(is_ended, each.makers)), reason)
        made = await self._store.sandboxes.made_by(app_ids)
        await self._stop(list({key for key, maker in made if is_ended(maker)}), reason)

    def _withdraw(self, is_chosen: Callable[[Creation], bool], reason: str) -> None:
        for creation in filter(is_chosen, self._open):
            creation.stop_reason = reason
            error = CancelledError(f"the sandbox has left the queue: {reason}")
            self._allocator.cancel(creation.sandbox_id, error)

    async def _stop(self, sandbox_ids: list[str], reason: str) -> None:
        for first in range(0, len(sandbox_ids), STOPPED_AT_ONCE):
            batch = sandbox_ids[first : first + STOPPED_AT_ONCE]
            await asyncio.gather(*(self._runs.stop(each, reason) for each in batch))
