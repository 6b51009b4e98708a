"""Routes for workspaces. ``{id}`` is an id, or the name of one of the caller's own."""

from __future__ import annotations

from aiohttp import web

from hostd.api.auth.admission import Who, check_may
from hostd.api.auth.ownership import check_attachments
from hostd.api.downloads import Downloads
from hostd.api.file_stream import OFFSET_QUERY, StoredFile
from hostd.api.route import IS_LEADERLESS, route
from hostd.api.routes.events import note_differences
from hostd.control.work.homes.files import WorkspaceFiles
from hostd.control.work.homes.images import WorkspaceImages
from hostd.control.work.workspaces import WorkspaceControl
from hostd.ids import ImageId
from hostd.model.job_files import JobFileSelection
from hostd.model.workspaces import (
    WorkspaceFileList,
    WorkspaceImage,
    WorkspaceImageRequest,
    WorkspaceInfo,
    WorkspaceMove,
    WorkspaceRequest,
    WorkspaceUpdate,
)
from hostd.peer import Cluster
from hostd.store import Store


@route(
    "GET /workspaces",
    public=False,
    without_leader=True,
    query=(
        ("deleted", "1: those that can be restored, in place of the others"),
        ("all", "1: for an admin, those of all people"),
    ),
)
async def list_workspaces(
    store: Store, workspaces: WorkspaceControl, request: web.Request, who: Who
) -> list[WorkspaceInfo]:
    """List the caller's workspaces."""
    is_deleted = request.query.get("deleted") == "1"
    if is_all := request.query.get("all") == "1":
        check_may(request, "admin")
    return [
        await workspaces.info_of(row.id)
        for row in await store.workspaces.all()
        if (is_all or row.owner == who.name) and bool(row.deleted_at_us) == is_deleted
    ]


@route("POST /workspaces", public=False, status=201, event="created workspace {}")
async def create_workspace(
    workspaces: WorkspaceControl, request: web.Request, who: Who, wanted: WorkspaceRequest
) -> WorkspaceInfo:
    """Create a workspace without starting it."""
    await check_attachments(request, wanted.secrets, wanted.mounts)
    return await workspaces.create(who, wanted)


@route("GET /workspaces/{id}", public=False, without_leader=True)
async def show_workspace(workspaces: WorkspaceControl, who: Who, ref: str) -> WorkspaceInfo:
    """Show a workspace."""
    return await workspaces.info_of((await workspaces.find(who, ref)).id)


@route(
    "POST /workspaces/{id}/start",
    public=False,
    without_leader=True,
    grows=True,
    event="connected to workspace {}",
)
async def start_workspace(
    cluster: Cluster, workspaces: WorkspaceControl, request: web.Request, who: Who, ref: str
) -> WorkspaceInfo:
    """Start a workspace unless it runs, and answer when it does."""
    row = await workspaces.find(who, ref)
    if IS_LEADERLESS not in request:
        await workspaces.note_connection(who, row)
    if (found := await workspaces.info_of(row.id)).state == "running":
        return found
    if IS_LEADERLESS in request:
        raise cluster.no_leader_error()
    return await workspaces.start(row.id, who.workspace)


@route("POST /workspaces/{id}/stop", public=False, grows=True, event="stopped workspace {}")
async def stop_workspace(workspaces: WorkspaceControl, who: Who, ref: str) -> WorkspaceInfo:
    """Stop a workspace, and answer when its files are saved."""
    return await workspaces.stop(await workspaces.find(who, ref), f"{who.name} stopped it")


@route("POST /workspaces/{id}/move", public=False, grows=True, event="moved workspace {}")
async def move_workspace(
    workspaces: WorkspaceControl, who: Who, ref: str, wanted: WorkspaceMove
) -> WorkspaceInfo:
    """Stop a workspace, and let it start on another host from now on."""
    return await workspaces.move(await workspaces.find(who, ref), wanted)


@route("DELETE /workspaces/{id}", public=False, grows=True, event="deleted workspace {}")
async def delete_workspace(workspaces: WorkspaceControl, who: Who, ref: str) -> WorkspaceInfo:
    """Stop and delete a workspace. It can be restored for a day."""
    return await workspaces.mark(await workspaces.find(who, ref), is_deleted=True)


@route("POST /workspaces/{id}/restore", public=False, grows=True, event="restored workspace {}")
async def restore_workspace(workspaces: WorkspaceControl, who: Who, ref: str) -> WorkspaceInfo:
    """Bring a deleted workspace back."""
    row = await workspaces.find(who, ref, is_deleted=True)
    return await workspaces.mark(row, is_deleted=False)


@route(
    "POST /workspaces/{id}/purge", public=False, grows=True, event="gave up deleted workspace {}"
)
async def purge_workspace(workspaces: WorkspaceControl, who: Who, ref: str) -> WorkspaceInfo:
    """Give up a deleted workspace."""
    return await workspaces.purge(await workspaces.find(who, ref, is_deleted=True))


@route("POST /workspaces/{id}/update", public=False, event="changed workspace {}")
async def update_workspace(
    workspaces: WorkspaceControl, request: web.Request, who: Who, ref: str, wanted: WorkspaceUpdate
) -> WorkspaceInfo:
    """Change a workspace's volumes, secrets, resources or idle time."""
    row = await workspaces.find(who, ref)
    await check_attachments(request, wanted.secrets, wanted.mounts)
    changed = await workspaces.update(row, wanted)
    new = await workspaces.find(who, row.id)
    note_differences(request, row.request, new.request, is_private=True)
    return changed


@route(
    "GET /workspaces/{id}/files",
    public=False,
    grows=True,
    role="user",
    query=(("path", "only this file or directory; relative to the home, or absolute"),),
)
async def list_workspace_files(
    files: WorkspaceFiles, request: web.Request, who: Who, ref: str
) -> WorkspaceFileList:
    """List a workspace's saved files. One that runs is saved first."""
    return await files.listing(await files.workspaces.find(who, ref), request.query.get("path", ""))


@route(
    "POST /workspaces/{id}/files/batch",
    public=False,
    sends_files=True,
    grows=True,
    media="application/octet-stream",
    query=(("save", "the save of a listing"), *OFFSET_QUERY),
    event="downloaded files of workspace {}",
)
async def read_workspace_files(
    files: WorkspaceFiles,
    downloads: Downloads,
    request: web.Request,
    who: Who,
    ref: str,
    body: JobFileSelection,
) -> web.StreamResponse:
    """Download saved files of a workspace, in the same form as those of a job."""
    row, wanted = await files.workspaces.find(who, ref), set(body.paths)
    lease = await files.lease_of(row, request.query.get("save", ""))
    found = await files.entries(ImageId(lease.content), min(wanted) if len(wanted) == 1 else "")
    chosen = [StoredFile(e.shown(), e.node) for e in found if e.is_file and e.path in wanted]
    return await downloads.send_files(request, chosen, lease)


@route(
    "POST /workspaces/{id}/image",
    public=False,
    grows=True,
    status=201,
    event="made an image of workspace {}",
)
async def make_workspace_image(
    workspaces: WorkspaceControl,
    images: WorkspaceImages,
    request: web.Request,
    who: Who,
    ref: str,
    wanted: WorkspaceImageRequest,
) -> WorkspaceImage:
    """Make an image of what is installed in a workspace, without its home."""
    row = await workspaces.find(who, ref)
    return await images.make(row, wanted.name, who.name)
