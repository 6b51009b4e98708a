"""Gives a job the environment of its owner's workspace: ``hostctl submit --workspace``."""

from __future__ import annotations

from dataclasses import dataclass

from msgspec.structs import replace

from hostd.control.work.home_copies import HomeCopies, Snapshot
from hostd.control.work.homes.options import usable, with_mounts
from hostd.errors import ConflictError, ConnectionError, InvalidError, NotFoundError
from hostd.fs import FileSystem, ImageStore
from hostd.ids import ImageId
from hostd.model.jobs import NewJob
from hostd.runtime.oci.bundle import DEFAULT_PATH
from hostd.store import Store
from hostd.store.files.workspaces import WorkspaceRow
from hostd.workspace.furnishing import has_home_of_host, has_separate_home, home_of


@dataclass(frozen=True)
class WorkspaceJobs:
    """Finds a workspace only among those of the job's owner, whatever role that owner has."""

    store: Store
    images: ImageStore
    fs: FileSystem
    home_copies: HomeCopies

    async def find(self, owner: str, ref: str) -> WorkspaceRow:
        """Return an owner's workspace by its name or id. Raises NotFoundError."""
        rows = self.store.workspaces
        for row in (*await rows.named(owner, ref), await rows.get(ref)):
            if row is not None and row.owner == owner and not row.deleted_at_us:
                return row
        hint = "hostctl workspace list shows yours"
        raise NotFoundError(f"{owner} has no workspace {ref}", hint=hint, option="workspace")

    async def completed(self, row: WorkspaceRow, job: NewJob) -> tuple[NewJob, list[str]]:
        """Return a job with the workspace's image, mounts, secrets and home, and notes about it."""
        if job.image_id:
            raise InvalidError("a job has the image of its workspace, so image_id must be empty")
        request, lacks = await usable(self.store, row)
        notes = [f"warning: workspace {row.name}: {each}" for each in lacks]
        home, image = home_of(row.owner, request), ImageId(request.image_id)
        if has_home_of_host(request, home):
            notes.append(f"warning: {home} is a host directory, so the job sees later edits there")
        directory = home if job.directory == "/root" else job.directory
        if job.has_shared_directory and f"{home}/".startswith(f"{directory}/"):
            raise InvalidError(
                "--shared-dir would copy your whole home into the job's files",
                hint="submit from the project's own directory",
            )
        await self.fs.have_index(image)
        given = self.images.manifest(image).config.env
        env = {
            "HOME": home,
            "LANG": given.get("LANG", "C.UTF-8"),
            "PATH": f"{home}/.local/bin:{given.get('PATH', DEFAULT_PATH)}",
        }
        return replace(
            job,
            workspace=row.name,
            image_id=image,
            directory=directory,
            env={**env, **job.env},
            secrets=[*request.secrets, *job.secrets],
            mounts=with_mounts(request.mounts, job.mounts),
        ), notes

    async def snapshot(self, row: WorkspaceRow) -> Snapshot:
        """Return the workspace's present files as layers. A job never gets outdated ones."""
        home = home_of(row.owner, row.request)
        try:
            return await self.home_copies.snapshot(
                row, home if has_separate_home(row.request, home) else ""
            )
        except ConnectionError as error:  # A client would repeat the request for minutes.
            raise ConflictError(
                f"the present files of workspace {row.name} cannot be read: {error.text}",
                hint=f"hostctl workspace move {row.name} HOST goes on from its saved copy",
            ) from error
