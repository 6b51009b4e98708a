"""The files that containers attach to their calls."""

from __future__ import annotations

import asyncio

from hostd.control.apps.registration import digests_of
from hostd.control.services import Services
from hostd.errors import InvalidError, NotFoundError
from hostd.ids import ContainerId, Digest
from hostd.model import NewArtifacts
from hostd.store.artifacts import AddArtifacts


async def add(services: Services, caller: ContainerId, wanted: NewArtifacts) -> None:
    """Attach uploaded files to the calls whose inputs a container has."""
    places = services.scheduler.places_of(caller, wanted.inputs)
    if not places:
        raise NotFoundError(f"container {caller} does not work on {wanted.inputs[0][:80]}")
    files = await _uploaded(services, wanted.files)
    for call_id, number in places:
        folder = "" if number is None else f"{number}/"
        named = tuple((folder + path, blob, size) for path, blob, size in files)
        at_us = services.clock.wall_us()
        await services.store.propose(AddArtifacts(at_us=at_us, call_id=call_id, files=named))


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
