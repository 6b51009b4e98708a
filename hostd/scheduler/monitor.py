"""Keeps the ledger's hosts up to date, from their rows, connections and reports."""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING

from hostd.clock import Clock
from hostd.errors import Error, NoCapacityError
from hostd.ids import HostId, is_guest
from hostd.log import get_logger
from hostd.model.allocations import ExitedAttempt
from hostd.model.disk import headroom_of
from hostd.model.gangs import HOST_NETWORK, RDMA
from hostd.model.hosts import MEMORY_SHARE, shareable_beside
from hostd.model.policy import RESUME
from hostd.peer.reports import EVERY_S, REPORT, Ask, HostReport
from hostd.scheduler.ledger import HandUse, Host
from hostd.scheduler.loop import Allocator
from hostd.scheduler.resources import NOTHING, Resources

if TYPE_CHECKING:
    from hostd.peer import Channel, Cluster, Peers

log = get_logger(__name__)

CHANGED = "host.changed"
"""A host asks the leader to take its report before the next round."""
MIB = 2**20
MEMORY_STEPS = 64
"""Other programs' memory counts in so many steps, since the ledger is recounted at each change."""
FULL_SHARE = 8
"""A disk is full when less than one part in so many of its headroom is left."""
STARTS_PER_CORE = 8
"""Enough to keep every core busy. The launcher bounds the heavy part; imports come on top."""
FIRST_REPORT_TIMEOUT_S = 1.0
"""For hosts to say what they run before a new leader begins; a late one takes work later."""
NEW_HOST_TIMEOUT_S = 15.0
"""How long a lasting decision waits for the first report of a host that has just connected."""
LEADERS_WORD_ROUNDS = 2
"""A follower relies on the leader's word on who is well for so many rounds."""
TURN_ROUNDS = 5
"""A follower asks one well host in so many rounds, to keep its size up to date."""
ASKED_WITHOUT_WORD = 4
"""Without that word, as during an election, it asks so many well hosts in each round."""
FOLLOWERS_PAUSE_S = 0.5
"""Hosts that connect one after the other share a follower's next round."""
_CLOSED = {"cordoned": "cordoned", "draining": "being drained", "leaving": "leaving the cluster"}


