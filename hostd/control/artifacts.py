"""The files that containers attach to their calls."""

from __future__ import annotations

import asyncio

from hostd.control.registration import digests_of
from hostd.control.services import Services
from hostd.errors import InvalidError, NotFoundError
from hostd.ids import Digest


async def _uploaded(services: Services, files: dict[str, str]) -> list[tuple[str, Digest, int]]:
    blobs = await digests_of(services, files.values())
    for path, name in files.items():
        if not path.isprintable() or {"", ".", ".."} & set(path.split("/")):
            raise InvalidError(f"artifact {path[:80]!r} has no plain relative path")
        if name not in blobs:
            raise NotFoundError(f"artifact {path[:80]} was not uploaded")
    return await asyncio.to_thread(
        lambda: [
            (path, blobs[name], services.cas.path(blobs[name]).stat().st_size)
            for path, name in files.items()
        ]
    )
