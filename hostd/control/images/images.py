"""Finding and deleting images."""

from __future__ import annotations

import asyncio

from hostd.control.images.image_expiry import drop_steps_of
from hostd.control.objects.repeats import repeatable
from hostd.control.services import Services
from hostd.errors import ConflictError, NotFoundError
from hostd.model import ImageInfo
from hostd.store import DeleteImage, ImageRow


def image_info(row: ImageRow) -> ImageInfo:
    """An image as the API shows it."""
    return ImageInfo(
        id=row.id,
        names=list(row.names),
        entries=row.entries,
        size_bytes=row.size_bytes,
        created_at_us=row.created_at_us,
        config=row.config,
        history=list(row.history),
    )


async def image_row(services: Services, ref: str) -> ImageRow:
    """An image by id, unique prefix or name; NotFoundError."""
    row = await services.store.images.find(ref)
    if row is None:
        raise NotFoundError(f"image {ref} is not known here", hint="hostctl image list shows all")
    return row


@repeatable
async def delete(services: Services, request_id: str, ref: str) -> ImageInfo:
    """Delete an image; ConflictError while a running app uses it."""
    row = await image_row(services, ref)
    users = [
        app.name
        for app in services.scheduler.apps()
        if app.state == "running" and any(f.image_id == row.id for f in app.functions)
    ]
    if users:
        raise ConflictError(
            f"image {row.id} is used by app {users[0]}", hint="stop the app first: hostctl app stop"
        )
    command = DeleteImage(image_id=row.id, at_us=services.clock.wall_us())
    await services.store.propose_once(command, request_id, image_info(row))
    await services.fs.forget_image(row.id)
    await drop_steps_of(services, row.id)
    await asyncio.to_thread(services.images.delete, row.id)
    return image_info(row)