class HostMonitor:
    """Asks the hosts how they are.

    The leader asks all of them in every round. A follower must know who is unwell, and the hosts'
    sizes in case it comes to lead, so it asks only a few (``_hosts_to_ask``).
    """

    def __init__(
        self,
        allocator: Allocator,
        cluster: Cluster,
        clock: Clock,
        *,
        report_here: Callable[[int], HostReport],
        is_paused: Callable[[], bool] = lambda: False,
    ) -> None:
        self._is_paused = is_paused
        self._allocator = allocator
        self._cluster = cluster
        self._clock = clock
        self._report_here = report_here
        self._reports: dict[HostId, HostReport] = {}
        self._counted: set[HostId] = set()
        """Hosts whose allocations are in the ledger. Others take no work."""
        self._stopping: set[HostId] = set()
        self._asked_at_us: dict[HostId, int] = {}
        self._leader: HostId | None = None
        self._named_by_leader: Sequence[str] = ()
        """The leader has said that these hosts have conditions."""
        self._rounds = self._round_of_leaders_word = 0
        self._wake = asyncio.Event()
        self.check_guest: Callable[[HostId, HostReport], Awaitable[HostReport]] | None = None
        """Cuts a guest's report down to what was placed there."""
        self.on_exited: Callable[[HostId, Sequence[ExitedAttempt]], None] = lambda *_: None
        """This is given the exits in each report that the leader takes."""
        self.refresh_here()

    @property
    def reports(self) -> dict[HostId, HostReport]:
        """What this host and the connected ones told last."""
        present = {self._cluster.host_id, *self._connected()}
        return {key: report for key, report in self._reports.items() if key in present}

    def volume_wait_of(self, container_id: str) -> str:
        """Return what a container's host has said about its wait for another writer's commit."""
        allocation = self._allocator.ledger.allocations.get(container_id)
        report = None if allocation is None else self._reports.get(allocation.host_id)
        return "" if report is None else report.volume_waits.get(container_id, "")

    def offer(self, peers: Peers) -> None:
        """Follow the connections to other hosts."""
        peers.watch(self._connection_changed)
        peers.serve(CHANGED, self._hear_change)

    def notify_leader(self) -> None:
        """Have the leader take this host's report. If that is lost, the next round does it."""
        cluster = self._cluster
        if cluster.leads:
            self.refresh_here()
        elif cluster.peers is not None and not cluster.is_guest and (leader := cluster.leader()):
            with contextlib.suppress(Error):
                cluster.peers.open(leader, CHANGED).end()

    async def _hear_change(self, channel: Channel) -> None:
        if self._cluster.leads:
            await self.refresh(channel.host_id)

    async def run(self) -> None:
        """Ask every other second, and when a host connects, until cancelled."""
        while True:
            self._wake.clear()
            await self._ask_all(EVERY_S)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(EVERY_S):
                    if not self._cluster.leads and len(self._connected()) > ASKED_WITHOUT_WORD:
                        await asyncio.sleep(FOLLOWERS_PAUSE_S)
                    await self._wake.wait()

    def hear_leader(self, leader: HostId, hosts_with_conditions: Sequence[str]) -> None:
        """Note whom the leader has named while it asked for this host's report."""
        if set(hosts_with_conditions).difference(self._named_by_leader):
            self._wake.set()
        self._leader, self._named_by_leader = leader, hosts_with_conditions
        self._round_of_leaders_word = self._rounds

    async def rebuild(self) -> None:
        """Fill the ledger with what the hosts run: this host has begun to lead."""
        self._counted.clear()
        self.update()
        await self._ask_all(FIRST_REPORT_TIMEOUT_S)

    def refresh_here(self) -> None:
        """Take this host's own report."""
        report = self._report_here(self._wanted_disk_bytes())
        self._note(self._cluster.host_id, report, self._clock.monotonic_us())

    async def refresh(self, host_id: HostId) -> None:
        """Take one host's report at once."""
        if host_id == self._cluster.host_id:
            self.refresh_here()
        elif (peers := self._cluster.peers) is not None:
            await self._ask(peers, host_id, EVERY_S)

    async def hear_from_new_hosts(self) -> None:
        """Wait for the reports of the lab's connected hosts that this leader has not heard from."""
        if (peers := self._cluster.peers) is None:
            return
        async with asyncio.TaskGroup() as asking:
            for host_id in peers.connected:
                if host_id not in self._counted and not is_guest(host_id):
                    asking.create_task(self._ask(peers, host_id, NEW_HOST_TIMEOUT_S))

    async def check_with_new_hosts(self, check: Callable[[], None]) -> None:
        """Make a check of capacity. If it fails, repeat it once all new hosts have reported."""
        try:
            check()
        except NoCapacityError:
            await self.hear_from_new_hosts()
            check()

    def refused(self, host_id: HostId) -> None:
        """A host refused a container, as it stops; it gets the next one after its next report."""
        self._stopping.add(host_id)
        self._set(host_id)

    def update(self, skipped: Sequence[HostId] = ()) -> None:
        """Bring all hosts of the ledger in line with the state's list of hosts."""
        known = {self._cluster.host_id, *self._cluster.hosts, *self._connected()}
        for host_id in self._allocator.ledger.accounts.keys() - known:
            self._reports.pop(host_id, None)
            self._asked_at_us.pop(host_id, None)
            self._allocator.remove_host(host_id)
        for host_id in sorted(known.difference(skipped)):
            self._set(host_id)

    def _wanted_disk_bytes(self) -> int:
        lines = self._allocator.queue.lines
        return MIB * max((shape.constraints.disk_mib for _, shape in lines), default=0)

    def _connected(self) -> tuple[HostId, ...]:
        return self._cluster.peers.connected if self._cluster.peers is not None else ()

    def _connection_changed(self, host_id: HostId, is_up: bool) -> None:
        self._counted.discard(host_id)
        self._cluster.conditions.pop(host_id, None)
        self._set(host_id)
        if is_up:
            self._wake.set()

    async def _ask_all(self, timeout_s: float) -> None:
        self._rounds += 1
        self.refresh_here()
        if not self._has_leaders_word():
            self.update(skipped=self._connected())  # Their reports are about to update them.
        if (peers := self._cluster.peers) is not None and not is_guest(self._cluster.host_id):
            async with asyncio.TaskGroup() as asking:
                for host_id in self._hosts_to_ask(peers.connected):
                    asking.create_task(self._ask(peers, host_id, timeout_s))

    def _has_leaders_word(self) -> bool:
        is_recent = self._rounds - self._round_of_leaders_word <= LEADERS_WORD_ROUNDS
        return is_recent and not self._cluster.leads and self._leader in self._connected()

    def _hosts_to_ask(self, connected: Sequence[HostId]) -> Sequence[HostId]:
        """Choose the hosts of one round. A follower asks only a few of those that are well."""
        if self._cluster.leads:
            return connected
        named: Sequence[str] = ()
        in_turn = ASKED_WITHOUT_WORD
        if self._has_leaders_word():
            named, in_turn = self._named_by_leader, int(self._rounds % TURN_ROUNDS == 0)
        # A host that has not reported since it connected has no entry.
        well = [e for e in connected if self._cluster.conditions.get(e) == () and e not in named]
        well.sort(key=lambda host_id: self._asked_at_us.get(host_id, 0))
        skipped = set(well[in_turn:])
        return [host_id for host_id in connected if host_id not in skipped]

    async def _ask(self, peers: Peers, host_id: HostId, timeout_s: float) -> None:
        asked_us, leads = self._clock.monotonic_us(), self._cluster.leads
        self._asked_at_us[host_id] = asked_us
        named = None
        if leads and not is_guest(host_id):
            named = [key for key, conditions in self._cluster.conditions.items() if conditions]
        try:
            report = await peers.request(
                host_id,
                REPORT,
                Ask(leads, self._wanted_disk_bytes(), named),
                HostReport,
                timeout_s=timeout_s,
            )
            if is_guest(host_id):
                assert self.check_guest is not None, host_id
                report = await self.check_guest(host_id, report)
        except Error as error:
            log.debug("host did not report", host=host_id, why=str(error))
        else:
            self._note(host_id, report, asked_us if leads else None)

    def _note(self, host_id: HostId, report: HostReport, asked_us: int | None) -> None:
        """``asked_us`` is None when its allocations were not asked for."""
        self._reports[host_id] = report
        self._cluster.conditions[host_id] = report.conditions
        self._stopping.discard(host_id)
        if report.is_stopping:
            self._stopping.add(host_id)
        if asked_us is not None:
            self._counted.add(host_id)
        self._set(host_id)
        self._allocator.ledger.note_images(host_id, report.images)
        if asked_us is not None:
            self._allocator.reconcile(host_id, report.allocations or [], asked_us=asked_us)
            self.on_exited(host_id, report.exited)

    def _set(self, host_id: HostId) -> None:
        row, report = self._cluster.hosts.get(host_id), self._reports.get(host_id)
        is_here = host_id == self._cluster.host_id
        absence = self._absence(host_id)
        closed = _CLOSED.get(row.state, "") if row is not None else ""
        if closed and row is not None and row.reason:
            closed += f" ({row.reason})"
        if self._is_paused():
            closed = closed or f"paused since a restore, until an admin runs {RESUME}"
        has_unsent_files = report is not None and _is_filled_by_unsent(report)
        host = Host(
            id=host_id,
            name=row.name if row is not None else "this host" if is_here else host_id,
            former_names=row.former_names if row is not None else (),
            labels=row.labels if row is not None else {},
            rented_for=row.rental.users if row is not None and row.rental is not None else None,
            offers=report.offers if report is not None else (HOST_NETWORK, RDMA),  # It may.
            capacity=self._capacity(report) if report is not None else NOTHING,
            closed=closed or absence or self.why_avoided(host_id),
            conditions=self._cluster.conditions.get(host_id, ()),
            is_reachable=not absence,
            is_leader=is_here,
            architecture=report.architecture if report is not None else "",
            emulates=report.emulates if report is not None else (),
            disk_mib=report.disk_bytes // MIB if report is not None else 0,
            disk_free_mib=_room_bytes(report) // MIB if report is not None else 0,
            is_disk_full=has_unsent_files or (report is not None and _is_disk_full(report)),
            has_unsent_files=has_unsent_files,
            is_disk_short=report is not None and _is_disk_short(report),
            cpu_used=report.cpu_used if report is not None else 0.0,
            memory_free_mib=report.memory_free_bytes // MIB if report is not None else 0,
        )
        self._allocator.set_host(host if report is None else without_taken(host, report))

    def why_avoided(self, host_id: HostId) -> str:
        """Return why an unwell host takes no work. It does take work if no better host could."""
        own = [each for each in self._cluster.conditions.get(host_id, ()) if each.affects_host]
        if not own:
            return ""
        unwell = self._cluster.unwell_hosts()
        for row in self._cluster.hosts.values():
            is_open = row.state == "active" and not self._absence(row.id)
            if is_open and row.id not in unwell and not is_guest(row.id):
                return f"unwell ({own[0].text})"
        return ""

    def _absence(self, host_id: HostId) -> str:
        """Why a host cannot start containers, whatever its state; empty: it can."""
        if host_id == self._cluster.host_id:
            report = self._reports.get(host_id)
            return "stopping" if report is not None and report.is_stopping else ""
        if host_id not in self._connected():
            return "not connected"
        if host_id in self._stopping:
            return "stopping"
        is_known = host_id in self._counted and host_id in self._cluster.hosts
        return "" if is_known else "not heard from yet"

    def _capacity(self, report: HostReport) -> Resources:
        limits = report.limits
        return Resources(
            cpu=float(report.cpu_count - report.desktop_cpu),
            memory_mib=int(report.memory_bytes * MEMORY_SHARE / MIB) - report.desktop_memory_mib,
            gpus=tuple(report.gpus),
            containers=limits.get("containers", 0),
            sandboxes=limits.get("sandboxes", 0),
            build_steps=limits.get("build_steps", 0),
            shells=limits.get("shells", 0),
            starts=STARTS_PER_CORE * report.cpu_count,
        )


