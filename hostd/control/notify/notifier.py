"""Tells owners what has happened to their jobs (``store/notifications.py``): leader's work.

At least once: what a lost leader has sent and not recorded is sent again. Each lane has a task of
its own, so a target that hangs delays only itself. People get digests when much happens.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from dataclasses import dataclass

from msgspec.structs import replace

from hostd.clock import Clock, scaled
from hostd.config import Config
from hostd.control.access.expiry import notify_of_expiries
from hostd.control.notify.callbacks import RETRY_DELAYS_S
from hostd.control.notify.notify_messages import digest_of, message_of, send
from hostd.control.notify.notify_targets import Target, targets_for
from hostd.control.notify.webhook import Webhooks
from hostd.errors import Error
from hostd.ids import new_id
from hostd.jobs.causes import cause_of
from hostd.log import get_logger
from hostd.model import EventInfo
from hostd.model.conflicts import conflicts_text
from hostd.model.notifications import Undelivered
from hostd.shared.backoff import backoff_s
from hostd.store import History, Store
from hostd.store.notifications import (
    Event,
    QueueNotifications,
    SetNotifyDefault,
    SettleNotifications,
)
from hostd.store.work.job_records import JobRow

log = get_logger(__name__)

LOOK_S = scaled(1.0)
EXPIRIES_EVERY_S = scaled(3_600.0)
NOTICES_MAX = 2_000
COMMAND_CHARS_MAX = 500_000
REASON_CHARS_MAX = 1_000
LANES_MAX, OWNER_LANES_MAX = 256, 8
"""That are served at one time."""
BATCH_MAX = 30
"""Messages that are sent before they are recorded; lines of a digest."""
SINGLE_MAX = 3
"""More events than this go to a person as one digest."""
PAUSE_S_MAX = scaled(300.0)
"""The pause after a message to a person doubles up to this, as long as more events come."""
DELAYS_US = tuple(round(scaled(each) * 1e6) for each in RETRY_DELAYS_S)


@dataclass(frozen=True)
class Notifier:
    """Sends owners the notifications about their jobs."""

    config: Config
    store: Store
    clock: Clock
    history: History
    webhooks: Webhooks

    async def notify_owners(self) -> None:
        """Turn notices into messages and send those that are due, until cancelled."""
        busy: dict[tuple[str, str], asyncio.Task[None]] = {}
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._watch_expiries())
            while True:
                try:
                    while await self._queue_messages():
                        pass
                except Error as error:
                    log.warning("notifications wait for the store", error=str(error))
                busy = {lane: task for lane, task in busy.items() if not task.done()}
                served = Counter(owner for owner, _ in busy)
                for lane in await self.store.notifications.due_lanes(self.clock.wall_us()):
                    if (
                        lane not in busy
                        and len(busy) < LANES_MAX
                        and served[lane[0]] < OWNER_LANES_MAX
                    ):
                        busy[lane] = tasks.create_task(self._serve(*lane))
                        served[lane[0]] += 1
                await asyncio.sleep(LOOK_S)

    async def _watch_expiries(self) -> None:
        while True:
            try:
                await notify_of_expiries(self.store, self.clock.wall_us())
            except Error as error:
                log.warning("owners of expiring tokens are notified later", error=str(error))
            await asyncio.sleep(EXPIRIES_EVERY_S)

    async def _queue_messages(self) -> bool:
        """Replace the oldest notices by messages; whether there were any."""
        through, notices = await self.store.notifications.notices(limit=NOTICES_MAX)
        messages: list[tuple[int, str, Event]] = []
        chars = 0
        job_ids = {each.event.job_id for each in notices}
        groups = await self.store.conflicts.of_work(job_ids) if job_ids else []
        for notice in notices:
            own = (each for each in groups if each.work_id == notice.event.job_id)
            texts = (
                notice.event.reason,
                *(conflicts_text(each.latest, each.files) for each in own),
            )
            event = replace(notice.event, reason="; ".join(e[:REASON_CHARS_MAX] for e in texts))
            try:
                targets = targets_for(event.event, notice.texts, notice.default)
            except Error as error:
                log.warning("a job's notification is dropped", job=event.job_id, error=str(error))
                continue
            messages += [(notice.number, target.text, event) for target in targets]
            chars += sum(len(target.text) + len(event.reason) + 200 for target in targets)
            if chars > COMMAND_CHARS_MAX:
                through = notice.number
                break
        if through:
            now_us = self.clock.wall_us()
            await self.store.propose(
                QueueNotifications(at_us=now_us, through=through, messages=tuple(messages))
            )
        return bool(through)

    async def _serve(self, owner: str, text: str) -> None:
        """Send a lane's messages until none is due."""
        target, sent = Target.parse(text), 0
        while True:
            due_by_us = self.clock.wall_us()
            due = await self.store.notifications.due(owner, text, due_by_us, limit=BATCH_MAX)
            if not due:
                return
            try:
                taken, failure = await self._send_due(target, due, due_by_us)
            except Exception as error:  # The root of a task: no receiver may end the daemon.
                log.exception("a notification failed", target=target.shown)
                taken, failure = 0, f"unexpected {type(error).__name__}"
            command = SettleNotifications(
                at_us=self.clock.wall_us(),
                owner=owner,
                target=text,
                due_by_us=due_by_us,
                taken_through=taken,
                failure=failure,
                delays_us=DELAYS_US,
            )
            if await self._record(command):
                self._note_lost(command, target)
            if target.kind != "webhook" and not failure:
                sent += 1
                await asyncio.sleep(backoff_s(sent, LOOK_S, PAUSE_S_MAX))

    async def _send_due(
        self, target: Target, due: list[tuple[int, Event]], due_by_us: int
    ) -> tuple[int, str]:
        """The number of the last message that was taken, and why the next one was not."""
        if target.kind != "webhook" and len(due) > SINGLE_MAX:
            lane = due[0][1].owner, target.text
            last, counts = await self.store.notifications.due_counts(*lane, due_by_us)
            messages = [(last, digest_of([event for _, event in due], counts))]
        else:
            messages = [(number, message_of(e, await self._hint(e))) for number, e in due]
        taken = 0
        for number, message in messages:
            if failure := await send(self.config, self.webhooks, target, message):
                return taken, failure
            taken = number
        return taken, ""

    async def _hint(self, event: Event) -> str:
        """Return what helps against the failure of a job, if that is known."""
        job = await self.store.jobs.get(event.job_id) if event.event == "failed" else None
        return "" if job is None else cause_of(event.reason, job).hint

    async def _record(self, command: SettleNotifications) -> object:
        while True:  # Until it is recorded it is due: leaving would send it again and again.
            try:
                return await self.store.propose(command)
            except Error as error:
                log.warning("a notification waits for the store", error=str(error))
                await asyncio.sleep(10 * LOOK_S)

    def _note_lost(self, command: SettleNotifications, target: Target) -> None:
        text = f"gave up notifications to {command.owner}"
        self.history.record_event(
            EventInfo(
                id=new_id("ev"),
                at_us=command.at_us,
                actor="hostd",
                action="Give up notifications",
                text=text,
                private_text=f"{text} at {target.shown}: {command.failure}",
                target=command.owner,
                user=command.owner,
                outcome="done",
                request="",
            )
        )

    async def set_default(self, owner: str, texts: list[str]) -> None:
        """Replace the targets of an owner's jobs that name none."""
        now_us = self.clock.wall_us()
        await self.store.propose(SetNotifyDefault(at_us=now_us, owner=owner, targets=tuple(texts)))


async def undelivered(store: Store, owner: str) -> list[Undelivered]:
    """What an owner's targets have not taken: still tried, then given up."""
    return [
        Undelivered(
            job_id=row.job_id,
            count=row.messages,
            target=Target.parse(row.target).shown,
            reason=row.failure,
            at_us=row.at_us,
            is_given_up=row.is_given_up,
        )
        for row in await store.notifications.failures(owner)
    ]


async def notes_on(store: Store, job: JobRow) -> list[str]:
    """For a job's owner: which notifications, from this job's on, have not been taken."""
    return [
        f"{each.target} was not notified: {each.reason} (hostctl notify show)"
        for each in await undelivered(store, job.owner)
        if each.job_id == job.id
    ]
