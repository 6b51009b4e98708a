"""The leader's loop that learns where volumes are, and has hosts fetch them for waiting jobs.

Each round asks every host of the lab about the volumes of the queue, and tells it what to fetch:

1. the volumes of jobs that have room there and wait only for them;
2. else a transfer that is under way, while a job that waits, or runs there, needs it;
3. else the volumes, then the image, of the first job that the forecast expects there.

Nothing of this is stored: the next leader begins with its own queue, and hosts keep what has
arrived. Guests are not asked, since they may know only the content of work that was placed on them.
"""

from __future__ import annotations

import asyncio
import builtins
import contextlib
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from itertools import islice
from typing import TYPE_CHECKING, Final

from hostd.clock import Clock
from hostd.errors import ConnectionError, Error, TimeoutError
from hostd.ids import HostId, ImageId, is_guest
from hostd.log import get_logger
from hostd.model.staging import DataSet, Presence, StagingOrder, StagingReport
from hostd.scheduler.locality import Whereabouts
from hostd.scheduler.loop import Allocator
from hostd.scheduler.request import AllocationRequest, VolumeUse

if TYPE_CHECKING:
    from hostd.peer import Cluster, Peers

log = get_logger(__name__)

STAGE: Final = "content.stage"
EVERY_S: Final = 1.0
HELD_EVERY_S: Final = 0.05
"""While a job waits for nothing but its volumes; it grows to EVERY_S with the transfer's age."""
TIMEOUT_S: Final = 1.5
"""For a host's answer. A slow host holds up the next round for all."""
EXPECT_EVERY_US: Final = 2_000_000
"""How often the forecast is read. A job that has waited less than this is not fetched for."""
VOLUMES_MAX: Final = 64
"""That are followed at a time. Jobs with others are placed as if they had none."""
TRANSFERS_MAX: Final = 4
"""Of one host at a time."""
EXPECTED_MAX: Final = 3
"""Jobs for which one host fetches ahead: the data of later ones would only fill its disk."""

Stage = Callable[[StagingOrder], Awaitable[StagingReport]]


def offer_staging(stage: Stage, peers: Peers) -> None:
    """Let the leader give staging orders to this host."""
    peers.answer(STAGE, StagingOrder, lambda _host, order: stage(order))