def without_taken(host: Host, report: HostReport) -> Host:
    """Return a host with the GPUs and the memory that cannot be given out at present."""
    # Nobody goes on paying for what they last did on a host that is away.
    uses = report.gpu_hand_uses if host.is_reachable else ()
    left_mib = (report.memory_bytes - report.outside_memory_bytes) // MIB
    lacking_mib = max(host.capacity.memory_mib - left_mib, 0)
    step_mib = max(host.capacity.memory_mib // MEMORY_STEPS, 1)
    return replace(
        host,
        withheld=frozenset(report.gpu_outages) - shareable_beside(uses, report.gpu_outages),
        by_hand=tuple(HandUse(e.owner, e.gpu_id, e.memory_mib, e.gpus) for e in uses),
        taken_memory_mib=min(
            math.ceil(lacking_mib / step_mib) * step_mib, host.capacity.memory_mib
        ),
    )


def _room_bytes(report: HostReport) -> int:
    return report.disk_free_bytes + report.disk_spare_bytes


def _is_disk_full(report: HostReport) -> bool:
    """Caches need no allowance here: a host drops them long before it has so little room."""
    return report.disk_free_bytes < _least_free_bytes(report)


def _is_filled_by_unsent(report: HostReport) -> bool:
    """Return whether the disk would be full if new jobs wrote as much as the ended ones have."""
    if report.unsent_bytes < MIB:
        return False
    return _room_bytes(report) - report.unsent_bytes < _least_free_bytes(report)


def _least_free_bytes(report: HostReport) -> int:
    return report.disk_reserve_bytes + max(MIB, _headroom(report) // FULL_SHARE)


def _is_disk_short(report: HostReport) -> bool:
    return report.disk_free_bytes < report.disk_reserve_bytes + _headroom(report)


def _headroom(report: HostReport) -> int:
    return headroom_of(report.disk_bytes, report.disk_reserve_bytes)
