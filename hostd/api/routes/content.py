"""Routes for the store of content: what is in it, what is read, verification and garbage."""

from __future__ import annotations

import asyncio
import os
import re
from collections.abc import Sequence
from contextlib import aclosing

from aiohttp import web

from hostd.api.route import LINES, V1, Route, body_of, line_of, reply, reply_list, start_lines
from hostd.api.services import services_of
from hostd.control.apps.registration import readable_image
from hostd.control.services import Services
from hostd.control.storage.disk_usage import disk_usage
from hostd.errors import InvalidError
from hostd.ids import ImageId
from hostd.model import (
    CollectReply,
    CollectRequest,
    FileRead,
    ImageReads,
    StoreInfo,
    VerifyProgress,
)
from hostd.model.disk import DiskUsage
from hostd.store import TraceRow

_IMAGE_ID = re.compile(r"im-[0-9a-z]{26}")


async def image_reads(request: web.Request) -> web.Response:
    """GET /api/v1/images/{ref}/reads: files that starts of functions read, in order."""
    services = services_of(request)
    image = await readable_image(services, request.match_info["ref"])
    rows = await services.store.traces.of(image)
    return reply_list(await asyncio.to_thread(_reads, services, image, rows) if rows else [])


def _reads(services: Services, image: ImageId, rows: Sequence[TraceRow]) -> list[ImageReads]:
    """In a thread: node numbers become paths."""
    reader = services.images.open_index(image)
    wanted = {nid for row in rows for nid in row.reads}
    paths = {nid: path for path, nid in reader.walk() if nid in wanted}
    total = max(1, services.images.manifest(image).size_bytes)
    found = []
    for row in rows:
        files = [
            FileRead(path=os.fsdecode(paths[nid]), size_bytes=reader.stat(nid).size)
            for nid in row.reads
            if nid in paths
        ]
        size = sum(file.size_bytes for file in files)
        found.append(
            ImageReads(
                id=image,
                function=row.function,
                recorded_at_us=row.at_us,
                files=files,
                bytes=size,
                share=size / total,
            )
        )
    return found


async def show_store(request: web.Request) -> web.Response:
    """GET /api/v1/cas."""
    services = services_of(request)
    use = await services.keeper.use()
    return reply(
        StoreInfo(
            id=services.host_id,
            blobs=use.blobs,
            bytes=use.bytes,
            partial=use.partial,
            quarantined=use.quarantined,
            images=use.images,
            budget_bytes=use.budget_bytes,
        )
    )


async def show_disk(request: web.Request) -> web.Response:
    """GET /api/v1/disk: it looks at every file."""
    return reply(await disk_usage(services_of(request)))


async def collect_garbage(request: web.Request) -> web.Response:
    """POST /api/v1/cas/gc."""
    services = services_of(request)
    wanted = await body_of(request, CollectRequest)
    deleted = [ImageId(each) for each in wanted.images if _IMAGE_ID.fullmatch(each)]
    if len(deleted) < len(wanted.images):
        raise InvalidError("images has something that is no image's whole id")
    if deleted:
        await services.store.barrier()
    done = await services.keeper.collect(
        grace_s=wanted.grace_s, dry_run=wanted.dry_run, deleted=deleted
    )
    return reply(
        CollectReply(
            id=services.host_id,
            blobs=done.blobs,
            bytes=done.bytes,
            images=done.images,
            kept=done.kept,
            young=done.young,
            dry_run=wanted.dry_run,
        )
    )


async def verify_store(request: web.Request) -> web.StreamResponse:
    """POST /api/v1/cas/verify: JSON lines of VerifyProgress; ends when the client goes."""
    response = await start_lines(request)
    async with aclosing(services_of(request).keeper.verify()) as parts:
        async for found in parts:
            progress = VerifyProgress(
                blobs=found.blobs,
                bytes=found.bytes,
                damaged=list(found.damaged),
                healed=found.healed,
                done=found.done,
            )
            await response.write(line_of(progress))
    await response.write_eof()
    return response


ROUTES = (
    Route(
        "GET",
        V1 + "/images/{ref}/reads",
        image_reads,
        "Files of an image that starts of functions read, in order",
        reply=ImageReads,
        many=True,
    ),
    Route(
        "GET",
        V1 + "/disk",
        show_disk,
        "What fills the host's disk, and whose it is",
        reply=DiskUsage,
        role="operator",
        here=True,
    ),
    Route("GET", V1 + "/cas", show_store, "What lies in the host's store", reply=StoreInfo),
    Route(
        "POST",
        V1 + "/cas/gc",
        collect_garbage,
        "Delete blobs that nobody needs",
        request=CollectRequest,
        reply=CollectReply,
        role="operator",
    ),
    Route(
        "POST",
        V1 + "/cas/verify",
        verify_store,
        "Hash every blob; damaged ones are replaced",
        reply=VerifyProgress,
        media=LINES,
        role="operator",
    ),
)