class Stager:
    """Works while this host leads. Use it from the event loop."""

    def __init__(
        self,
        allocator: Allocator,
        cluster: Cluster,
        clock: Clock,
        newest: Callable[[str], Awaitable[ImageId | None]],
    ) -> None:
        """``newest`` returns the image of a volume's newest version, if it has one."""
        self._allocator = allocator
        self._cluster = cluster
        self._clock = clock
        self._newest = newest
        self._wake = asyncio.Event()
        self._versions: dict[VolumeUse, DataSet] = {}
        self._answers: dict[HostId, dict[DataSet, Presence]] = {}
        self._expected: dict[HostId, list[str]] = {}
        """The ids of the requests that each host is expected to start next."""
        self._expected_at_us = 0

    async def run(self, stage_here: Stage) -> None:
        """Work until cancelled. ``stage_here`` takes the orders for this host."""
        allocator, quiet_s = self._allocator, 0.0
        if not allocator.rules.data_wait_s:
            await asyncio.Event().wait()
        allocator.on_volumes = self._follow
        try:
            while True:
                self._wake.clear()
                is_news = await self._round(stage_here)
                pause_s = min(max(HELD_EVERY_S, quiet_s / 20), EVERY_S)
                if not allocator.awaiting_data and not is_news:
                    pause_s = EVERY_S
                quiet_s = 0.0 if is_news else quiet_s + pause_s
                with contextlib.suppress(builtins.TimeoutError):
                    await asyncio.wait_for(self._wake.wait(), pause_s)
        finally:
            allocator.on_volumes = lambda _volumes: None
            allocator.ledger.volumes.clear()
            self._versions, self._answers, self._expected = {}, {}, {}

    def _hosts(self) -> list[HostId]:
        """Return the hosts of the lab that can be asked; none if there is nobody to fetch from."""
        accounts = self._allocator.ledger.accounts
        lab = [key for key in accounts if not is_guest(key)]
        return [key for key in lab if accounts[key].host.is_reachable] if len(lab) > 1 else []

    def _follow(self, volumes: Iterable[VolumeUse]) -> None:
        known = self._allocator.ledger.volumes
        for each in volumes:
            if each not in known and len(known) < VOLUMES_MAX and self._hosts():
                known[each] = Whereabouts(self._clock.wall_us())
                self._wake.set()

    async def _round(self, stage_here: Stage) -> bool:
        """Ask and order all hosts once; return whether the state of anything has changed."""
        allocator, hosts = self._allocator, self._hosts()
        known = allocator.ledger.volumes
        if not (hosts or known):
            return False
        await self._expect()
        for volume in list(known):
            await self._resolve(volume)
        # No await until the orders are made: they must agree with the queue and the ledger.
        waiting = {volume for request in allocator.queue for volume in request.volumes}
        running = {key: self._of_running(key) for key in hosts}
        for volume in known.keys() - waiting.union(*running.values()):
            del known[volume]
            self._versions.pop(volume, None)
        self._follow(waiting)
        for each in known.values():
            each.hosts = {key: found for key, found in each.hosts.items() if key in hosts}
        self._answers = {key: self._answers.get(key, {}) for key in hosts}
        orders = {key: self._order(key, waiting | running[key]) for key in hosts}
        async with asyncio.TaskGroup() as tasks:
            asking = [
                tasks.create_task(self._ask(key, order, stage_here))
                for key, order in orders.items()
                if order.asked or self._answers[key]
            ]
        if allocator.awaiting_data:
            allocator.tick()  # Their waits end with time, too.
        return any(task.result() for task in asking)

    def _of_running(self, host_id: HostId) -> set[VolumeUse]:
        """Return the volumes of a host's containers that it is fetching, or has no room for."""
        ledger = self._allocator.ledger
        unsettled = {
            volume
            for volume, each in ledger.volumes.items()
            if host_id in each.hosts and each.hosts[host_id].state in ("fetching", "no_room")
        }
        if not unsettled or host_id not in ledger.accounts:
            return set()
        requests = (each.request for each in ledger.accounts[host_id].allocations.values())
        return {volume for each in requests if each for volume in each.volumes} & unsettled

    async def _resolve(self, volume: VolumeUse) -> None:
        """Find the version that is meant. It stays while it travels, or that would never end."""
        answers = self._allocator.ledger.volumes[volume].hosts.values()
        if any(each.state == "fetching" for each in answers):
            return
        if (image := await self._newest(volume.volume_id)) is not None:
            self._versions[volume] = DataSet(image, volume.directory)
        else:  # It is empty, or was deleted.
            self._versions.pop(volume, None)
            self._allocator.note_presence(volume, dict.fromkeys(self._hosts(), Presence("present")))

    async def _expect(self) -> None:
        """Read from the forecast which jobs each host starts next."""
        now_us = self._clock.wall_us()
        if abs(now_us - self._expected_at_us) < EXPECT_EVERY_US:
            return
        jobs = [
            each.id
            for each in self._allocator.queue
            if each.kind == "job" and each.submitted_at_us + EXPECT_EVERY_US <= now_us
        ]
        self._expected, self._expected_at_us = {}, now_us if jobs else 0
        for request_id, hosts in (await self._allocator.expected_hosts(jobs)).items():
            for host_id in hosts:
                if len(expected := self._expected.setdefault(host_id, [])) < EXPECTED_MAX:
                    expected.append(request_id)

    def _order(self, host_id: HostId, needed: set[VolumeUse]) -> StagingOrder:
        allocator, answers = self._allocator, self._answers[host_id]

        def to_fetch(sets: Iterable[DataSet], *states: str) -> Iterator[DataSet]:
            unique = dict.fromkeys(sets)
            return (each for each in unique if each in answers and answers[each].state in states)

        held = (key for key, hosts in allocator.awaiting_data.items() if host_id in hosts)
        # A model's volume may hold much more than its weights, so it is not fetched whole.
        jobs = (each for each in self._requests(held) if each.kind != "function")
        urgent = (one for each in jobs for one in self._sets_of(each.volumes))
        expected = [
            one
            for each in self._requests(self._expected.get(host_id, ()))
            for one in (*self._sets_of(each.volumes), DataSet(ImageId(each.image)))
            if one.image
        ]
        wanted = (
            list(islice(to_fetch(urgent, "absent", "fetching"), TRANSFERS_MAX))
            or list(to_fetch(self._sets_of(needed), "fetching"))
            or list(islice(to_fetch(expected, "absent", "fetching"), 1))
        )
        return StagingOrder(list(dict.fromkeys((*self._versions.values(), *expected))), wanted)

    def _requests(self, request_ids: Iterable[str]) -> Iterator[AllocationRequest]:
        return filter(None, map(self._allocator.queue.get, request_ids))

    def _sets_of(self, volumes: Iterable[VolumeUse]) -> Iterator[DataSet]:
        return filter(None, map(self._versions.get, volumes))

    async def _ask(self, host_id: HostId, order: StagingOrder, stage_here: Stage) -> bool:
        """Give a host its order and note its answer; return whether a state has changed."""
        items: Sequence[Presence]
        try:
            if host_id == self._cluster.host_id:
                items = (await stage_here(order)).items
            elif (peers := self._cluster.peers) is None:
                raise ConnectionError(f"host {host_id} is not connected")
            else:
                ask = peers.request(host_id, STAGE, order, StagingReport, timeout_s=TIMEOUT_S)
                items = (await ask).items
        except (ConnectionError, TimeoutError) as error:
            # A transfer may fill its link. Its last answer stands until the host counts as lost.
            log.debug("host did not answer a staging order", host=host_id, why=str(error))
            return False
        except Error as error:
            log.debug("host took no staging order", host=host_id, why=str(error))
            items = [Presence("failed", problem=error.text)] * len(order.asked)
        before = {key: each.state for key, each in self._answers[host_id].items()}
        answers = self._answers[host_id] = dict(zip(order.asked, items, strict=False))
        for volume, data in self._versions.items():
            # While a new version is checked, what was true of the last one is the best guess.
            if data in answers and answers[data].state != "checking":
                self._allocator.note_presence(volume, {host_id: answers[data]})
        self._allocator.flush()
        return before != {key: each.state for key, each in answers.items()}
