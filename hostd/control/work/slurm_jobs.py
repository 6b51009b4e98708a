"""Turns a job in Slurm's terms into one of the queue, and finds and changes jobs by Slurm's ids."""

from __future__ import annotations

import os
import re
import secrets
from collections.abc import Callable
from dataclasses import dataclass

from msgspec.structs import replace

from hostd.build.ownership import image_thing
from hostd.config import Config
from hostd.control.jobs import jobs
from hostd.control.jobs.job_views import Found
from hostd.control.jobs.jobs import Jobs
from hostd.control.notify.notify_targets import check_notify
from hostd.control.work.slurm_features import has_features, usable_constraint
from hostd.control.work.slurm_hosts import SlurmHosts, known_nodes
from hostd.control.work.slurm_site import site_of
from hostd.errors import ConflictError, InvalidError, NoCapacityError, NotFoundError
from hostd.jobs.controller import JobController
from hostd.jobs.host_system import View
from hostd.jobs.options import parse_array, parse_signal, signal_text
from hostd.model.jobs import TIME_S_MAX, JobDetails, NewJob
from hostd.model.slurm import (
    SlurmImage,
    SlurmJob,
    SlurmPartition,
    SlurmSignal,
    SlurmWishes,
    UnixUser,
)
from hostd.peer import Cluster
from hostd.scheduler.gpus import choose_first
from hostd.scheduler.ledger import Host
from hostd.scheduler.loop import Allocator
from hostd.shared.names import ROOT_NAMES
from hostd.shared.units import memory_text
from hostd.store import Store
from hostd.store.access import rule

REFUSED = "Batch job submission failed"
UNAVAILABLE = "Requested node configuration is not available"
_REFERENCE = re.compile(r"([0-9]{1,15})(?:_([0-9]{1,9}))?")


async def find(store: Store, ref: str) -> Found:
    """A job or task by ``12``, ``12_3`` or a task's own number; NotFoundError."""
    parts = _REFERENCE.fullmatch(ref)
    row = await store.jobs.at_or_before(int(parts[1])) if parts else None
    if parts and row is not None:
        array, after = parse_array(row.terms.array), int(parts[1]) - row.number
        if not after and parts[2] is None:
            return Found(row)
        if not after and row.terms.array and array.has(int(parts[2])):
            return Found(row, int(parts[2]))
        if row.program.slurm and parts[2] is None and after < len(array.indexes):
            return Found(row, array.indexes[after - 1])
    raise NotFoundError("Invalid job id specified")


