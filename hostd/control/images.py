"""Finding and deleting images."""

from __future__ import annotations

from hostd.control.services import Services
from hostd.errors import NotFoundError
from hostd.model import ImageInfo
from hostd.store import ImageRow


def _info(row: ImageRow) -> ImageInfo:
    return ImageInfo(
        id=row.id,
        names=list(row.names),
        entries=row.entries,
        size_bytes=row.size_bytes,
        created_at_us=row.created_at_us,
        config=row.config,
        history=list(row.history),
    )


async def _row(services: Services, ref: str) -> ImageRow:
    row = await services.store.images.find(ref)
    if row is None:
        raise NotFoundError(f"image {ref} is not known here", hint="hostctl image list shows all")
    return row
