"""The store as the daemon uses it: propose a command, read the state, know who leads.

One host alone is a whole cluster: its store needs no configuration and waits for nobody. With
others, a command is durable on a majority of the voters and applied here when ``propose`` returns,
whoever leads. The work is done by the thread of ``Replica``; this is its face to the event loop.
"""

from __future__ import annotations

import asyncio
import builtins
import contextlib
import os
import random
import threading
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from concurrent.futures import Future
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Self

import msgspec

from hostd import __version__
from hostd.clock import Clock
from hostd.errors import (
    ConfigError,
    ConflictError,
    ConnectionError,
    Error,
    InternalError,
    PayloadTooLargeError,
    ResourceExhaustedError,
    StorageFullError,
    TimeoutError,
)
from hostd.log import get_logger
from hostd.model.policy import Policy
from hostd.model.users import Mounter
from hostd.pool.in_order import in_order
from hostd.shared.backoff import backoff_s
from hostd.store import domains, snapshot
from hostd.store.access.grants import Grants
from hostd.store.access.image_owners import ImageOwners
from hostd.store.access.joining import Joining
from hostd.store.access.nonces import Nonces
from hostd.store.access.unix_accounts import UnixAccounts
from hostd.store.access.uploaders import Uploaders
from hostd.store.access.user_names import UserNames
from hostd.store.access.workspace_ties import WorkspaceTies
from hostd.store.apps import Apps
from hostd.store.artifacts import Artifacts
from hostd.store.callbacks import Callbacks
from hostd.store.calls import Calls
from hostd.store.certificates import Certificates
from hostd.store.change import Change
from hostd.store.cloud.cloud_records import CloudRecords
from hostd.store.cloud.former_workers import FormerWorkers
from hostd.store.cloud.guests import Guests
from hostd.store.dicts import Dicts
from hostd.store.disk import Disk
from hostd.store.engine.applying import VOID, Outcome
from hostd.store.engine.switch import BeginSwitch, FinishSwitch
from hostd.store.files.attempt_files import AttemptFiles
from hostd.store.files.attempt_results import AttemptResults
from hostd.store.files.awaited_writers import AwaitedWriters
from hostd.store.files.backups import Backups
from hostd.store.files.ballast import BALLAST_BYTES
from hostd.store.files.conflicts import Conflicts
from hostd.store.files.deleted_volumes import DeletedVolumes
from hostd.store.files.earlier_attempts import EarlierAttempts
from hostd.store.files.external_store import ExternalStoreState
from hostd.store.files.fences import Fences
from hostd.store.files.gang_files import GangFiles
from hostd.store.files.history_limit import Histories
from hostd.store.files.holders import Holders
from hostd.store.files.left_homes import LeftHomes
from hostd.store.files.live_volumes import LiveVolumes
from hostd.store.files.owned_content import OwnedContent
from hostd.store.files.read_leases import ReadLeases
from hostd.store.files.retired_versions import RetiredVersions
from hostd.store.files.saves import Saves
from hostd.store.files.served_weights import ServedWeights
from hostd.store.files.storage_layout import StorageLayout
from hostd.store.files.storage_quotas import StorageQuotas
from hostd.store.files.volume_locks import VolumeLocks
from hostd.store.files.volume_writers import VolumeWriters
from hostd.store.files.workspaces import WorkspaceRows
from hostd.store.gpu_names import GPUNames
from hostd.store.hosts import Hosts
from hostd.store.images import Images
from hostd.store.lab.accounting import Accounting
from hostd.store.lab.settings import SettingRecords
from hostd.store.lab.shares import Shares
from hostd.store.lab.usage import UsageRecords
from hostd.store.leadership_transfer import LeadershipTransfer
from hostd.store.memory_snapshots import MemorySnapshots
from hostd.store.mentions import Mentions
from hostd.store.notifications import Notifications
from hostd.store.objects import Objects
from hostd.store.once import Answers, Once
from hostd.store.pipelines.reported_problems import ReportedProblems
from hostd.store.pipelines.schedule_runs import ScheduleRuns
from hostd.store.proxy_tokens import ProxyTokens
from hostd.store.queues import Queues
from hostd.store.raft import Membership, RefusedError
from hostd.store.reading import Reader
from hostd.store.replica import ClusterView, MemberState, Proposal, Replica
from hostd.store.rollback.records import RollbackRecords
from hostd.store.sandboxes import SandboxRecords
from hostd.store.schedules import Schedules
from hostd.store.secrets import Secrets
from hostd.store.stalls import BEAT_S, WAIT_S, StallWatch
from hostd.store.traces import Traces
from hostd.store.transport import Transport
from hostd.store.users import Users
from hostd.store.volumes import Volumes
from hostd.store.work.attempt_orders import AttemptOrders
from hostd.store.work.attempts import AttemptRecords
from hostd.store.work.call_purges import CallPurges
from hostd.store.work.job_actions import JobActions
from hostd.store.work.job_expiry import JobExpiry
from hostd.store.work.job_import_times import JobImportTimes
from hostd.store.work.job_logs import JobLogs
from hostd.store.work.job_outputs import JobOutputs
from hostd.store.work.job_pages import JobPages
from hostd.store.work.job_records import JobRecords
from hostd.store.work.job_search import JobSearch
from hostd.store.work.job_volumes import JobVolumes
from hostd.store.work.job_workspaces import JobWorkspaces
from hostd.store.work.rank_findings import RankFindings

