"""Routes for the store of content: what is in it, what is read, verification and garbage."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Sequence
from contextlib import aclosing

from aiohttp import web

from hostd.api.auth.names import readable_image
from hostd.api.route import LINES, line_of, route, start_lines
from hostd.control.storage.accounts.accounts import StorageAccounts, unless_it_fails
from hostd.control.storage.disk_usage import DiskReport
from hostd.errors import InvalidError
from hostd.fs import FileSystem, ImageStore, StoreKeeper
from hostd.fs.garbage import GRACE_S
from hostd.ids import HostId, ImageId
from hostd.model import (
    CollectReply,
    CollectRequest,
    FileRead,
    ImageReads,
    StoreInfo,
    VerifyProgress,
)
from hostd.model.disk import DiskUsage
from hostd.shared.file_names import spell
from hostd.store import Store, TraceRow

_IMAGE_ID = re.compile(r"im-[0-9a-z]{26}")


@route("GET /images/{ref}/reads", public=False, grows=True)
async def image_reads(
    store: Store, images: ImageStore, fs: FileSystem, request: web.Request, ref: str
) -> list[ImageReads]:
    """Files of an image that starts of functions read, in order."""
    image = await readable_image(store, fs, request, ref)
    rows = await store.traces.of(image)
    return await asyncio.to_thread(_reads, images, image, rows) if rows else []


def _reads(images: ImageStore, image: ImageId, rows: Sequence[TraceRow]) -> list[ImageReads]:
    """In a thread: node numbers become paths."""
    reader = images.open_index(image)
    wanted = {nid for row in rows for nid in row.reads}
    paths = {nid: path for path, nid in reader.walk() if nid in wanted}
    total = max(1, images.manifest(image).size_bytes)
    found = []
    for row in rows:
        files = [
            FileRead(path=spell(paths[nid]), size_bytes=reader.stat(nid).size)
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


@route("GET /cas", public=False, grows=True)
async def show_store(host_id: HostId, keeper: StoreKeeper) -> StoreInfo:
    """What lies in the host's store."""
    use = await keeper.use()
    return StoreInfo(
        id=host_id,
        blobs=use.blobs,
        bytes=use.bytes,
        partial=use.partial,
        quarantined=use.quarantined,
        images=use.images,
        budget_bytes=use.budget_bytes,
    )


@route("GET /disk", public=False, grows=True, role="operator", here=True)
async def show_disk(disk_report: DiskReport) -> DiskUsage:
    """What fills the host's disk, and whose it is.

    The host examines every file for this.
    """
    return await disk_report.disk_usage()


@route("POST /cas/gc", public=False, grows=True, role="operator", event="cleaned the store")
async def collect_garbage(
    store: Store,
    host_id: HostId,
    keeper: StoreKeeper,
    accounts: StorageAccounts,
    wanted: CollectRequest,
) -> CollectReply:
    """Delete blobs that nobody needs."""
    deleted = [ImageId(each) for each in wanted.images if _IMAGE_ID.fullmatch(each)]
    if len(deleted) < len(wanted.images):
        raise InvalidError("images has something that is no image's whole id")
    if deleted:
        await store.barrier()
    done = await keeper.collect(
        grace_s=wanted.grace_s,
        dry_run=wanted.dry_run,
        deleted=deleted,
        spare=not (deleted or wanted.keeps_caches),
    )
    if wanted.grace_s < GRACE_S and store.cluster.is_leader and not wanted.dry_run:
        with unless_it_fails():
            await accounts.discard_older_uploads(None, wanted.grace_s)  # Their content is going.
    return CollectReply(
        id=host_id,
        blobs=done.blobs,
        bytes=done.bytes,
        images=done.images,
        kept=done.kept,
        young=done.young,
        dry_run=wanted.dry_run,
    )


@route(
    "POST /cas/verify",
    public=False,
    reply=VerifyProgress,
    media=LINES,
    role="operator",
    event="verified the store",
)
async def verify_store(keeper: StoreKeeper, request: web.Request) -> web.StreamResponse:
    """Hash every blob; damaged ones are replaced.

    The check ends when the client leaves.
    """
    response = await start_lines(request)
    async with aclosing(keeper.verify()) as parts:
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
