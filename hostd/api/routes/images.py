"""Routes for images."""

from __future__ import annotations

import asyncio
import re

from aiohttp import web
from msgspec.structs import replace

from hostd.api.auth.admission import RequestId, owner_of, warn
from hostd.api.auth.image_access import check_image
from hostd.api.auth.image_variables import as_visible, check_may_export
from hostd.api.auth.names import (
    image_names_for,
    readable_image,
    requested_image,
    warn_of_shadow,
)
from hostd.api.auth.ownership import is_exempt, may_access
from hostd.api.auth.sandbox_border import image_user
from hostd.api.file_stream import send_stream
from hostd.api.forwarding import outlast_lead
from hostd.api.pages import PAGE_QUERY, read_page
from hostd.api.route import LINES, body_of, reply_list, route
from hostd.api.routes.builds import follow
from hostd.api.upload_relay import UploadRelay
from hostd.build import Builder
from hostd.build.overlap import IMAGES_MAX, overlap
from hostd.build.ownership import find_image, thing_of
from hostd.control.images.build_targets import BuildTargets
from hostd.control.images.image_expiry import ImageExpiry
from hostd.control.images.image_names import ImageNames
from hostd.control.images.images import ImageCatalog, image_info, image_row
from hostd.control.lifecycle import Lifecycle
from hostd.errors import InvalidError
from hostd.fs import FileSystem, ImageStore
from hostd.memory import PIECE_BYTES
from hostd.model import BuildEvent, ImageInfo, OverlapReply, PushRequest
from hostd.model.disk import PruneReply, PruneRequest
from hostd.store import Store
from hostd.store.access.rule import grants_of
from hostd.store.images import ImageKey, ImageRow

NAME = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_./:-]{0,255}")


def _is_files(request: web.Request) -> bool:
    """Whether an archive has the files alone, without layers and configuration."""
    content = request.query.get("content", "image")
    if content not in ("image", "files"):
        raise InvalidError(f"content is {content[:40]!r}, expected image or files")
    return content == "files"


async def _with_owners(
    store: Store, request: web.Request, infos: list[ImageInfo]
) -> list[ImageInfo]:
    ids = [each.id for each in infos]
    names = await ImageNames.read(store, owner_of(request), ids)
    users = await store.image_owners.users(ids)
    return [
        replace(
            each,
            names=names.names_of(each.id, with_private=is_exempt(request)),
            owners=names.owners_of(each.id),
            used_by=users.get(each.id, []),
            shared_with=grants_of(store, names.thing(each.id)),
        )
        for each in infos
    ]


@route("GET /images", public=True, reply=ImageInfo, many=True, query=PAGE_QUERY)
async def list_images(store: Store, image_store: ImageStore, request: web.Request) -> web.Response:
    """List the images that the caller may use."""

    async def visible(rows: list[ImageRow]) -> list[ImageRow]:
        makers = await store.image_owners.makers([row.id for row in rows])
        things = {row.id: thing_of(row.id, makers.get(row.id, ())) for row in rows}
        return [row for row in rows if may_access(request, things[row.id], "read")]

    rows, cursor = await read_page(
        request,
        store.images.page,
        visible,
        key_of=lambda row: (row.created_at_us, row.id),
        key_type=ImageKey,
    )
    infos = await asyncio.to_thread(lambda: [image_info(row, image_store) for row in rows])
    infos = await _with_owners(store, request, infos)
    return reply_list(await as_visible(request, image_store, infos), cursor)


@route("GET /images/{ref}", public=True, containers=image_user)
async def show_image(
    store: Store, image_store: ImageStore, builder: Builder, request: web.Request, ref: str
) -> ImageInfo:
    """Show an image by id or name."""
    row = await requested_image(store, request, ref)
    info = await asyncio.to_thread(image_info, row, image_store)
    info = replace(info, architecture=await builder.image_architectures.of(row.id))
    infos = await _with_owners(store, request, [info])
    return (await as_visible(request, image_store, infos))[0]


