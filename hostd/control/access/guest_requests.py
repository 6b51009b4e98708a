"""The leader's answers to guests: two tables, of what a guest may ask and what it may propose.

Each entry checks the request against the grants of that guest (``guest_grants.py``). A command is
proposed with the leader's time, and with the leader's facts wherever it has them. What is in
neither table is refused.
"""

from __future__ import annotations

import dataclasses
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

import msgspec
from msgspec.structs import replace

from hostd.allocations.single_attempts import read_order
from hostd.control.access import guest_consent
from hostd.control.access.guest_grants import CORES_MAX
from hostd.errors import ConflictError, ConnectionError, InvalidError, PermissionDeniedError
from hostd.ids import Digest, HostId, ImageId
from hostd.model import BucketMount, VolumeMount
from hostd.model.conflicts import VolumeAuthor
from hostd.peer.guest_store import REQUEST, Answer, Request, Subject
from hostd.runtime.curve import Curve
from hostd.runtime.volumes import token_files
from hostd.runtime.volumes.commit_record import LOST_MAX, WRITTEN_MAX
from hostd.runtime.volumes.locks.lab_locks import LabLocks, LockRequest
from hostd.runtime.volumes.writers.host_commits import CommitsQuestion
from hostd.scheduler.private_data import OWN, SAVED_HOME, WORKSPACE, Withheld, secrets_in
from hostd.store import CommitVolume, RecordImage, domains
from hostd.store.change import Change
from hostd.store.cloud.guests import Grant
from hostd.store.files import conflicts
from hostd.store.files.attempt_files import SaveLateFiles
from hostd.store.files.volume_locks import ReleaseLocks
from hostd.store.identity import subject_of
from hostd.store.lab.accounting import RecordReadings
from hostd.store.work.attempt_orders import NoteIsolation, Order
from hostd.store.work.job_volumes import MountedVersion
from hostd.store.work.jobs import ReportJobAttempts

if TYPE_CHECKING:
    from hostd.agent.functions.credentials import ContainerCredentials
    from hostd.clock import Clock
    from hostd.control.access.guest_consent import GuestConsent
    from hostd.control.access.guest_grants import GuestGrants
    from hostd.fs import ImageStore
    from hostd.peer import Cluster, Peers
    from hostd.peer.storage.copies import Copies
    from hostd.runtime.attachments import Attachments
    from hostd.runtime.volumes.writers.lab_commits import LabCommits
    from hostd.scheduler.loop import Allocator
    from hostd.store import Sealer, Store
    from hostd.store.hosts import HostRow
    from hostd.store.identity import Issuer
    from hostd.store.objects import ObjectRow
    from hostd.store.work.job_records import JobAttemptRow

DELIVERED_S = 60.0
"""For so long an image that has arrived is not looked through again; unnamed, it may go later."""
REASON_CHARACTERS_MAX = 4_000
PATH_BYTES_MAX = 8_192


@dataclass(frozen=True)
class GuestRequests:
    """Answers the requests of guests while this host leads."""

    store: Store
    clock: Clock
    host_id: HostId
    cluster: Cluster
    sealer: Sealer
    issuer: Issuer
    images: ImageStore
    copies: Copies
    attachments: Attachments
    allocator: Allocator
    credentials: ContainerCredentials
    guests: GuestGrants
    commits: LabCommits
    locks: LabLocks
    consent: GuestConsent
    delivered: dict[ImageId, float] = field(default_factory=dict)
    """The images that have arrived from guests lately, each with its time."""

    def offer(self, peers: Peers) -> None:
        """Let guests ask this host."""
        peers.answer(REQUEST, Request, self._answer)

    async def _answer(self, guest: HostId, request: Request) -> Answer:
        if self.cluster.leads:
            await self.store.barrier()
        if not (self.cluster.leads and self.cluster.is_elected):
            raise ConnectionError(f"host {self.host_id} does not lead")
        if guest not in self.cluster.hosts:
            raise PermissionDeniedError(f"host {guest} does not belong to the cluster")
        value = await QUESTIONS[request.subject](_Guest(self, guest), request)
        return Answer(msgspec.Raw(msgspec.msgpack.encode(value)))


