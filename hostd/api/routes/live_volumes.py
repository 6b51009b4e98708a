"""Routes for live volumes: where they are, moving them, and changing a volume's kind."""

from __future__ import annotations

from aiohttp import web

from hostd.api.auth import owner_rules
from hostd.api.auth.border import own_object
from hostd.api.route import route
from hostd.api.routes.events import note_change
from hostd.control.objects.live_volumes import LiveVolumeControl
from hostd.model.live_volumes import LiveVolumeInfo, VolumeKind, VolumeKindInfo, VolumeMove


@route("GET /volumes/{id}/kind", public=False, containers=own_object, rule=owner_rules.object_user)
async def show_volume_kind(live: LiveVolumeControl, volume_id: str) -> VolumeKindInfo:
    """Show the kind of a volume, and a live one's host, users and warnings."""
    return await live.kind_of(volume_id)


@route(
    "PUT /volumes/{id}/kind",
    public=False,
    grows=True,
    rule=owner_rules.object_owner,
    event="changed the kind of {}",
)
async def set_volume_kind(
    live: LiveVolumeControl, request: web.Request, volume_id: str, wanted: VolumeKind
) -> VolumeKindInfo:
    """Make a volume live or versioned.

    It keeps its files and versions. No work may have it mounted.
    """
    old = await live.kind_of(volume_id)
    await live.set_kind(volume_id, wanted.live)
    new = await live.kind_of(volume_id)
    note_change(request, "kind", *("live" if each.live else "versioned" for each in (old, new)))
    return new


@route(
    "POST /volumes/{id}/move",
    public=False,
    grows=True,
    rule=owner_rules.object_owner,
    event="moved {}",
)
async def move_live_volume(
    live: LiveVolumeControl, request: web.Request, volume_id: str, wanted: VolumeMove
) -> LiveVolumeInfo:
    """Move a live volume to another host."""
    old = (await live.kind_of(volume_id)).live
    moved = await live.move(volume_id, wanted)
    note_change(request, "host", old.host if old else None, moved.host)
    return moved