@dataclass(frozen=True)
class SlurmJobs:
    """Submits and changes jobs for Slurm's commands."""

    config: Config
    store: Store
    cluster: Cluster
    allocator: Allocator
    job_controller: JobController
    jobs: Jobs
    slurm_hosts: SlurmHosts

    async def submit(
        self, wanted: NewJob, owner: str, user: UnixUser | None, *, is_dry: bool
    ) -> JobDetails:
        """As ``jobs.submit``, for a job with ``slurm``.

        With a user it runs in its hosts' system.
        """
        wishes = wanted.slurm
        assert wishes is not None, wanted.name
        await self.job_controller.ready()
        notes: list[str] = []
        wanted = self._with_class(wanted, wishes, notes, is_as_user=user is not None)
        partitions = self._partitions(wishes, notes)
        time_s = self._time_s(wanted, wishes, partitions[0])
        partitions = [each for each in partitions if time_s <= (each.limit_s or time_s)]
        wishes = replace(wishes, partition=wishes.partition or partitions[0].name)
        wanted = await self._placed(wanted, wishes, partitions, owner, user, notes)
        signal = parse_signal(wanted.signal)
        if signal is not None and signal.before_s >= time_s:  # Slurm takes it; submitit sends it.
            signal = replace(signal, before_s=time_s // 2)
        try:
            check_notify(self.config, wanted.notify)
        except InvalidError as error:
            notes, wanted = [*notes, f"--mail-user: {error.text}"], replace(wanted, notify=[])
        wanted = replace(
            wanted,
            time_s=time_s,
            signal=signal_text(signal),
            dependency=await self._dependency(wanted.dependency),
            ends_with="rank0" if wanted.nodes else "all",
        )
        if user is not None:
            wanted = replace(wanted, network="host", cloud="never", spread=bool(wanted.nodes))
        wishes = replace(wishes, account=await self._account(wishes.account, owner, notes))
        slurm = SlurmJob(wishes=wishes, key=secrets.token_hex(32), user=user)
        try:
            job = await self.jobs.submit(wanted, owner, is_dry=is_dry, slurm=slurm)
        except NoCapacityError as error:
            if user is None:
                raise
            refusal = error.respelled(
                cpu=lambda cores: f"{cores:g} cores (--cpus-per-task for each task)",
                memory=lambda mib: f"--mem={memory_text(mib)}",
                nodes=lambda count: f"{count} such --nodes",
            )
            text = f"{REFUSED}: {UNAVAILABLE}: {refusal.text}"
            raise NoCapacityError(text, hint=error.hint, **error.fields) from None
        return replace(job, notes=[*notes, *job.notes])

    def _with_class(
        self, wanted: NewJob, wishes: SlurmWishes, notes: list[str], *, is_as_user: bool
    ) -> NewJob:
        """Return the job in the class that its QOS name stands for."""
        known = site_of(self.config.slurm).qos
        if wishes.qos in known:
            is_given = not is_as_user and wanted.work_class != "normal"  # By submit --class.
            own = None if is_given else known[wishes.qos].work_class
            return replace(wanted, work_class=own or wanted.work_class)
        if wishes.qos and known:
            raise InvalidError(
                f"{REFUSED}: Invalid qos specification: --qos={wishes.qos}",
                hint=f"this site has {', '.join(known)}",
            )
        if wishes.qos:
            notes.append(f"warning: --qos={wishes.qos} is ignored: slurm.qos defines no names")
        return wanted

    def _partitions(self, wishes: SlurmWishes, notes: list[str]) -> list[SlurmPartition]:
        """Return those that the job names, or the default. A site without any takes all names."""
        known = {each.name: each for each in self.slurm_hosts.list_partitions()}
        names = [name for name in wishes.partition.split(",") if name]
        if unknown := [name for name in names if name not in known]:
            if len(known) > 1 or self.config.slurm.partitions:
                raise InvalidError(
                    f"invalid partition specified: {unknown[0]}\n"
                    f"{REFUSED}: Invalid partition name specified",
                    hint=f"this site has {', '.join(known)}",
                )
            notes.append(f"warning: --partition={unknown[0]} is ignored: this site defines none")
        return [known[name] for name in names if name in known] or list(known.values())[:1]

    def _time_s(self, wanted: NewJob, wishes: SlurmWishes, first: SlurmPartition) -> float:
        """Return the job's time limit: its own, its partition's default, or the longest allowed."""
        site = site_of(self.config.slurm)
        if wanted.time_s:
            site.check_time(wishes, wanted.work_class, wanted.time_s)
            return wanted.time_s
        limits = site.limits_of(wishes, wanted.work_class).values()
        ceiling_s = self.config.limits.job_hours_max * 3_600
        return min(filter(None, (first.default_s, ceiling_s, *limits, TIME_S_MAX)))

    async def _account(self, wanted: str, owner: str, notes: list[str]) -> str:
        party = self.allocator.rules.top(owner)
        group = party.name if party.kind == "group" else ""
        if wanted and wanted.lower() != group.lower():
            groups = await self.store.shares.groups()
            if wanted.lower() not in map(str.lower, groups.values()):
                notes.append(f"warning: --account={wanted} is only a name: there is no such group")
                return wanted
            raise InvalidError(
                f"{REFUSED}: Invalid account: --account={wanted}, and {owner} is in"
                f" {f'the group {group}' if group else 'no group'}",
                hint=f"leave it out; or an operator runs: hostctl share set {owner}"
                f" --group {wanted}",
            )
        return group

    async def _dependency(self, text: str) -> str:
        """With hostd's ids."""
        parts = re.split(r"(?<![^:,?])([0-9]+(?:_[0-9]+)?)(?:_\*)?(?![^:,?+])", text)
        for at in range(1, len(parts), 2):
            try:
                parts[at] = (await find(self.store, parts[at])).id
            except NotFoundError:
                text = f"{REFUSED}: Job dependency problem: --dependency names {parts[at]}, no job"
                raise InvalidError(text) from None
        return "".join(parts)

    async def _placed(
        self,
        wanted: NewJob,
        wishes: SlurmWishes,
        partitions: list[SlurmPartition],
        owner: str,
        user: UnixUser | None,
        notes: list[str],
    ) -> NewJob:
        """With the hosts that its options and its directory leave it, unless that is all."""
        everywhere = [account.host for account in self.slurm_hosts.lab_accounts()]
        names = {key: name for key, (name, _) in known_nodes(self.cluster).items()}
        if absent := set(wishes.nodelist) - set(names.values()):
            raise InvalidError(f"{REFUSED}: Invalid node name specified: --nodelist={min(absent)}")
        if absent := set(wishes.exclude) - set(names.values()):
            notes.append(f"warning: --exclude names {min(absent)}, which is no host of this site")
        constraint = usable_constraint(wishes.constraint, everywhere, wanted.nodes or 1, notes)
        members = {name for each in partitions for name in each.nodes}
        conditions: dict[str, Callable[[Host], bool]] = {
            "--partition": lambda host: names[host.id] in members,
            "--nodelist": lambda host: names[host.id] in (wishes.nodelist or names.values()),
            "--exclude": lambda host: names[host.id] not in wishes.exclude,
            "--constraint": lambda host: has_features(host, constraint),
        }
        hosts = everywhere
        for option, holds in conditions.items():
            if not (hosts := [host for host in hosts if holds(host)]):
                raise InvalidError(
                    f"{REFUSED}: {UNAVAILABLE}: {option} leaves no host",
                    hint="sinfo -N -o '%N %P %G %f' shows the hosts",
                )
        if user is not None:
            hosts = await self._with_files(hosts, owner, wanted.directory, wishes)
        if wishes.is_exclusive:
            fit = [e for e in hosts if not wanted.gpu or choose_first(wanted.gpu, e.capacity.gpus)]
            cores = max((host.capacity.cpu for host in fit), default=0)
            wanted = replace(wanted, cpu=max(cores, wanted.cpu or 1))
        if len(hosts) == len(everywhere) or wanted.hosts:
            return wanted
        return replace(wanted, hosts=[host.id for host in hosts])

    async def _with_files(
        self, hosts: list[Host], owner: str, directory: str, wishes: SlurmWishes
    ) -> list[Host]:
        """Those where the job has its directory and files. A host that is silent might."""

        def lack(view: View) -> str:
            if view.access(directory) == "hidden":
                return f"jobs do not have the directory {directory}"
            files = (
                ("--output", wishes.stdout),
                ("--error", wishes.stderr),
                ("--input", wishes.stdin),
            )
            for option, path in files:
                needed = ("ro", "rw") if option == "--input" else ("rw",)
                if path not in ("", os.devnull) and view.access(path) not in needed:
                    return (
                        f"jobs cannot {'read' if option == '--input' else 'write'} {option}={path}"
                    )
            return ""

        lacks = [view and lack(view) for view in await self.slurm_hosts.views(hosts, owner)]
        if "" not in lacks and (first := next(filter(None, lacks), None)):
            raise InvalidError(
                f"{REFUSED}: {first}",
                hint="the administrator lists the shared directories in runtime.host_directories",
            )
        return [host for host, text in zip(hosts, lacks, strict=True) if not text]

    async def cancel(self, found: Found, who: str) -> None:
        """As ``jobs.cancel``, without waiting for the end."""
        if not found.row.status.ended_at_us:
            async with self.job_controller.changing(found.row) as (open_jobs, job, _):
                if not job.has_ended:
                    open_jobs.cancel(job, found.position, who)
            await self.jobs.end_sandboxes([found.row.id], found.position, who)

    async def requeue(self, found: Found, who: str) -> None:
        """Start a job or task again, however its running attempt ends."""
        if not found.row.terms.requeues:
            raise ConflictError("Requested operation is presently disabled")
        async with self.job_controller.changing(found.row) as (open_jobs, job, _):
            running = list(open_jobs.attempts_of(job, found.position))
            for each in running:
                open_jobs.stop(each.row.container_id, "requeued", f"was requeued by {who}")
        if not running:
            if not await jobs.has_ended(self.store, found):
                raise ConflictError("Job is pending execution")
            await self.jobs.rerun(found, who)

    async def show_image(self, found: Found, name: str) -> SlurmImage:
        """Mount an image on all nodes of a running job, for ``--container-image``."""
        registration, slurm = self.jobs.registration, found.row.program.slurm
        try:
            image = await registration.known_image(name, found.row.owner)
        except NotFoundError as error:
            raise NotFoundError(
                f"--container-image: {error.text}",
                hint="hostctl image list shows all; hostctl image pull and import bring one",
            ) from None
        if slurm is None or slurm.user is None:
            if image != found.row.terms.image_id:
                raise ConflictError(
                    "--container-image: all steps of this job run in the job's own image",
                    hint="name that image with hostctl submit --image",
                )
            return SlurmImage()
        if found.row.owner not in ROOT_NAMES:
            shown = await image_thing(self.store, image, "" if image.startswith(name) else name)
            rule.check(self.store, shown, found.row.owner, "read")
        await registration.fs.prepare_image(image)
        open_jobs = await self.job_controller.catch_up()
        job, position = open_jobs.jobs.get(found.row.id), found.position
        if job is not None and position is None and job.terms.array:
            position = job.array.indexes[-1]  # The last task has the array's number.
        if job is None or not (running := list(open_jobs.attempts_of(job, position))):
            raise ConflictError("Job is not running")
        for each in running:
            await self.slurm_hosts.show_image(each.row, image, slurm.user, found.row.owner)
        config = self.jobs.images.manifest(image).config
        return SlurmImage(
            id=image, env=config.env, workdir=config.workdir, entrypoint=config.entrypoint
        )

    async def signal(self, found: Found, wanted: SlurmSignal) -> None:
        """To all that runs of a job or task."""
        open_jobs = await self.job_controller.catch_up()
        job = open_jobs.jobs.get(found.row.id)
        if job is None or await jobs.has_ended(self.store, found):
            raise NotFoundError("Invalid job id specified")
        if found.row.program.slurm is None:
            raise ConflictError("--signal is for jobs of sbatch and srun")
        if not (running := [each.row for each in open_jobs.attempts_of(job, found.position)]):
            raise ConflictError("Job is pending execution")
        for attempt in running:
            await self.slurm_hosts.send_signal(attempt, wanted)