class _Guest:
    """One request of one guest."""

    def __init__(self, leader: GuestRequests, host_id: HostId) -> None:
        self._leader = leader
        self._store = leader.store
        self._id = host_id
        self._delivered = leader.delivered
        self._now_us = leader.clock.wall_us()

    def _refusal(self, what: str) -> PermissionDeniedError:
        return PermissionDeniedError(f"no container on guest {self._id} needs {what:.120}")

    async def _grant(self, container_id: str, *, may_have_ended: bool = False) -> Grant:
        grant = (await self._leader.guests.of(self._id, [container_id])).get(container_id)
        if grant is None or (grant.has_ended and not may_have_ended):
            raise PermissionDeniedError(f"{container_id:.80} does not run on guest {self._id}")
        return grant

    async def _running(self, text: str) -> list[Grant]:
        grants = await self._leader.guests.naming(self._id, text)
        return [each for each in grants if not each.has_ended]

    # --- jobs -----------------------------------------------------------------------------------

    async def attempts(self, _: Request) -> list[JobAttemptRow]:
        return await self._store.jobs.open_on(self._id)

    async def attempt(self, request: Request) -> JobAttemptRow | None:
        row = await self._store.jobs.attempt(request.key)
        return row if row is not None and row.host_id == self._id else None

    async def job(self, request: Request) -> object:
        its = [each for each in await self.attempts(request) if each.job_id == request.key]
        job = await self._store.jobs.get(request.key) if its else None
        # Whoever knows the layers of a job can read them, and some are its workspace's home.
        if job is not None and job.program.workspace:
            unnamed = [await self._unnamed_machine(each) for each in its]
            if all(unnamed):  # The attempt then fails with the refusal of its task.
                return job._replace(layers=job.layers[-1:])
        return job

    async def _unnamed_machine(self, attempt: JobAttemptRow) -> HostRow | None:
        """Return this guest if it is a rented machine that an attempt's owner has not named."""
        machine = await guest_consent.rented_machine(self._store, self._id, attempt.container_id)
        if machine is None:
            return None
        grant = await self._grant(attempt.container_id, may_have_ended=True)
        return None if guest_consent.names_of(machine, grant.named_hosts) else machine

    async def task(self, request: Request) -> object:
        key = request.key, request.number
        its = [e for e in await self.attempts(request) if (e.job_id, e.position) == key]
        if not its:
            raise self._refusal(f"job {request.key}")
        task = await self._store.jobs.task(*key)
        if (machine := await self._unnamed_machine(its[-1])) is not None:
            job = await self._store.jobs.get(request.key)
            if job is not None and job.program.workspace:
                raise guest_consent.refusal(Withheld(WORKSPACE), machine, "job")
            if task and await self._leader.consent.place_of_home(task) not in (None, self._id):
                raise guest_consent.refusal(Withheld(SAVED_HOME), machine, "job")
        return task

    async def order(self, request: Request) -> Order | None:
        if await self.attempt(request) is None:
            return None
        return await read_order(self._store, self._leader.sealer, request.key)

    async def curve(self, request: Request) -> dict[str, str]:
        await self._grant(request.key)
        return await self._store.accounting.curves([request.key])

    async def report_attempts(self, command: ReportJobAttempts) -> Change:
        named = {key for key, _ in (*command.begun, *command.files, *command.results)}
        named.update(each.container_id for each in command.ends)
        named.update(each.container_id for each in command.volumes)
        rows = {each.container_id: each for each in await self._store.jobs.attempts_among(named)}
        for row in rows.values():
            if row.host_id != self._id:
                raise PermissionDeniedError(f"{row.container_id} does not run on guest {self._id}")
        if any(each.outcome == "running" for each in command.ends):
            raise InvalidError("an attempt does not end as running")

        def within(key: Any, at_us: int) -> int:
            return max(rows[key].started_at_us, min(at_us, self._now_us))

        files = tuple(e for e in command.files if e[0] in rows and _takes_files(rows[e[0]]))
        results = tuple(e for e in command.results if e[0] in rows and not rows[e[0]].ended_at_us)
        for _, layer in (*files, *results):
            await self._take(layer)
        return replace(
            command,
            begun=tuple((key, within(key, at_us)) for key, at_us in command.begun if key in rows),
            files=files,
            results=results,
            checkpoints=tuple(key for key, _ in files if key in command.checkpoints),
            volumes=await self._own_versions(command.volumes),
            import_times=tuple(
                each
                for each in command.import_times
                if each.container_id in rows and 0 < each.import_us <= each.run_us < 2**63
            ),
            ends=tuple(
                replace(
                    each,
                    ended_at_us=within(each.container_id, each.ended_at_us),
                    reason=each.reason[:REASON_CHARACTERS_MAX],
                )
                for each in command.ends
                if each.container_id in rows
            ),
        )

    async def save_late_files(self, command: SaveLateFiles) -> Change:
        """A guest that was cut off hands in what its attempts have written meanwhile."""
        row = await self._store.jobs.attempt(command.container_id)
        if row is None or row.host_id != self._id or not _takes_files(row):
            raise self._refusal(f"to save files of {command.container_id}")
        await self._take(command.layer)
        return command

    async def _own_versions(self, told: Sequence[MountedVersion]) -> tuple[MountedVersion, ...]:
        """Return those of volumes that the containers were given."""
        if not told:
            return ()
        grants = await self._leader.guests.of(self._id, {each.container_id for each in told})
        given = {
            (key, mount.volume_id)
            for key, grant in grants.items()
            for mount in grant.mounts
            if isinstance(mount, VolumeMount)
        }
        return tuple(each for each in told if (each.container_id, each.volume_id) in given)

    async def record_readings(self, command: RecordReadings) -> Change:
        named = {each.id for each in command.readings} | {key for key, _ in command.curves}
        grants = await self._leader.guests.of(self._id, named)
        joined_us = self._leader.cluster.hosts[self._id].joined_at_us
        account = self._leader.allocator.ledger.accounts.get(self._id)
        cpu_s_max = CORES_MAX * (self._now_us - joined_us) / 1e6
        readings = tuple(
            replace(
                each,
                owner=grant.held.owner,
                kind=grant.held.kind,
                cores=grant.held.cpu,
                gpus=account.gpus_of(grant.held) if account else len(grant.held.gpus),
                since_us=max(each.since_us, joined_us),
                until_us=min(each.until_us, self._now_us),
                cpu_s=min(max(each.cpu_s, 0), cpu_s_max),
                gpu_busy=min(max(each.gpu_busy, 0), 1),
            )
            for each in command.readings
            if (grant := grants.get(each.id)) is not None
        )
        curves = tuple((key, text) for key, text in command.curves if key in grants)
        for _, text in curves:
            msgspec.json.decode(text, type=Curve)
        return replace(command, readings=readings, curves=curves)

    # --- secrets and identities -----------------------------------------------------------------

    async def secret(self, request: Request) -> dict[str, str]:
        needing = []
        for grant in await self._running(request.key):
            buckets = (each.secret for each in grant.mounts if isinstance(each, BucketMount))
            if request.key in (*grant.secrets, *buckets):
                needing.append(grant)
        await self._check_any(needing, secrets_in([request.key], ()), f"secret {request.key:.40}")
        return await self._leader.attachments.variables(request.key)

    async def _check_any(self, grants: list[Grant], secrets: tuple[str, ...], what: str) -> None:
        """Refuse secrets unless one of the containers that need them may have them here."""
        refusal = self._refusal(what)
        for grant in grants:
            machine = await guest_consent.rented_machine(self._store, self._id, grant.held.id)
            try:
                await guest_consent.check_secrets(self._store, machine, grant, secrets)
            except PermissionDeniedError as error:
                refusal = error
            else:
                return
        raise refusal

    async def identity(self, request: Request) -> str:
        needing = []
        environment = request.key.removeprefix(subject_of("", "")).partition(":")[0]
        for grant in await self._running(environment):
            # A function's container counts for its caller, but has the rights of the app's owner.
            author = grant.function.author if grant.function else grant.held.owner
            is_its = request.key == subject_of(grant.environment, author)
            has_role = any(isinstance(each, BucketMount) and each.role_arn for each in grant.mounts)
            life_s = max(grant.token_life_s, token_files.LIFE_S if has_role else 0)
            if is_its and life_s and request.number <= life_s:
                needing.append(grant)
        what = f"such an identity token for {request.key}"
        await self._check_any(needing, (OWN,), what)
        return await self._leader.issuer.token(request.key, life_s=request.number)

    async def credential(self, request: Request) -> str:
        if (await self._grant(request.key)).held.kind not in ("function", "job"):
            raise self._refusal(f"the API for {request.key}")
        return self._leader.credentials.issue(request.key)

    # --- volumes --------------------------------------------------------------------------------

    async def volume(self, request: Request) -> ObjectRow | None:
        grants = await self._leader.guests.naming(self._id, request.key)
        row = await self._mounted(request.key, grants, writes=False)
        return row and dataclasses.replace(row, owner="", owner_name="")

    async def version(self, request: Request) -> object:
        return await self.volume(request) and await self._store.volumes.latest(request.key)

    async def restraint(self, request: Request) -> object:
        is_its = request.key in await self._leader.guests.of(self._id, [request.key])
        return await self._store.fences.restraint_of(request.key) if is_its else None

    async def commits(self, request: Request) -> object:
        try:
            question = msgspec.json.decode(request.key, type=CommitsQuestion)
        except msgspec.MsgspecError as error:
            raise InvalidError(f"the question of guest {self._id} is damaged: {error}") from error
        for volume_id in question.volume_ids:  # The asker may be a template, which has no grant.
            await self.volume(Request("volume", volume_id))
        return await self._leader.commits.outstanding(question)

    async def lock(self, request: Request) -> object:
        try:
            wanted = msgspec.json.decode(request.key, type=LockRequest)
        except msgspec.MsgspecError as error:
            raise InvalidError(f"the question of guest {self._id} is damaged: {error}") from error
        grant = await self._grant(wanted.container_id)
        await self._mounted(wanted.volume_id, [grant], writes=False)
        if len(wanted.path) > PATH_BYTES_MAX:
            raise InvalidError(f"guest {self._id} has asked for the lock of too long a path")
        title = VolumeAuthor.of(grant.held).title
        return await self._leader.locks.obtain(replace(wanted, title=title), self._id)

    async def release_locks(self, command: ReleaseLocks) -> Change:
        await self._grant(command.container_id, may_have_ended=True)
        newest = await self._store.volumes.latest(command.volume_id)
        return replace(command, version=min(command.version, newest.version if newest else 0))

    async def _mounted(
        self, volume_id: str, grants: list[Grant], *, writes: bool
    ) -> ObjectRow | None:
        """The volume, which one of the grants must mount; None: it was deleted."""
        row, refusal = await self._store.objects.find(volume_id), f"volume {volume_id}"
        if row is not None and row.is_live:
            raise self._refusal(f"{refusal}, which is live and so only for the lab's own hosts")
        for grant in grants:
            mounts = (each for each in grant.mounts if isinstance(each, VolumeMount))
            if not any(
                each.volume_id == volume_id and not (writes and each.read_only) for each in mounts
            ):
                continue
            # As ``Attachments.check_environment``, on which a guest is not relied.
            is_named = grant.function is None or volume_id in grant.function.given
            if row is None or is_named or row.environment == grant.environment:
                return row
            refusal += ", which is of another environment"
        raise self._refusal(f"to write {refusal}" if writes else refusal)

    async def commit_volume(self, command: CommitVolume) -> Change:
        grant = await self._writing(command.writer, command.volume_id)
        await self._take(command.image_id)
        manifest = self._leader.images.manifest(command.image_id)
        record: conflicts.CommitRecord | msgspec.UnsetType = msgspec.UNSET
        if command.record is not msgspec.UNSET:
            record = await self._checked(command.record, grant)
        return replace(
            command, entries=manifest.entries, size_bytes=manifest.size_bytes, record=record
        )

    async def record_conflicts(self, command: conflicts.RecordConflicts) -> Change:
        container_id = command.record.author.container_id
        # A job that was given up may hand in its files, since conflicts change no version.
        is_given_up = await self._store.fences.is_given_up(container_id)
        grant = await self._writing(container_id, command.volume_id, allows_ended=is_given_up)
        return replace(command, record=await self._checked(command.record, grant))

    async def _writing(
        self, container_id: str, volume_id: str, *, allows_ended: bool = False
    ) -> Grant:
        """Return the grant of a container that may write to a volume."""
        grant = await self._grant(container_id, may_have_ended=True)
        # A job's end comes after its commits.
        if grant.has_ended and grant.held.kind == "job" and not allows_ended:
            raise PermissionDeniedError(f"attempt {container_id} has ended")
        await self._mounted(volume_id, [grant], writes=True)
        return grant

    async def _checked(
        self, record: conflicts.CommitRecord, grant: Grant
    ) -> conflicts.CommitRecord:
        """Return a commit's record with its true author, once the lab has its lost files."""
        is_long = len(record.lost) > LOST_MAX + 1 or len(record.written) > WRITTEN_MAX
        if is_long or bool(record.lost) != bool(record.lost_image):
            raise InvalidError(f"guest {self._id} has described a commit as hostd never does")
        if record.lost_image is not None:
            await self._take(record.lost_image)
        return replace(record, author=VolumeAuthor.of(grant.held))

    # --- sandboxes ------------------------------------------------------------------------------

    async def sandbox(self, request: Request) -> object:
        try:
            row = await self._store.sandboxes.find(request.key)
        except ConflictError:  # Its text has whole ids.
            return None
        return row if row is not None and row.host_id == self._id else None

    async def note_isolation(self, command: NoteIsolation) -> Change:
        await self._grant(command.id)
        return command

    # --- images ---------------------------------------------------------------------------------

    async def image(self, request: Request) -> object:
        try:
            row = await self._store.images.find(request.key)
        except ConflictError:  # Its text has whole ids, and who knows an image's id can read it.
            return None
        if row is None or not any(row.id in each.images for each in await self._running(row.id)):
            return None
        return dataclasses.replace(row, names=(), history=())

    async def record_image(self, command: RecordImage) -> Change:
        """The snapshot of a sandbox's files."""
        owners = {each.held.owner for each in await self._running("sandbox") if each.sandbox}
        if command.owner not in owners:
            raise self._refusal("to record an image")
        await self._take(command.id)
        manifest = self._leader.images.manifest(command.id)
        facts = ("index_bytes", "entries", "size_bytes", "blobs", "config", "python")
        true = {name: getattr(manifest, name) for name in facts}
        return replace(command, index=Digest(manifest.index), **true)

    async def deliver(self, request: Request) -> None:
        has_work = await self._leader.guests.naming(self._id, self._id)
        if not (has_work or await self._store.jobs.has_lost_on(self._id)):
            raise self._refusal("to store anything")
        await self._take(ImageId(request.key))

    async def _take(self, image: ImageId) -> None:
        """Have all of it in the lab: the guest may be gone in a moment."""
        if self._delivered.get(image, 0) > time.monotonic():
            return
        await self._leader.copies.take(self._id, image)
        now_s = time.monotonic()
        for old in [key for key, until_s in self._delivered.items() if until_s < now_s]:
            del self._delivered[old]
        self._delivered[image] = now_s + DELIVERED_S

    # --- commands -------------------------------------------------------------------------------

    async def propose(self, request: Request) -> object:
        try:
            command = domains.decode(request.key.encode())
            if (check := COMMANDS.get(type(command))) is None:
                raise PermissionDeniedError(f"a guest may not propose {type(command).__name__}")
            checked = await check(self, command)
        except msgspec.MsgspecError as error:
            raise InvalidError(f"the command of guest {self._id} is damaged: {error}") from error
        return await self._store.propose(replace(checked, at_us=self._leader.clock.wall_us()))


