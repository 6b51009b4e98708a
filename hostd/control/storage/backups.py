"""Full backups in a cluster: the leader orders them, one member makes each, failures are told.

The order is in the state, so it outlives a restart of either. The member is the one that has the
plan's directory; for a bucket, or while that host is away, it is the leader.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing, suppress
from dataclasses import dataclass, field
from pathlib import Path

import msgspec
from msgspec.structs import replace

from hostd.backup.keys import PassphraseKey
from hostd.backup.pause import pause_findings, set_paused
from hostd.backup.places import BUCKET, open_place
from hostd.backup.repository import Repository, Writer, for_each
from hostd.backup.restoring import named
from hostd.backup.saving import Saver
from hostd.clock import Clock, scaled
from hostd.config import Config
from hostd.control.notify.notify_targets import check_notify, targets_for
from hostd.control.storage.content_check import ContentCheck
from hostd.control.work.home_copies import SAVE_S, HomeCopies
from hostd.errors import ConflictError, Error, FileError, InvalidError, unforeseen
from hostd.fs import Fetcher, ImageStore
from hostd.ids import HostId, new_id
from hostd.log import get_logger
from hostd.model import DoctorCheck, EventInfo
from hostd.model.backups import BackupPlan, BackupRun, BackupSettings, BackupStatus, BackupSummary
from hostd.peer import Cluster
from hostd.runtime.volumes.live.requests import LiveRequests
from hostd.shared.units import spell_duration, spell_moment
from hostd.store import History, Sealer, Store
from hostd.store.alerts import RaiseAlert
from hostd.store.files.backups import BeginBackup, EndBackup, PlanBackups
from hostd.store.files.workspaces import WorkspaceRow
from hostd.store.notifications import Event

log = get_logger(__name__)

LOOK_S = scaled(1.0)
EVERY_MIN_S = scaled(60.0)
RETRY_S = 3_600.0
"""After a failure, unless the plan's interval is shorter."""
AWAY_S = scaled(300.0)
"""A run whose host is away for so long has failed."""
QUIET_US = 12 * 3_600 * 1_000_000
"""Between two notifications."""
_SET = "hostctl backup set DIRECTORY, or s3://BUCKET/PREFIX"


class _Secrets(msgspec.Struct, frozen=True):
    key: PassphraseKey
    bucket_env: dict[str, str]
    writer_token: str = ""
    """See ``Writer``."""


