"""Decides what a colleague's replay gets of a job that is shared with them."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from msgspec.structs import replace

from hostd.control.access import things
from hostd.control.jobs.job_views import Found
from hostd.errors import PermissionDeniedError
from hostd.model import BucketMount, Mount, VolumeMount
from hostd.model.job_provenance import JobReplay
from hostd.model.jobs import JobProgram
from hostd.shared.addresses import hide_passwords
from hostd.store import ObjectRow, Store
from hostd.store.access import rule
from hostd.store.work.job_records import JobRow

MayUse = Callable[[ObjectRow], bool]


@dataclass(frozen=True)
class SharedJobs:
    """A reader gets a job's code, files and record, and none of its owner's rights."""

    store: Store

    async def missing_for(self, row: JobRow, name: str) -> list[str]:
        """Return what a person's replay of a job would lack."""

        def may_use(found: ObjectRow) -> bool:
            return rule.allows(self.store, things.of_object(found), name, "read")

        return await self._missing(row, name, may_use, JobReplay())

    async def program_for(
        self, found: Found, name: str, may_use: MayUse, wanted: JobReplay
    ) -> JobProgram:
        """Return a job's program without anything that only its owner may have.

        Raises:
            PermissionDeniedError: names all that the replay would lack.
        """
        row = found.row
        if missing := await self._missing(row, name, may_use, wanted):
            raise PermissionDeniedError(
                f"{found.title} cannot be replayed with your rights, because you lack"
                f" {'; '.join(missing)}",
                hint="--env and --secret give the replay your own values;"
                f" {row.owner} can use hostctl volume share and hostctl job share --variables",
            )
        usable = [e for e in row.program.secrets if not await self._unusable("secret", e, may_use)]
        return replace(row.program, secrets=tuple(usable), notify=(), allow_submit=False)

    async def _missing(
        self, row: JobRow, name: str, may_use: MayUse, wanted: JobReplay
    ) -> list[str]:
        program = row.program
        missing = [f"the home of {row.owner}'s workspace"] if program.workspace else []
        missing += await self._missing_secrets(program.secrets, wanted.secrets, may_use)
        missing += [await self._missing_at(row, each, name, may_use) for each in program.mounts]
        subjects = things.of_job(row).all_subjects
        grants = [each for key in subjects for each in self.store.grants.for_user(key, name)]
        if not any(each.has_variables for each in grants):
            names = program.variable_names()
            missing += [f"the value of --env {key}" for key in names if key not in wanted.env]
            if any(hide_passwords(word) != word for word in program.command):
                missing.append("the password in its command")
            missing += ["the variables of its #SBATCH lines"] if program.slurm else []
        return list(filter(None, missing))

    async def _missing_secrets(
        self, secrets: Sequence[str], own: Sequence[str], may_use: MayUse
    ) -> list[str]:
        """A colleague's own secrets stand in for all those that they may not use."""
        return [] if own else [await self._unusable("secret", each, may_use) for each in secrets]

    async def _missing_at(self, row: JobRow, mount: Mount, name: str, may_use: MayUse) -> str:
        for each in (e for e in row.program.inputs if e.path == mount.path):
            source = await self.store.jobs.get(each.job.partition("_")[0])
            if source and rule.allows(self.store, things.of_job(source), name, "read"):
                return ""
            return f"the files of job {each.name} ({each.job}) at {mount.path}"
        what = ""
        shared = await self.store.live_volumes.of_job(row.id)  # It is among the job's files.
        if isinstance(mount, VolumeMount) and not (shared and shared.id == mount.volume_id):
            what = await self._unusable("volume", mount.volume_id, may_use)
        elif isinstance(mount, BucketMount) and mount.secret:
            what = await self._unusable("secret", mount.secret, may_use)
        return what and f"{what} at {mount.path}"

    async def _unusable(self, kind: str, object_id: str, may_use: MayUse) -> str:
        """Name an object unless it may be used. Nobody knows whether a deleted one was private."""
        if (row := await self.store.objects.find(object_id)) is None:
            return f"an unnamed or deleted {kind}"
        return "" if may_use(row) else f"the private {kind} {row.name}"
