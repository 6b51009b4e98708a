"""Finds the host directories and buckets that would keep a workspace from starting."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import PurePosixPath

from hostd.errors import Error
from hostd.model import HostMount, VolumeMount
from hostd.model.allocations import HeldAllocation
from hostd.model.workspaces import WorkspaceRequest
from hostd.runtime.attachments import Attachments
from hostd.store.identity import subject_of
from hostd.workspace.furnishing import home_of


async def lost_mounts(
    attachments: Attachments,
    held: HeldAllocation,
    request: WorkspaceRequest,
    notify: Callable[[str], None],
) -> dict[str, str]:
    """Try each mount alone, and return a notice for the path of each one that fails.

    A directory that holds the home is never left out, because an empty home in its place would
    look like a loss, and would hide what is written to it once the directory is back.
    """
    home, lost = PurePosixPath(home_of(held.owner, request)), {}
    for mount in request.mounts:
        if isinstance(mount, VolumeMount) or home.is_relative_to(mount.path):
            continue
        try:
            access = await attachments.directory_access([mount], held.owner, notify)
            subject = subject_of(request.environment, held.owner)
            await attachments.attach(held.id, subject=subject, mounts=[mount], access=access)
        except Error as error:
            option = "--remove-host-dir" if isinstance(mount, HostMount) else "--remove-volume"
            lost[mount.path] = (
                f"it has started without {mount.path}: {error.text};"
                f" hostctl workspace update {request.name} {option} {mount.path} accepts that"
            )
        finally:
            await attachments.detach(held.id)
    return lost
