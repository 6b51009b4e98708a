"""Routes for images."""

from __future__ import annotations

import asyncio
import re
from contextlib import aclosing

from aiohttp import web

from hostd.api.auth.admission import owner_of, request_id_of
from hostd.api.route import LINES, V1, Route, body_of, reply, reply_list
from hostd.api.routes.builds import follow
from hostd.api.services import services_of
from hostd.build.overlap import IMAGES_MAX, overlap
from hostd.control.apps.registration import readable_image
from hostd.control.images.image_expiry import prune
from hostd.control.images.images import delete, image_info, image_row
from hostd.errors import InvalidError
from hostd.memory import PIECE_BYTES
from hostd.model import BuildEvent, ImageInfo, OverlapReply, PushRequest
from hostd.model.disk import PruneReply, PruneRequest

NAME = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_./:-]{0,255}")


def _is_files(request: web.Request) -> bool:
    """Whether an archive has the files alone, without layers and configuration."""
    content = request.query.get("content", "image")
    if content not in ("image", "files"):
        raise InvalidError(f"content is {content[:40]!r}, expected image or files")
    return content == "files"


async def list_images(request: web.Request) -> web.Response:
    """GET /api/v1/images."""
    services = services_of(request)
    return reply_list([image_info(row) for row in await services.store.images.all()])


async def show_image(request: web.Request) -> web.Response:
    """GET /api/v1/images/{ref}."""
    services = services_of(request)
    return reply(image_info(await image_row(services, request.match_info["ref"])))


async def delete_image(request: web.Request) -> web.Response:
    """DELETE /api/v1/images/{ref}: refused while a running app uses it."""
    services, request_id = services_of(request), await request_id_of(request)
    return reply(await delete(services, request_id, request.match_info["ref"]))


async def prune_images(request: web.Request) -> web.Response:
    """POST /api/v1/images/prune."""
    return reply(await prune(services_of(request), await body_of(request, PruneRequest)))


async def import_image(request: web.Request) -> web.Response:
    """POST /api/v1/images/import: the body is an archive; the images that were in it."""
    services = services_of(request)
    name = request.query.get("name")
    if name is not None and NAME.fullmatch(name) is None:
        raise InvalidError(f"name {name[:80]!r} cannot be an image's")
    pieces = request.content.iter_chunked(PIECE_BYTES)
    images = await services.builder.exchange.read(pieces, name=name, is_files=_is_files(request))
    return reply_list([image_info(await image_row(services, image)) for image in images])


async def export_image(request: web.Request) -> web.StreamResponse:
    """GET /api/v1/images/{ref}/archive: for docker, podman and skopeo; or its files alone."""
    services = services_of(request)
    row = await image_row(services, request.match_info["ref"])
    exchange = services.builder.exchange
    response = web.StreamResponse(headers={"Content-Type": "application/x-tar"})
    source = exchange.files(row) if _is_files(request) else exchange.archive(row)
    async with aclosing(source) as pieces:
        # Whatever keeps it from being exported is an answer of its own, not half an archive.
        first = await anext(pieces)
        await response.prepare(request)
        await response.write(first)
        async for piece in pieces:
            await response.write(piece)
    await response.write_eof()
    return response


async def push_image(request: web.Request) -> web.StreamResponse:
    """POST /api/v1/images/{ref}/push: JSON lines of BuildEvent."""
    services = services_of(request)
    row = await image_row(services, request.match_info["ref"])
    wanted = await body_of(request, PushRequest)
    return await follow(request, services.builder.push(row, wanted, owner_of(request)))


async def compare_images(request: web.Request) -> web.Response:
    """GET /api/v1/images/overlap?image=…&image=…: what the images share."""
    services = services_of(request)
    refs = request.query.getall("image", [])
    if not 2 <= len(refs) <= IMAGES_MAX:
        raise InvalidError(f"{len(refs)} images are named, expected 2 to {IMAGES_MAX}")
    images = [await readable_image(services, ref) for ref in refs]
    trees = [await asyncio.to_thread(services.images.tree, image) for image in images]
    parts = await asyncio.to_thread(overlap, trees)
    return reply(OverlapReply(images=[*images], parts=parts))


ROUTES = (
    Route(
        "POST",
        V1 + "/images/prune",
        prune_images,
        "Delete the cached build steps and unnamed images that nothing needs",
        request=PruneRequest,
        reply=PruneReply,
        role="operator",
    ),
    Route(
        "POST",
        V1 + "/images/import",
        import_image,
        "Import images from an archive",
        reply=ImageInfo,
        many=True,
    ),
    Route(
        "GET",
        V1 + "/images/overlap",
        compare_images,
        "Files and bytes that images share",
        reply=OverlapReply,
    ),
    Route(
        "GET",
        V1 + "/images/{ref}/archive",
        export_image,
        "Export an image as an archive",
        media="application/x-tar",
    ),
    Route(
        "POST",
        V1 + "/images/{ref}/push",
        push_image,
        "Push an image to a registry and follow the log",
        request=PushRequest,
        reply=BuildEvent,
        media=LINES,
    ),
    Route("GET", V1 + "/images", list_images, "List images", reply=ImageInfo, many=True),
    Route(
        "GET",
        V1 + "/images/{ref}",
        show_image,
        "Show an image by id or name",
        reply=ImageInfo,
    ),
    Route("DELETE", V1 + "/images/{ref}", delete_image, "Delete an image", reply=ImageInfo),
)
