"""The files that containers attach to their calls."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass

from hostd.clock import Clock
from hostd.control.objects.values import Uploads
from hostd.errors import InvalidError, NotFoundError
from hostd.functions import Scheduler
from hostd.ids import ContainerId, Digest
from hostd.model import NewArtifacts
from hostd.store import Store
from hostd.store.artifacts import AddArtifacts, record_owners


@dataclass(frozen=True)
class Artifacts:
    """Attaches uploaded files to calls."""

    store: Store
    clock: Clock
    dispatcher: Scheduler
    uploads: Uploads

    async def add(self, caller: ContainerId, wanted: NewArtifacts) -> None:
        """Attach uploaded files to the calls whose inputs a container has."""
        places = self.dispatcher.places_of(caller, wanted.inputs)
        if not places:
            raise NotFoundError(f"container {caller} does not work on {wanted.inputs[0][:80]}")
        owners = {call_id: self._owners(caller, call_id) for call_id, _ in places}
        files = await self._uploaded(wanted.files)
        for call_id, number in places:
            folder = "" if number is None else f"{number}/"
            named = tuple((folder + path, blob, size) for path, blob, size in files)
            at_us = self.clock.wall_us()
            await asyncio.gather(  # Together they are one write to the disk.
                self.store.propose(record_owners(call_id, owners[call_id], at_us)),
                self.store.propose(AddArtifacts(at_us=at_us, call_id=call_id, files=named)),
            )

    def _owners(self, container: ContainerId, call_id: str) -> list[str]:
        """Return the user who made a call, and the owner of its app if that has one."""
        user = self.dispatcher.owner_of(container, call_id)
        author = self.dispatcher.owner_of_app(self.dispatcher.function_of(container).app_id)
        return [user, author] if author else [user]

    async def _uploaded(self, files: dict[str, str]) -> list[tuple[str, Digest, int]]:
        blobs = await self.uploads.digests_of(files.values())
        for path, name in files.items():
            if not path.isprintable() or {"", ".", ".."} & set(path.split("/")):
                raise InvalidError(f"artifact {path[:80]!r} has no plain relative path")
            if name not in blobs:
                raise NotFoundError(f"artifact {path[:80]} was not uploaded")
        sizes = await self.uploads.sizes_of(blobs.values())
        return [(path, blobs[name], sizes[blobs[name]]) for path, name in files.items()]