@dataclass(frozen=True)
class Backups:
    """Plans full backups on the leader, and makes them on the host that the plan names."""

    config: Config
    store: Store
    clock: Clock
    host_id: HostId
    cluster: Cluster
    sealer: Sealer
    history: History
    images: ImageStore
    fetcher: Fetcher
    content_check: ContentCheck
    live: LiveRequests
    homes: HomeCopies
    _planning: asyncio.Lock = field(default_factory=asyncio.Lock, init=False)
    """Held while the plan and the destination's marker may disagree about the writer."""

    def _sealer(self) -> Sealer:
        """Not the one of secrets: that opens whatever a function brings."""
        return Sealer(self.sealer.sign("backup plan"))

    def _open(self, sealed: bytes) -> _Secrets:
        return msgspec.json.decode(self._sealer().open(sealed)["secrets"], type=_Secrets)

    def _lab(self) -> str:
        return self.sealer.sign("backup lab")[:32]

    @asynccontextmanager
    async def _repository(self, plan: BackupPlan, secrets: _Secrets) -> AsyncIterator[Repository]:
        environ = secrets.bucket_env or os.environ
        place = await asyncio.to_thread(open_place, plan.destination, plan.endpoint, environ)
        try:
            with closing(Repository(plan.destination, place, self.clock)) as repository:
                yield repository
        except Error:
            raise
        except OSError as error:
            raise FileError(f"{plan.destination} cannot be used: {error}") from error

    # --- what people ask for ----------------------------------------------------------------------

    async def show(self) -> BackupStatus:
        """The plan and its outcomes, as this host's state has them."""
        return (await self.store.backups.read())[0]

    async def set_plan(self, wanted: BackupSettings, owner: str) -> None:
        """Change the plan. A new destination is tried from this host first."""
        async with self._planning:
            await self.store.barrier()
            is_resume = wanted == BackupSettings()
            if is_resume and self.store.policy.is_paused:
                await self._resume_lab(owner)
            elif not is_resume or (await self.show()).plan is not None:
                await self._set_plan(wanted, owner)

    async def _resume_lab(self, owner: str) -> None:
        """End the pause after a restore. Work does not wait for the destination of backups."""
        await set_paused(self.store, self.clock, is_paused=False, by=owner)
        if (await self.show()).plan is None:
            return
        try:
            await self._set_plan(BackupSettings(), owner)
        except Error as error:
            raise ConflictError(
                f"the lab is resumed, but its backups stay paused: {error.text}",
                hint=f"run this again when their destination works, or {_SET}",
            ) from error

    async def _set_plan(self, wanted: BackupSettings, owner: str) -> None:
        status, sealed = await self.store.backups.read()
        plan = self._changed(status.plan, wanted, owner)
        old = None
        with suppress(InvalidError):  # A state that came without its keys.
            old = self._open(sealed)
        if wanted.passphrase is not None:
            key = await asyncio.to_thread(PassphraseKey.of, wanted.passphrase)
        elif old is not None:
            key = old.key
        else:
            raise InvalidError("backups need a passphrase", hint="give --passphrase-file FILE")
        is_same = wanted.destination is None and old is not None
        secrets = _Secrets(
            key,
            old.bucket_env if old is not None and is_same else wanted.bucket_env,
            old.writer_token if old is not None else "",
        )
        if wanted.destination is not None or wanted == BackupSettings():
            plan, secrets = await self._try_here(
                plan, secrets, is_new=wanted.destination is not None
            )
        await self._record_plan(plan, secrets)

    async def _record_plan(self, plan: BackupPlan, secrets: _Secrets) -> None:
        sealed = self._sealer().seal({"secrets": msgspec.json.encode(secrets).decode()})
        now_us = self.clock.wall_us()
        await self.store.propose(PlanBackups(at_us=now_us, plan=plan, sealed=sealed))

    def _changed(self, plan: BackupPlan | None, wanted: BackupSettings, owner: str) -> BackupPlan:
        if wanted.destination is not None:
            where = wanted.destination.rstrip("/") or wanted.destination
            plan = replace(plan or BackupPlan(destination=""), destination=where)
            plan = replace(plan, endpoint=wanted.endpoint)
        elif plan is None:
            raise InvalidError("backups have no destination yet", hint=_SET)
        elif wanted.endpoint or wanted.bucket_env:
            raise InvalidError("a bucket's endpoint and keys are given together with its name")
        if wanted.every_s and wanted.every_s < EVERY_MIN_S:
            raise InvalidError(f"backups are at least {EVERY_MIN_S:g} s apart")
        check_notify(self.config, wanted.notify or ())
        given = {name: getattr(wanted, name) for name in ("every_s", "keep", "notify")}
        given = {name: value for name, value in given.items() if value is not None}
        return replace(plan, **given, owner=owner)

    async def _try_here(
        self, plan: BackupPlan, secrets: _Secrets, *, is_new: bool
    ) -> tuple[BackupPlan, _Secrets]:
        """Take the destination over, with this host as the one that has its directory."""
        is_directory = not plan.destination.startswith(BUCKET)
        async with self._repository(plan, secrets) as repository:
            if is_directory:
                if not self._is_member():
                    raise ConflictError("a worker lacks the cluster's keys", hint="ask a member")
                if is_new:
                    await repository.call(self._make_directory, Path(plan.destination))
            await (repository.claim if is_new else repository.require)(self._lab())
            present = await repository.writer()
            # Only `backup resume` takes it from a later epoch.
            is_of_later_lab = is_new and present.epoch > self.store.epoch
            if present != self._writer(secrets) and not is_of_later_lab:
                secrets = await self._take_over(repository, secrets)
        return replace(plan, host_id=self.host_id if is_directory else "", is_paused=False), secrets

    def _writer(self, secrets: _Secrets) -> Writer:
        return Writer(secrets.writer_token, self.store.epoch)

    async def _take_over(self, repository: Repository, secrets: _Secrets) -> _Secrets:
        """Name this cluster in the destination. The caller records the returned secrets."""
        secrets = replace(secrets, writer_token=os.urandom(16).hex())
        await repository.set_writer(self._lab(), self._writer(secrets))
        return secrets

    async def _inherit_destination(self) -> None:
        """After a recovery, take the destination from the cluster that this one has replaced.

        A restored cluster may be only for practice, and its pause keeps it from doing so.
        """
        status, sealed = await self.store.backups.read()
        if not self.store.epoch or (plan := status.plan) is None or plan.is_paused:
            return
        secrets = self._open(sealed)
        async with self._repository(plan, secrets) as repository:
            await repository.require(self._lab())
            present = await repository.writer()
            if present.token == secrets.writer_token and present.epoch < self.store.epoch:
                async with self._planning:
                    if (await self.store.backups.read())[1] == sealed:  # Nobody has come first.
                        await self._record_plan(plan, await self._take_over(repository, secrets))

    def _is_member(self) -> bool:
        cluster = self.cluster
        return cluster.peers is None or (cluster.trust is not None and bool(cluster.trust.ca_key))

    def _make_directory(self, directory: Path) -> None:
        for own in (self.config.data_dir, self.config.run_dir):
            if Path(os.path.realpath(directory)).is_relative_to(own.resolve()):
                raise InvalidError(
                    f"{directory} is inside {own}, and would be lost with it",
                    hint="choose another disk, a network file system or a bucket",
                )
        directory.mkdir(mode=0o700, exist_ok=True)

    async def begin(self, *, verify: bool = False) -> BackupRun:
        """Order a backup; on the leader. ConflictError: none can begin now."""
        plan = (await self.show()).plan
        if plan is None:
            raise ConflictError("backups have no destination yet", hint=_SET)
        if plan.is_paused:
            raise ConflictError("backups are paused since a restore", hint="hostctl backup resume")
        host_id = plan.host_id if self._is_there(plan.host_id) else self.host_id
        now_us = self.clock.wall_us()
        run = BackupRun(id=new_id("bk"), host_id=host_id, begun_at_us=now_us, verify=verify)
        await self.store.propose(BeginBackup(at_us=now_us, run=run))
        return run

    def _is_there(self, host_id: str) -> bool:
        peers = self.cluster.peers
        return host_id == self.host_id or (peers is not None and host_id in peers.lab)

    async def schedule_backups(self) -> None:
        """Order backups when they are due, and give up those of lost hosts. Runs on the leader."""
        with suppress(Error, OSError):  # The next backup tries again, and reports a failure.
            await self._inherit_destination()
        clock = asyncio.get_running_loop().time
        seen_s = clock()
        while True:
            await asyncio.sleep(LOOK_S)
            status = await self.show()
            run = status.running
            if run is None or self._is_there(run.host_id):
                seen_s = clock()
            try:
                if is_due(status, self.clock.wall_us()):
                    await self.begin()
                elif run is not None and clock() - seen_s > AWAY_S:
                    await self._end(run, "its host went away", None)
            except Error as error:
                log.warning("a backup cannot be ordered now", why=str(error))

    # --- the member that makes one ----------------------------------------------------------------

    async def make_backups(self) -> None:
        """Make the backups that are ordered from this host, for ever."""
        applied = -1
        while not self.cluster.is_guest:
            await asyncio.sleep(LOOK_S)
            if applied == (applied := self.store.statistics().applied):
                continue
            run = (await self.show()).running
            if run is not None and run.host_id == self.host_id:
                applied = -1
                async with asyncio.TaskGroup() as tasks:
                    work = tasks.create_task(self._make_and_tell(run))
                    while not work.done() and (await self.show()).running == run:
                        await asyncio.wait([work], timeout=LOOK_S)
                    work.cancel()

    async def _make_and_tell(self, run: BackupRun) -> None:
        items: list[BackupSummary] = []
        try:
            await self.store.barrier()  # This host's state may be old.
            problem = await self._make(run, items)
        except Exception as error:  # A backup that fails must not end the daemon.
            if not isinstance(error, Error):
                log.exception("a backup met an unforeseen error", backup=run.id)
            known = error if isinstance(error, Error) else unforeseen(error, repr(error))
            problem = str(known) + (f" ({known.hint})" if known.hint else "")
        try:
            await self._end(run, problem, tuple(items) or None)
        except Error as error:
            log.warning("the end of a backup is not recorded: it is made again", why=str(error))

    async def _make(self, run: BackupRun, items: list[BackupSummary]) -> str:
        """Fills ``items`` with what the destination has; says what the backup lacks."""
        await self._inherit_destination()
        status, sealed = await self.store.backups.read()
        if status.plan is None or status.running != run:
            return ""
        secrets, outdated = self._open(sealed), await self.live.refresh_all()
        outdated += await self._save_workspaces()
        async with self._repository(status.plan, secrets) as repository:
            await repository.require(self._lab())
            await repository.require_writer(self._writer(secrets))
            saver = Saver(
                repository,
                run,
                data_dir=self.config.data_dir,
                images=self.images,
                fetcher=self.fetcher,
                clock=self.clock,
                outdated_count=len(outdated),
            )
            async with repository.locked(self.host_id):
                made = await saver.save(secrets.key)
                try:
                    await repository.prune(status.plan.keep)
                finally:
                    items += [backup.summary for backup, _ in (await repository.backups())[0]]
        if made.missing_count:
            return (
                f"it lacks content that no holder gave: {named(made.missing, made.missing_count)}"
            )
        return "; ".join(outdated)

    async def _save_workspaces(self) -> list[str]:
        """Bring workspaces' present files into the state; return a sentence for each that fails."""
        outdated = []

        async def save(row: WorkspaceRow) -> None:
            try:
                async with asyncio.timeout(SAVE_S):
                    await self.homes.save_now(row)
            except (Error, OSError) as error:
                now = await self.store.workspaces.get(row.id)
                if now is None or now.deleted_at_us or now.is_saved_whole:
                    return  # It was stopped or deleted meanwhile.
                since = spell_moment(now.saved.as_of_us / 1e6) if now.saved.at_us else "its start"
                why = str(error) or "its save has taken too long"
                outdated.append(
                    f"it lacks changes to {row.owner}'s workspace {row.name} after {since}: {why}"
                )

        rows = await self.store.workspaces.all()
        await for_each((e for e in rows if not (e.is_saved_whole or e.deleted_at_us)), save)
        await self.store.barrier()  # The backup copies this host's state, which may be behind.
        return sorted(outdated)

    async def _end(
        self, run: BackupRun, problem: str, items: tuple[BackupSummary, ...] | None
    ) -> None:
        """A failure is told first: whoever dies in between has not kept it a secret."""
        now_us, status = self.clock.wall_us(), await self.show()
        if status.plan is None or status.running != run:
            return
        if problem:
            log.error("a backup has failed", backup=run.id, why=problem)
            await self._notify(status.plan, run, problem)
        self.history.record_event(
            EventInfo(
                id=new_id("ev"),
                at_us=now_us,
                actor="hostd",
                action="Make a backup",
                text="failed to make a backup" if problem else "made a backup",
                private_text=f"failed to make a backup: {problem}" if problem else "",
                target=run.id,
                outcome="failed" if problem else "done",
                request="",
            )
        )
        await self.store.propose(EndBackup(at_us=now_us, id=run.id, problem=problem, items=items))

    async def _notify(self, plan: BackupPlan, run: BackupRun, problem: str) -> None:
        now_us = self.clock.wall_us()
        default = await self.store.notifications.default_of(plan.owner)
        event = Event("failed", run.id, f"to {plan.destination}", plan.owner, problem, None, now_us)
        whole = next((each.id for each in (await self.show()).items if not each.missing_count), "")
        command = RaiseAlert(
            at_us=now_us,
            key=f"backup after {whole}",
            event=replace(event, subject="backup"),
            targets=tuple(each.text for each in targets_for("failed", plan.notify, default)),
            quiet_us=QUIET_US,
        )
        await self.store.propose(command)

    # --- doctor -----------------------------------------------------------------------------------

    async def lab_findings(self) -> list[DoctorCheck]:
        """What is missing, and how the backups fare if there are any."""
        if self.cluster.is_guest:
            return []
        found, status = await self.content_check.for_doctor(), await self.show()
        found = [*found, *pause_findings(self.store)]
        return [*found, finding(status, self.clock.wall_us())] if status.plan else found


