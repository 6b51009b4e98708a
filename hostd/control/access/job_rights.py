"""The one check of what a job's owner may have, with the rights in force at this moment.

A submission, a rerun, a release, a replay, a schedule's run and a job that code submits all pass
it. The rights are always the owner's, whoever asks, because the owner gets what the job reads.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import dataclass

from hostd.control.access import things
from hostd.control.access.new_names import is_host_admin
from hostd.control.access.object_rights import (
    objects_in,
    written_volumes,
)
from hostd.control.hosts.host_directories import HostDirectories
from hostd.control.jobs.job_views import resolve_job
from hostd.control.pipelines.submission import check_input_shared
from hostd.errors import NotFoundError, PermissionDeniedError
from hostd.model import HostMount, Role, may
from hostd.model.jobs import JobProgram, JobTerms
from hostd.model.sharing import Access
from hostd.store import Store
from hostd.store.access import rule

_BUILT_IN_ADMINS = ("root", "api-token")
_OWNER_HINT = "hostctl job replay runs it as a job of your own"


@dataclass(frozen=True)
class JobRights:
    """Checks a job before it is queued. It runs on the leader."""

    store: Store
    host_directories: HostDirectories

    async def role_of(self, owner: str, terms: JobTerms, program: JobProgram) -> Role:
        """Return the present role of an owner on whose behalf somebody else queues a job.

        Raises:
            PermissionDeniedError: the owner could not submit any job.
        """
        try:
            user = await self.store.users.find(program.user_id or owner)
        except NotFoundError:
            return await self._role_without_user(owner, terms, program)
        if user.is_disabled or not may(user.role, "user"):
            why = "is disabled" if user.is_disabled else "is a viewer"
            text = f"its owner {owner} {why}, and may not submit jobs"
            raise PermissionDeniedError(text, hint=_OWNER_HINT)
        return user.role

    async def _role_without_user(self, owner: str, terms: JobTerms, program: JobProgram) -> Role:
        """The admins of the hosts and the Unix users of sbatch own jobs without being users."""
        was_user = program.user_id or await self.store.user_names.since_us(owner)
        if was_user and not terms.is_as_user:
            raise PermissionDeniedError(f"its owner {owner} has been deleted", hint=_OWNER_HINT)
        # A schedule records its user's id, so one without an id comes from an admin of some host.
        if program.template_id or owner in _BUILT_IN_ADMINS:
            return "admin"
        return "admin" if await asyncio.to_thread(is_host_admin, owner) else "user"

    def is_exempt(self, role: Role) -> bool:
        """Return whether somebody with this role may use what is private to others."""
        return may(role, "operator") or not self.store.policy.ownership

    async def check(self, owner: str, role: Role, terms: JobTerms, program: JobProgram) -> None:
        """Refuse a class, secret, volume, input or host directory that the owner may not have.

        Raises:
            PermissionDeniedError: names the first one.
        """
        if terms.work_class == "urgent" and not may(role, "operator"):
            raise PermissionDeniedError(
                f"--class urgent: this needs the role operator, {owner} is {role}",
                hint="--priority moves it among your own jobs",
            )
        if not self.is_exempt(role):
            await self._check_objects(owner, program)
            await self._check_inputs(owner, program)
        directories = [each for each in program.mounts if isinstance(each, HostMount)]
        await self.host_directories.check_directories(directories, owner)

    async def _check_objects(self, owner: str, program: JobProgram) -> None:
        written = written_volumes(program.mounts)
        for object_id in sorted(objects_in(program.secrets, program.mounts)):
            if (row := await self.store.objects.find(object_id)) is not None:
                needed: Access = "change" if object_id in written else "read"
                rule.check(self.store, things.of_object(row), owner, needed)

    async def _check_inputs(self, owner: str, program: JobProgram) -> None:
        for each in program.inputs:
            with suppress(NotFoundError):  # A job keeps its copy of an input that has expired.
                source = await resolve_job(self.store, each.job)
                check_input_shared(self.store, source, owner)