@route("DELETE /images/{ref}", public=False, event="deleted image {}")
async def delete_image(
    store: Store,
    image_catalog: ImageCatalog,
    request: web.Request,
    request_id: RequestId,
    ref: str,
) -> ImageInfo:
    """Delete an image.

    This is refused while any work uses the image, or a kept job needs it.
    """
    who = owner_of(request)
    if (row := await find_image(store, ref, who)) is not None:
        names = await image_names_for(request)
        if who not in names.owners_of(row.id):
            await check_image(request, row.id, "change")
    info = await image_catalog.delete(request_id, ref, who)
    colleagues = " and ".join(each for each in info.owners if each != who)
    if colleagues and who in info.owners:
        warn(request, f"image {info.id} is no longer yours, and stays for {colleagues}")
    elif colleagues:
        warn(request, f"the deleted image {ref} belonged to {colleagues}")
    return info


@route(
    "POST /images/prune",
    public=False,
    grows=True,
    role="operator",
    event="pruned unnamed images and build steps",
)
async def prune_images(image_expiry: ImageExpiry, wanted: PruneRequest) -> PruneReply:
    """Delete the cached build steps and unnamed images that nothing needs."""
    return await image_expiry.prune(wanted)


@route(
    "POST /images/import",
    public=False,
    grows=True,
    reply=ImageInfo,
    many=True,
    event="imported images",
)
async def import_image(
    lifecycle: Lifecycle,
    store: Store,
    builder: Builder,
    build_targets: BuildTargets,
    relay: UploadRelay,
    request: web.Request,
) -> web.StreamResponse:
    """Import images from an archive.

    The body is the archive.
    """
    name = request.query.get("name")
    if name is not None and NAME.fullmatch(name) is None:
        raise InvalidError(f"name {name[:80]!r} cannot be an image's")
    is_files = _is_files(request)
    warn_of_shadow(request, await image_names_for(request, with_makers=False), name)

    async def unpack() -> web.Response:
        pieces = request.content.iter_chunked(PIECE_BYTES)
        owner = owner_of(request)
        preferred = (await build_targets.of_work(None, owner)).able[0]
        images = await builder.exchange.read(
            pieces, name=name, is_files=is_files, owner=owner, architecture=preferred
        )
        infos = [image_info(await image_row(store, image)) for image in images]
        return reply_list(await _with_owners(store, request, infos))

    outlast_lead(lifecycle, request)
    return await relay.answer(request, unpack, size=None)  # The archive may be compressed.


@route("GET /images/{ref}/archive", public=False, grows=True, media="application/x-tar")
async def export_image(
    lifecycle: Lifecycle,
    store: Store,
    image_store: ImageStore,
    builder: Builder,
    request: web.Request,
    ref: str,
) -> web.StreamResponse:
    """Export an image as an archive.

    The archive is one for docker, podman and skopeo, or holds only the image's files.
    """
    row = await requested_image(store, request, ref)
    await check_may_export(request, image_store, row.id)
    exchange = builder.exchange
    response = web.StreamResponse(headers={"Content-Type": "application/x-tar"})
    source = exchange.files(row) if _is_files(request) else exchange.archive(row)
    outlast_lead(lifecycle, request)
    return await send_stream(request, response, source)


@route(
    "POST /images/{ref}/push",
    public=False,
    request=PushRequest,
    reply=BuildEvent,
    media=LINES,
    event="pushed image {}",
)
async def push_image(
    lifecycle: Lifecycle, store: Store, builder: Builder, request: web.Request, ref: str
) -> web.StreamResponse:
    """Push an image to a registry and follow the log."""
    row = await requested_image(store, request, ref)
    wanted = await body_of(request, PushRequest)
    outlast_lead(lifecycle, request)
    return await follow(request, builder.push(row, wanted, owner_of(request)))


@route("GET /images/overlap", public=False, grows=True)
async def compare_images(
    store: Store, image_store: ImageStore, fs: FileSystem, request: web.Request
) -> OverlapReply:
    """Files and bytes that images share."""
    refs = request.query.getall("image", [])
    if not 2 <= len(refs) <= IMAGES_MAX:
        raise InvalidError(f"{len(refs)} images are named, expected 2 to {IMAGES_MAX}")
    images = [await readable_image(store, fs, request, ref) for ref in refs]
    trees = [await asyncio.to_thread(image_store.tree, image) for image in images]
    parts = await asyncio.to_thread(overlap, trees)
    return OverlapReply(images=[*images], parts=parts)
