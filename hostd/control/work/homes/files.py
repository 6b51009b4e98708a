"""Reads a workspace's files from its saved copy, which needs neither its container nor its host."""

from __future__ import annotations

import asyncio
import posixpath
import stat
from dataclasses import dataclass

from hostd.control.jobs.job_files import Entry, entries_below
from hostd.control.storage.leases import Lease, Leases
from hostd.control.work.workspaces import WorkspaceControl
from hostd.errors import ConflictError, Error, NotFoundError
from hostd.fs import FileSystem, ImageStore
from hostd.fs.versions.patching import view_of
from hostd.ids import ImageId
from hostd.model.workspaces import WorkspaceFileList
from hostd.shared.units import spell_moment
from hostd.store import Store
from hostd.store.files.workspaces import WorkspaceRow
from hostd.workspace.file_warnings import changing_warning
from hostd.workspace.furnishing import home_of

_LISTED = (stat.S_IFREG, stat.S_IFDIR, stat.S_IFLNK)


@dataclass(frozen=True)
class WorkspaceFiles:
    """Lists the saved files of workspaces."""

    store: Store
    images: ImageStore
    fs: FileSystem
    leases: Leases
    workspaces: WorkspaceControl

    async def fresh(self, row: WorkspaceRow) -> tuple[WorkspaceRow, list[str]]:
        """Have the host save what it has. Return the new row, and what its copy still lacks."""
        if row.is_saved_whole:
            return row, []
        try:
            await self.workspaces.home_copies.save_now(row)
            await self.store.barrier()
        except Error as error:
            moment = spell_moment(row.saved.as_of_us / 1e6) if row.saved.at_us else "its start"
            return row, [f"changes after {moment} are missing: {error.text}"]
        row = await self.store.workspaces.get(row.id) or row
        return row, list(filter(None, [changing_warning(row.saved)]))

    async def listing(self, row: WorkspaceRow, path: str) -> WorkspaceFileList:
        """List what lies at a path of the home, or what was changed at a path outside of it.

        Raises:
            NotFoundError: nothing is saved there.
            ConflictError: the path lies in a mount.
        """
        home = home_of(row.owner.removesuffix(f" ({row.user_id})"), row.request)
        relative = path[2:] if path.partition("/")[0] == "~" else path
        whole = posixpath.normpath(posixpath.join(home, relative))
        for mount in row.request.mounts:
            if f"{whole}/".startswith(f"{mount.path}/"):
                raise ConflictError(
                    f"{whole:.200} lies in the mount at {mount.path}, of which workspace {row.name}"
                    " has no copy",
                    hint="hostctl volume get fetches from a volume; host directories stay on hosts",
                )
        row, warnings = await self.fresh(row)
        is_in_home = f"{whole}/".startswith(f"{home}/") and not row.request.has_home_of_job
        image = row.saved.home if is_in_home else row.saved.root
        inner = whole.removeprefix(home) if is_in_home else whole
        found = await self.entries(image, inner) if image else []
        if inner and not found:
            raise NotFoundError(
                "; ".join([f"workspace {row.name} has no saved file {whole:.200}", *warnings]),
                hint="the copy leaves out ~/.cache, /tmp and the image's own files;"
                f" hostctl workspace get {row.name} --list shows the home",
            )
        if image:
            await self.leases.renew(Lease(row.id, image, image))
        items = await asyncio.to_thread(lambda: [each.shown() for each in found])
        return WorkspaceFileList(items=items, save=image or "", warnings=warnings)

    async def lease_of(self, row: WorkspaceRow, save: str) -> Lease:
        """Return the lease of a listing's copy. Raises NotFoundError for any other image."""
        is_newest = save in (row.saved.home, row.saved.root)
        if not (is_newest or await self.store.read_leases.find(row.id, save)):
            raise NotFoundError(
                f"workspace {row.name} has no saved copy {save!r:.80}",
                hint="list or download the files again",
            )
        return Lease(row.id, save, save)

    async def entries(self, image: ImageId, path: str = "") -> list[Entry]:
        """Return the files, directories and links at and below a path of a saved copy."""
        await self.fs.have_index(image)

        def read() -> list[Entry]:
            found = entries_below(view_of(self.images, image).tree.root, path)
            return [each for each in found if stat.S_IFMT(each.node.mode) in _LISTED]

        return await asyncio.to_thread(read)
