"""Finding and deleting images."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from functools import partial

from msgspec.structs import replace

from hostd.build.ownership import find_image, private_namesake
from hostd.clock import Clock
from hostd.control.images.image_expiry import ImageExpiry
from hostd.control.images.image_names import ImageNames
from hostd.control.images.image_titles import small_text, title_of
from hostd.control.objects.repeats import repeatable
from hostd.control.work.guards import WorkGuards
from hostd.control.work.kinds.kind import Resource
from hostd.errors import NotFoundError
from hostd.fs import FileSystem, ImageStore
from hostd.model import ImageInfo
from hostd.shared.addresses import hide_passwords
from hostd.store import DeleteImage, ImageRow, Store
from hostd.store.access.image_owners import DisownImage


def image_info(row: ImageRow, images: ImageStore | None = None) -> ImageInfo:
    """An image as the API shows it. With ``images`` it blocks, to read its requirements files."""
    read = partial(small_text, images, row.id) if images is not None else None
    # An image that was pulled, imported or built long ago may have passwords in its addresses.
    history = [hide_passwords(each) for each in row.history]
    env = {name: hide_passwords(value) for name, value in row.config.env.items()}
    return ImageInfo(
        id=row.id,
        names=list(row.names),
        entries=row.entries,
        size_bytes=row.size_bytes,
        created_at_us=row.created_at_us,
        config=replace(row.config, env=env),
        history=history,
        title=title_of(history, read),
    )


async def image_row(store: Store, ref: str, who: str = "") -> ImageRow:
    """An image by id, unique prefix or name; NotFoundError."""
    row = await find_image(store, ref, who)
    if row is None:
        unknown = NotFoundError(
            f"image {ref} is not known here", hint="hostctl image list shows all"
        )
        raise await private_namesake(store, ref, who) or unknown
    return row


@dataclass(frozen=True)
class ImageCatalog:
    """Deletes images that nothing uses."""

    store: Store
    clock: Clock
    images: ImageStore
    fs: FileSystem
    guards: WorkGuards
    image_expiry: ImageExpiry

    @repeatable
    async def delete(self, request_id: str, ref: str, who: str) -> ImageInfo:
        """Delete an image, or only this person's names for one that colleagues own too.

        Raises:
            ConflictError: any work uses the image, or a kept job needs it.
        """
        row = await image_row(self.store, ref, who)
        owners = (await ImageNames.read(self.store, who)).owners_of(row.id)
        info = replace(image_info(row), owners=owners)
        if who in owners and len(owners) > 1:
            disown = DisownImage(image_id=row.id, owner=who, at_us=self.clock.wall_us())
            await self.store.propose_once(disown, request_id, info)
            return info
        uses = await self.guards.check_deletion(Resource("image", row.id, row.id))
        command = DeleteImage(image_id=row.id, at_us=self.clock.wall_us())
        await self.store.propose_once(command, request_id, info)
        if any(not each.containers for each in uses):
            # A deleted workspace may be restored. Garbage collection frees the image later.
            return info
        await self.fs.forget_image(row.id)
        await self.image_expiry.drop_steps_of(row.id)
        await asyncio.to_thread(self.images.delete, row.id)
        return info