log = get_logger(__name__)


QUEUE_MAX = 10_000
"""Proposals that wait or are being written: some seconds of work for a slow disk."""
COMMAND_BYTES_MAX = 4 * 2**20
"""One command: about 25,000 uploads. Larger ones must be split by the proposer."""
WITHDRAW_S = 1.0
"""How long a late proposal asks whether it may still happen."""
SNAPSHOT_RETRY_S = 2.0
SNAPSHOT_RETRY_S_MAX = 120.0
"""The pause grows to this for a member that refuses its snapshots, as on a full disk."""
"""Before a copy of the state is made again for a member that did not take it."""
ALIGN_PAUSE_S = 0.5
"""The least time between two copies of the state for one member."""
HAND_OVER_S = 1.0
"""A leader that is closed waits so long for its successor."""
TRANSFER_S = 20.0
"""A transfer of the leadership gives up after this time, before hostctl's own timeout."""
TRANSFER_STEP_S = 0.05
SWITCH_LOOK_S = 0.1
MOVE_HINT = "a cluster moves to the other engine by backup and restore (docs/reference/etcd.md)"


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreStatistics:
    """What the store did since it was opened."""

    applied: int
    commands: int
    batches: int
    batch_max: int
    rejected: int
    queued: int
    commit_us: int
    """Time spent in commits, all together."""


