"""Keeps a workspace's volumes in step with the requests that its programs make.

A person who writes a file and then submits a job expects the job to read it, and after waiting for
the job expects its results. Both happen on the workspace's own host, which gets its requests first.
"""

from __future__ import annotations

import asyncio
import contextlib
from typing import Final

from aiohttp import web

from hostd.api.auth.admission import is_from_host, warn, workspace_of
from hostd.api.problems import Handler
from hostd.api.route import endpoint_of
from hostd.errors import Error
from hostd.runtime.attachments import Attachments
from hostd.runtime.volumes.attached_volume import AttachedVolume

REFRESH_TIMEOUT_S: Final = 4.0
"""An answer waits so long for the volumes. They go on following after that."""


async def commit_first(
    attachments: Attachments, request: web.Request, handler: Handler
) -> web.StreamResponse:
    """Commit the caller's volumes before a route whose work may read them."""
    if (endpoint := endpoint_of(request)) is not None and endpoint.route.reads_volumes:
        for volume in _volumes_of(attachments, request):
            try:
                await volume.commit()
            except (Error, OSError) as error:
                why = error.text if isinstance(error, Error) else error.strerror
                warn(
                    request, f"others do not see your latest changes in {volume.mount.path}: {why}"
                )
    return await handler(request)


async def refresh_before_answer(
    attachments: Attachments, request: web.Request, response: web.StreamResponse
) -> None:
    """Show the caller the newest files before it learns that something has written them."""
    if (endpoint := endpoint_of(request)) is not None and endpoint.route.reports_writes:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(REFRESH_TIMEOUT_S):
                for volume in _volumes_of(attachments, request):
                    await volume.refresh(is_awaited=True)


def _volumes_of(attachments: Attachments, request: web.Request) -> list[AttachedVolume]:
    """Return the volumes of the asking workspace; for a route of one volume, only that one."""
    if not (workspace := workspace_of(request)) or is_from_host(request):
        return []
    volumes = attachments.followed(workspace)
    if "/volumes/" in request.path:
        return [each for each in volumes if each.mount.volume_id == request.match_info["id"]]
    return volumes