def _takes_files(row: JobAttemptRow) -> bool:
    """Return whether an attempt runs, or was given up before its host could save its files."""
    return not row.ended_at_us or row.outcome == "lost"


QUESTIONS: Mapping[Subject, Callable[[_Guest, Request], Awaitable[object]]] = {
    "attempts": _Guest.attempts,
    "attempt": _Guest.attempt,
    "job": _Guest.job,
    "task": _Guest.task,
    "order": _Guest.order,
    "curve": _Guest.curve,
    "volume": _Guest.volume,
    "version": _Guest.version,
    "restraint": _Guest.restraint,
    "commits": _Guest.commits,
    "lock": _Guest.lock,
    "sandbox": _Guest.sandbox,
    "image": _Guest.image,
    "secret": _Guest.secret,
    "identity": _Guest.identity,
    "credential": _Guest.credential,
    "deliver": _Guest.deliver,
    "propose": _Guest.propose,
}
COMMANDS: Mapping[type[Change], Callable[[_Guest, Any], Awaitable[Change]]] = {
    ReportJobAttempts: _Guest.report_attempts,
    SaveLateFiles: _Guest.save_late_files,
    RecordReadings: _Guest.record_readings,
    CommitVolume: _Guest.commit_volume,
    conflicts.RecordConflicts: _Guest.record_conflicts,
    ReleaseLocks: _Guest.release_locks,
    NoteIsolation: _Guest.note_isolation,
    RecordImage: _Guest.record_image,
}