class Store:
    """The state of this cluster. Open one per data directory; use it from one event loop."""

    engine = "embedded"
    """As ``store.engine`` names it."""

    def __init__(  # noqa: PLR0915 - a line for each domain
        self, disk: Disk, reader: Reader, *, clock: Clock, transport: Transport | None = None
    ) -> None:
        self._disk = disk
        self._reader = reader
        self.images = Images(reader)
        self.apps = Apps(reader)
        self.calls = Calls(reader)
        self.attempts = AttemptRecords(reader)
        self.jobs = JobRecords(reader)
        self.job_search = JobSearch(reader)
        self.job_pages = JobPages(reader)
        self.notifications = Notifications(reader)
        self.usage = UsageRecords(reader)
        self.settings = SettingRecords(reader)
        self.shares = Shares(reader)
        self.cloud = CloudRecords(reader)
        self.gpu_names = GPUNames(reader)
        self.accounting = Accounting(reader)
        self.callbacks = Callbacks(reader)
        self.artifacts = Artifacts(reader)
        self.schedules = Schedules(reader)
        self.schedule_runs = ScheduleRuns(reader)
        self.reported_problems = ReportedProblems(reader)
        self.objects = Objects(reader)
        self.dicts = Dicts(reader)
        self.queues = Queues(reader)
        self.secrets = Secrets(reader)
        self.sandboxes = SandboxRecords(reader)
        self.orders = AttemptOrders(reader)
        self.workspaces = WorkspaceRows(reader)
        self.traces = Traces(reader)
        self.mentions = Mentions(reader)
        self.holders = Holders(reader)
        self.backups = Backups(reader)
        self.rollback = RollbackRecords(reader)
        self.volumes = Volumes(reader)
        self.deleted_volumes = DeletedVolumes(reader)
        self.hosts = Hosts(reader)
        self.guests = Guests(reader)
        self.former_workers = FormerWorkers(reader)
        self.users = Users(reader)
        self.unix_accounts = UnixAccounts(reader)
        self.image_owners = ImageOwners(reader)
        self.uploaders = Uploaders(reader)
        self.user_names = UserNames(reader)
        self.workspace_ties = WorkspaceTies(reader)
        self.joining = Joining(reader)
        self.nonces = Nonces(reader)
        self.job_actions = JobActions(reader)
        self.job_logs = JobLogs(reader)
        self.job_volumes = JobVolumes(reader)
        self.call_purges = CallPurges(reader)
        self.job_expiry = JobExpiry(reader)
        self.read_leases = ReadLeases(reader)
        self.retired_versions = RetiredVersions(reader)
        self.served_weights = ServedWeights(reader)
        self.job_import_times = JobImportTimes(reader)
        self.histories = Histories(reader)
        self.conflicts = Conflicts(reader)
        self.live_volumes = LiveVolumes(reader)
        self.storage_layout = StorageLayout(reader)
        self.external_store = ExternalStoreState(reader)
        self.owned_content = OwnedContent(reader)
        self.storage_quotas = StorageQuotas(reader)
        self.left_homes = LeftHomes(reader)
        self.saves = Saves(reader)
        self.awaited_writers = AwaitedWriters(reader)
        self.attempt_files = AttemptFiles(reader)
        self.gang_files = GangFiles(reader)
        self.rank_findings = RankFindings(reader)
        self.earlier_attempts = EarlierAttempts(reader)
        self.attempt_results = AttemptResults(reader)
        self.fences = Fences(reader)
        self.volume_locks = VolumeLocks(reader)
        self.volume_writers = VolumeWriters(reader)
        self.job_outputs = JobOutputs(reader)
        self.job_workspaces = JobWorkspaces(reader)
        self.certificates = Certificates(reader)
        self.proxy_tokens = ProxyTokens(reader)
        self.memory_snapshots = MemorySnapshots(reader)
        self.answers = Answers(reader)
        self._loop = asyncio.get_running_loop()
        self._transport: Transport | None = None
        self._failed_snapshots: dict[str, tuple[int, float]] = {}
        """This holds each member's number of failures in a row, and the time of its next try."""
        self._sending: set[str] = set()
        """The members for which a copy of the state is being made or sent."""
        self._failure: Error | None = None
        self._ordered_switch: asyncio.Future[BeginSwitch] = self._loop.create_future()
        disk.switch_begun = partial(self._call_soon, self._note_switch)
        self._deletions_changed = asyncio.Event()
        disk.deletions_changed = partial(self._call_soon, self._deletions_changed.set)
        self._inherited_switch = disk.switch
        """The switch that the state was opened with, for which this daemon has restarted."""
        self._abstains = False
        self._outstanding = 0
        self._rejected = 0
        self._commands = self._batches = self._batch_max = self._commit_us = 0
        self._view = ClusterView(
            member=disk.identity, leader="", term=0, membership=Membership(), membership_index=0
        )
        self._view_changed = asyncio.Event()
        # Elections must not fall together on hosts that start together.
        chance = random.Random(os.urandom(16))
        self._clock = clock
        self._replica = self._make_replica(clock, chance.randrange)
        self._stalls = StallWatch(self._replica, self._send)
        self.changing_members = asyncio.Lock()
        """Whoever needs several changes of the members in a row holds this."""
        self.probe_waited_s = 0.0
        """How long the present probe of the state's disk has been waiting."""
        self.unwell_s: Mapping[str, float] = {}
        """For how long these members have had a disk that stalls or fails."""
        if transport is not None:
            self.connect(transport)
        self._replica.start()

    def _make_replica(self, clock: Clock, draw: Callable[[int], int]) -> Replica:
        return Replica(self._disk, self, clock=clock, draw=draw)

    @classmethod
    def _check_engine(cls, disk: Disk) -> None:
        if disk.etcd_log:
            raise ConfigError(
                "store.engine is embedded, but this host's cluster has its log in etcd",
                hint=f'set store.engine = "etcd"; {MOVE_HINT}',
            )

    @classmethod
    async def open(
        cls,
        path: Path,
        *,
        clock: Clock,
        transport: Transport | None = None,
        joins: bool = False,
        ballast_bytes: int = BALLAST_BYTES,
    ) -> Self:
        """Open or create the state database.

        Args:
            path: the file; others beside it begin with its name.
            clock: for ticks and statistics.
            transport: leads to the other members; without it the cluster cannot grow.
            joins: a new file is no cluster of its own, but waits until a leader adds it.
            ballast_bytes: space kept to be given up on a full disk.

        Raises:
            VersionMismatchError: a newer hostd wrote it.
            StorageFullError: there is no space to open it.
            InternalError: it is damaged.
            ConfigError: its cluster has the other engine.
        """
        disk = Disk(path, ballast_bytes=ballast_bytes, joins=joins)
        await asyncio.to_thread(disk.open)
        try:
            cls._check_engine(disk)
            reader = await Reader.open(path)
        except BaseException:
            disk.close()
            raise
        store = cls(disk, reader, clock=clock, transport=transport)
        try:
            await in_order(store._replica.started)
        except BaseException:
            await store.close()
            raise
        return store

    @property
    def identity(self) -> str:
        """Our member id: random, made with the file."""
        return self._disk.identity

    @property
    def epoch(self) -> int:
        """How often this state was recovered or restored."""
        return self._disk.epoch

    @property
    def policy(self) -> Policy:
        """The cluster's policy as of the last command that was applied here; without I/O."""
        return self._disk.policy

    @property
    def grants(self) -> Grants:
        """With whom things are shared, as of the last command applied here; without I/O."""
        return self._disk.grants.current

    def newest_version(self, volume_id: str) -> int:
        """Return a volume's newest version as of the last command applied here, without I/O."""
        return self._disk.newest_versions.of(volume_id)

    async def wait_deferred_deletions(self) -> None:
        """Wait until the state has deletions that ``ContinueDeletions`` carries on."""
        while not self._disk.has_deferred_deletions:
            await self._deletions_changed.wait()
            self._deletions_changed.clear()

    async def mounter(self, owner: str) -> Mounter:
        """Return what a host must know of the owner of work that mounts its directories."""
        return await self.unix_accounts.mounter(owner, has_owners_rules=self.policy.ownership)

    @property
    def failure(self) -> Error | None:
        """Why the store stopped for good, or None. The daemon must restart to use it again."""
        return self._failure

    @property
    def etcd_log(self) -> str:
        """What the keys of this cluster's log in etcd begin with; empty when it has none."""
        return self._disk.etcd_log

    @property
    def problem(self) -> Error | None:
        """Why this host cannot use its engine at the moment, if that is known."""
        return None

    @property
    def waits_for_disk(self) -> bool:
        """Whether the disk of this member or of a voter holds up commands at the moment."""
        is_stalled = self._replica.stalled_s() >= BEAT_S and not self._replica.is_full
        return is_stalled or self._replica.is_voter_stalled()

    def statistics(self) -> StoreStatistics:
        """Counters since the store was opened."""
        return StoreStatistics(
            applied=self._disk.applied,
            commands=self._commands,
            batches=self._batches,
            batch_max=self._batch_max,
            rejected=self._rejected,
            queued=self._outstanding,
            commit_us=self._commit_us,
        )

    def only_vote(self) -> None:
        """Leave the lead to other voters until ``stand``."""
        self._replica.call(lambda: self._replica.set_standing(stands=False))

    def stand(self) -> None:
        """Take the lead, too, when there is none."""
        self._replica.call(lambda: self._replica.set_standing(stands=True))

    def set_abstaining(self, *, abstains: bool) -> None:
        """While it abstains, this member knows no leader, and so commits and confirms nothing."""
        self._abstains = abstains
        self._replica.call(lambda: self._replica.core.set_abstaining(abstains=abstains))
        self._show(self._view)

    def note_unwell(self, unwell_s: Mapping[str, float]) -> None:
        """Let elections and transfers of the leadership prefer other members than these."""
        self.unwell_s = unwell_s
        self._replica.core.is_unwell = self.identity in unwell_s

    def note_disk_delay(self, delay_s: float, *, at_most_s: float) -> None:
        """Note how long a probe of the state's disk has waited, and how slow that disk can be."""
        self.probe_waited_s = delay_s
        self._replica.note_delay(delay_s)
        self._replica.core.own_delay_s = min(self._replica.core.own_delay_s, at_most_s)

    async def close(self) -> None:
        """Hand the leadership over, write what is queued, close the file. Idempotent."""
        await self._hand_over()
        await self._close_files()

    async def _hand_over(self) -> None:
        if self._view.is_leader and len(self._view.membership.voters) > 1:
            with contextlib.suppress(Error):
                await self.transfer_leadership(timeout_s=HAND_OVER_S)

    async def _close_files(self) -> None:
        self._stalls.close()
        await asyncio.to_thread(self._replica.close)
        await self._reader.close()
        await asyncio.to_thread(self._disk.close)

    # --- proposing ------------------------------------------------------------------------------

    async def propose(self, command: Change, *, timeout_s: float | None = None) -> object:
        """Make a command durable and apply it; what its domain answered.

        Without ``timeout_s`` it waits for stalled disks, within the limits of ``stalls.py``.

        Raises:
            Error: the state machine rejected it (NotFoundError, …); nothing changed.
            StorageFullError: no space; nothing changed, and it may be tried again.
            ResourceExhaustedError: too many proposals wait; nothing changed.
            TimeoutError: the field ``certain`` tells whether it surely did not happen.
            InternalError: the store stopped; see ``failure``.
        """
        while True:
            if self._disk.switch is not None:
                await self._pass_switch(command, timeout_s)
            if (value := await self._propose(command, timeout_s)) is not VOID:
                return value

    async def _propose(self, command: Change, timeout_s: float | None) -> object:
        proposal = self._enqueue(command)
        began_s = self._loop.time()
        try:
            return await self._wait(proposal.future, timeout_s)
        except BaseException as error:
            is_late = isinstance(error, builtins.TimeoutError) and not isinstance(error, Error)
            waited_s = timeout_s or round(self._loop.time() - began_s)
            withdrawn = self._withdraw(proposal)
            if not withdrawn and (is_late or isinstance(error, asyncio.CancelledError)):
                given_up = self._replica.call(lambda: self._replica.give_up(proposal))
                withdrawn = is_late and await self._is_given_up(given_up)
            if is_late:
                raise self._late(command, waited_s, withdrawn=withdrawn) from None
            raise

    async def _wait[T](self, answer: Awaitable[T], timeout_s: float | None) -> T:
        if timeout_s is not None:
            async with asyncio.timeout(timeout_s):
                return await answer
        async with asyncio.timeout(WAIT_S) as deadline:
            with self._stalls.extending(deadline):
                return await answer

    async def propose_once(self, command: Change, request_id: str, answer: object = None) -> object:
        """``propose``, and keep the answer to a request that may be repeated (``once.py``).

        Without an id, nothing is kept.

        Raises:
            AlreadyExistsError: the request has taken effect before; ``answers`` has its answer.
        """
        if request_id:
            data = msgspec.Raw(domains.encode(command))
            command = Once(at_us=command.at_us, request_id=request_id, command=data, answer=answer)
        return await self.propose(command)

    def _enqueue(self, command: Change) -> Proposal:
        if self._failure is not None:
            raise InternalError(f"the store has stopped: {self._failure}")
        if self._replica.is_full:
            raise StorageFullError("the state cannot grow", hint="free space in data_dir")
        if self._outstanding >= QUEUE_MAX:
            raise ResourceExhaustedError(
                f"{self._outstanding} commands wait for the disk, at most {QUEUE_MAX} may"
            )
        data = domains.encode(command)
        if len(data) > COMMAND_BYTES_MAX:
            name = type(command).__name__
            raise PayloadTooLargeError(f"{name} is {len(data)} bytes, limit {COMMAND_BYTES_MAX}")
        proposal = Proposal(command, data, self._loop.create_future())
        if not self._replica.enqueue(proposal):
            raise ConnectionError("the store is closed")
        self._outstanding += 1
        return proposal

    def _withdraw(self, proposal: Proposal) -> bool:
        """Take a proposal back if the thread has not begun it."""
        is_back = self._replica.withdraw(proposal)
        self._outstanding -= is_back
        return is_back

    async def _is_given_up(self, answer: Future[bool]) -> bool:
        with contextlib.suppress(Error, builtins.TimeoutError):
            async with asyncio.timeout(WITHDRAW_S):
                return await in_order(answer)
        return False  # The disk is slow or gone: nobody knows.

    def _late(self, command: Change, timeout_s: float, *, withdrawn: bool) -> TimeoutError:
        name = type(command).__name__
        if withdrawn:
            text = f"{name} waited {timeout_s} s for a leader or the disk, and was withdrawn"
            return TimeoutError(text, certain=True)
        return TimeoutError(
            f"{name} was not confirmed within {timeout_s} s; it may still happen", certain=False
        )

    # --- the switch to another release ------------------------------------------------------------

    @property
    def is_switching(self) -> bool:
        """Whether the state takes no command until this daemon has restarted as another release."""
        return self._orders_restart(self._disk.switch)

    def _orders_restart(self, switch: BeginSwitch | None) -> bool:
        is_new = switch != self._inherited_switch
        return switch is not None and is_new and switch.version != __version__

    def _note_switch(self, switch: BeginSwitch) -> None:
        if self._orders_restart(switch) and not self._ordered_switch.done():
            self._ordered_switch.set_result(switch)

    async def wait_switch(self) -> BeginSwitch:
        """Wait until the lab's log orders this daemon to restart as another release."""
        return await asyncio.shield(self._ordered_switch)

    async def _pass_switch(self, command: Change, timeout_s: float | None) -> None:
        """Wait until the state takes commands again.

        A daemon that has restarted finishes the switch, whichever release it is. So a lab whose
        hosts came back as the old release goes on with that one.
        """
        wait_s = timeout_s or WAIT_S
        deadline_s = self._loop.time() + wait_s
        while self.is_switching:
            if self._loop.time() > deadline_s:
                name = type(command).__name__
                text = f"{name} waited {wait_s:g} s while the lab switches to another release"
                raise TimeoutError(text, certain=True)
            await asyncio.sleep(SWITCH_LOOK_S)
        if (switch := self._disk.switch) is not None:
            finish = FinishSwitch(at_us=self._clock.wall_us(), begun_at_us=switch.at_us)
            await self._propose(finish, timeout_s)

    # --- the cluster ------------------------------------------------------------------------------

    @property
    def cluster(self) -> ClusterView:
        """Who leads and who belongs to the cluster, as far as this member knows."""
        return self._view

    def voters_needed(self, voters: int) -> int:
        """How many of so many voters must be there for the cluster to go on."""
        return voters // 2 + 1

    def connect(self, transport: Transport) -> None:
        """Speak with other members from now on. For a host that was alone until now."""
        self._transport = transport
        transport.attach(self)

    async def member_states(self) -> list[MemberState]:
        """How the members keep up. Leader only.

        Raises:
            ConflictError: this host does not lead.
        """
        return await self._ask(self._replica.call(self._replica.member_states))

    async def watch(self) -> AsyncIterator[ClusterView]:
        """The present view, then each new one; those that came too fast are left out."""
        seen = None
        while True:
            changed = self._view_changed
            if self._view is not seen:
                seen = self._view
                yield seen
            else:
                await changed.wait()

    async def barrier(self, *, timeout_s: float | None = None) -> None:
        """Wait until everything that was acknowledged anywhere can be read here.

        Raises:
            TimeoutError: no majority of the voters answers.
        """
        done: Future[None] = Future()
        self._replica.call(lambda: self._replica.barrier(done))
        try:
            await self._wait(in_order(done), timeout_s)
        except builtins.TimeoutError:
            raise self._late_read("no majority of the voters answered", timeout_s) from None

    def _late_read(self, what: str, timeout_s: float | None) -> TimeoutError:
        if (stalled_s := self._replica.stalled_s()) >= WITHDRAW_S:
            return TimeoutError(
                f"the disk of {self._disk.path} has not answered for {stalled_s:.0f} s",
                hint="hostctl status names the disks that stall",
            )
        return TimeoutError(f"{what} within {timeout_s or WAIT_S:g} s")

    async def change_members(
        self, previous_index: int, new: Membership, *, timeout_s: float = 10
    ) -> None:
        """Use another membership; returns when it is committed. Leader only.

        Args:
            previous_index: ``membership_index`` of the view that the decision rests on.
            new: differs from it by one voter at most; new voters should be learners first.
            timeout_s: for a majority of the new voters to agree.

        Raises:
            ConflictError: this host does not lead, another change came first, or it is not allowed.
            TimeoutError: it is in force and not committed yet; look at ``cluster`` again.
        """
        done: Future[None] = Future()
        replica = self._replica
        await self._ask(replica.call(lambda: replica.change_members(previous_index, new, done)))
        try:
            async with asyncio.timeout(timeout_s):
                await in_order(done)
        except builtins.TimeoutError:
            text = f"no majority agreed to the members within {timeout_s} s"
            raise TimeoutError(text, certain=False) from None

    async def transfer_leadership(self, member: str = "", *, timeout_s: float = TRANSFER_S) -> None:
        """Make this voter the leader, or any other one, and return when it has been elected.

        Raises:
            ConflictError: this host does not lead, there is no such voter, or a third one won.
            TimeoutError: no successor was elected in time. The message says why.
        """
        transfer = LeadershipTransfer(self._replica, self._clock, member, self.unwell_s)
        try:
            async with asyncio.timeout(timeout_s):
                await self._ask(self._replica.call(transfer.begin))
                while self._view.is_leader or not self._view.leader:
                    try:
                        async with asyncio.timeout(TRANSFER_STEP_S):
                            await self._view_changed.wait()
                    except builtins.TimeoutError:
                        await self._ask(self._replica.call(transfer.advance))
        except builtins.TimeoutError:
            raise transfer.timeout_error(timeout_s) from None
        if member and self._view.leader != member:
            raise ConflictError(
                f"the voters elected member {self._view.leader} instead of {member}",
                hint="run the command again",
            )

    async def _ask[T](self, answer: Future[T]) -> T:
        try:
            return await in_order(answer)
        except RefusedError as error:
            raise ConflictError(str(error)) from error

    # --- Receiver: called by the transport --------------------------------------------------------

    def receive(self, sender: str, frame: bytes) -> None:
        """Take a frame of another member."""
        self._replica.receive(sender, frame)
        if self._failure is None and self._replica.stalled_s() < BEAT_S:
            return
        # The thread reads nothing, and this host must neither act as a deposed leader nor ask one.
        term = self._replica.term_led_by_sender(frame)
        if term > self._view.term:
            self._show(replace(self._view, leader=sender, term=term))

    def note_connected(self, members: frozenset[str]) -> None:
        """Note whose frames can arrive."""
        self._replica.core.connected = members

    async def receive_snapshot(self, sender: str, chunks: AsyncIterator[bytes]) -> None:
        """Take a copy of the leader's state.

        Raises:
            Error: it is damaged, or there is no space.
        """
        path = self._disk.path.with_name(f"{self._disk.path.name}.from-{sender}")
        try:
            with path.open("wb") as file:
                async for chunk in chunks:
                    await asyncio.to_thread(file.write, chunk)
            await in_order(self._replica.call(lambda: self._replica.install(path)))
        except OSError as error:
            raise StorageFullError(f"no space for a copy of the state: {error}") from error
        finally:
            await asyncio.to_thread(path.unlink, missing_ok=True)  # Gigabytes take a while.

    # --- Listener: called in the replica's thread -------------------------------------------------

    def answered(self, answers: Sequence[tuple[Proposal, Outcome]], took_us: int) -> None:
        """Wake the callers."""
        self._call_soon(self._answer, answers, took_us)

    def send(self, frames: Sequence[tuple[str, bytes]]) -> None:
        """Pass frames to the transport."""
        self._call_soon(self._send, frames)

    def changed(self, view: ClusterView) -> None:
        """Wake those who watch."""
        self._call_soon(self._show, view)

    def snapshot_wanted(self, member: str) -> None:
        """Send a copy of the state, if the member can take one."""
        self._call_soon(self._begin_snapshot, member)

    def alignment_wanted(self, member: str) -> None:
        """Send a copy of the state, unless one is on its way or has just been."""
        self._call_soon(self._try_snapshot, member)

    def failed(self, error: Error) -> None:
        """Refuse everything from now on."""
        self._failure = error

    def _call_soon(self, function: Callable[..., object], *arguments: object) -> None:
        with contextlib.suppress(RuntimeError):  # The loop is closed: nobody waits any more.
            self._loop.call_soon_threadsafe(function, *arguments)

    def _answer(self, answers: Sequence[tuple[Proposal, Outcome]], took_us: int) -> None:
        self._batches += 1
        self._commands += len(answers)
        self._batch_max = max(self._batch_max, len(answers))
        self._commit_us += took_us
        self._outstanding -= len(answers)
        for proposal, outcome in answers:
            self._rejected += outcome.error is not None
            if proposal.future.done():
                continue
            if outcome.error is None:
                proposal.future.set_result(outcome.value)
            else:
                proposal.future.set_exception(outcome.error)

    def _send(self, frames: Sequence[tuple[str, bytes]]) -> None:
        if self._transport is not None:
            for member, frame in frames:
                self._transport.send(member, frame)

    def _show(self, view: ClusterView) -> None:
        if view.term < self._view.term:  # ``receive`` has seen a later leader than the thread.
            view = replace(view, leader=self._view.leader, term=self._view.term)
        if self._abstains:  # The thread may be waiting for its disk, and know nothing of it yet.
            view = replace(view, leader="")
        if view.leader != self._view.leader and len(view.membership.everyone) > 1:
            log.info("leader changed", leader=view.leader or None, term=view.term)
        self._view = view
        self._view_changed.set()
        self._view_changed = asyncio.Event()

    def _begin_snapshot(self, member: str) -> None:
        if not self._try_snapshot(member):
            self._loop.call_later(SNAPSHOT_RETRY_S, self._end_snapshot, member, 0)

    def _try_snapshot(self, member: str) -> bool:
        """Begin to send a copy of the state if one may be sent now, and return whether it may."""
        if self._transport is None or not self._transport.reaches(member):
            self._failed_snapshots.pop(member, None)  # It may come back with a mended disk.
            return False
        failures, not_before_s = self._failed_snapshots.get(member, (0, 0.0))
        if member in self._sending or time.monotonic() < not_before_s:
            return False
        self._sending.add(member)
        # Copying and sending may take minutes.
        send = partial(self._send_snapshot, member, failures)
        threading.Thread(target=send, name="store-snapshot", daemon=True).start()
        return True

    def _end_snapshot(self, member: str, index: int) -> None:
        self._replica.call(lambda: self._replica.core.snapshot_ended(member, index))

    def _send_snapshot(self, member: str, failures: int) -> None:
        path = self._disk.path.with_name(f"{self._disk.path.name}.for-{member}")
        index = 0
        try:
            assert self._transport is not None, "nobody can be behind without a transport"
            copy = snapshot.copy_state(self._disk.path, path)
            sending = self._transport.send_snapshot(member, path)
            asyncio.run_coroutine_threadsafe(sending, self._loop).result()
            index = copy.index
        except (Error, OSError, RuntimeError) as error:  # The leader will ask again.
            log.warning("copy of the state was not sent", member=member, error=str(error))
        finally:
            path.unlink(missing_ok=True)
            if index:
                # Frames that the member has sent before it got this copy still ask for one.
                self._failed_snapshots[member] = 0, time.monotonic() + ALIGN_PAUSE_S
            else:
                pause_s = backoff_s(failures + 1, SNAPSHOT_RETRY_S, SNAPSHOT_RETRY_S_MAX)
                self._failed_snapshots[member] = failures + 1, time.monotonic() + pause_s
            self._sending.discard(member)
            self._end_snapshot(member, index)