# --- the leader -----------------------------------------------------------------------------------


def is_due(status: BackupStatus, now_us: int) -> bool:
    """Whether the schedule asks for a backup."""
    plan, last = status.plan, status.last
    if plan is None or plan.is_paused or not plan.every_s or status.running is not None:
        return False
    if last is None or not (last.problem or any(each.id == last.id for each in status.items)):
        return True  # The first one, or the first after a restore.
    # A partly outdated one counts toward `keep`, so hourly repeats would push older ones out.
    is_usable = any(
        e.id == last.id and e.outdated_count and not e.missing_count for e in status.items
    )
    # abs: a clock that was set back must not hold up backups until it is there again.
    if last.problem and not is_usable:
        return abs(now_us - last.ended_at_us) >= min(plan.every_s, RETRY_S) * 1e6
    return abs(now_us - last.begun_at_us) >= plan.every_s * 1e6


def finding(status: BackupStatus, now_us: int) -> DoctorCheck:
    """Whether the lab could be brought back."""
    plan, last, why = status.plan, status.last, "lost disks would lose work for good"
    if plan is None:
        return DoctorCheck(id="backup", status="warn", found="none is set up", why=why, fix=_SET)
    if plan.is_paused:
        found, fix = "paused since a restore", "hostctl backup resume"
        return DoctorCheck(id="backup", status="warn", found=found, why=why, fix=fix)
    whole = next((each for each in status.items if not each.missing_count), None)
    age_s = (now_us - whole.at_us) / 1e6 if whole is not None else 0
    found = f"the last whole one is {spell_duration(age_s)} old" if whole else "none is whole yet"
    fix = "hostctl backup list shows more; hostctl backup create makes one"
    if last is not None and last.problem:
        found = f"{last.id} failed: {last.problem}; {found}"
        return DoctorCheck(id="backup", status="fail", found=found, why=why, fix=fix)
    if whole is None or 0 < 2 * plan.every_s < age_s:
        return DoctorCheck(id="backup", status="warn", found=found, why=why, fix=fix)
    return DoctorCheck(id="backup", status="ok", found=f"{found}, in {plan.destination}")
