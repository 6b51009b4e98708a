"""Reading and changing the entries of dicts."""

from __future__ import annotations

from dataclasses import dataclass

import msgspec

from hostd.clock import Clock
from hostd.control.objects.objects import required
from hostd.control.objects.repeats import repeatable
from hostd.control.objects.values import Uploads
from hostd.model import DictFound, DictLookup, DictPop, DictPut, Done, Value
from hostd.store import ClearDict, PopEntry, PutEntries, Store


@dataclass(frozen=True)
class Dicts:
    """Reads and changes the entries of dicts."""

    store: Store
    clock: Clock
    uploads: Uploads

    async def get(self, dict_id: str, wanted: DictLookup) -> DictFound:
        """Read an entry."""
        if (value := await self.store.dicts.value(dict_id, wanted.key)) is None:
            await required(self.store, dict_id, "dict")
        return DictFound(value=value)

    async def put(self, dict_id: str, wanted: DictPut) -> Done:
        """Set entries; how many were written."""
        values = await self.uploads.stored_values([entry.value for entry in wanted.entries])
        command = PutEntries(
            at_us=self.clock.wall_us(),
            dict_id=dict_id,
            entries=tuple(
                msgspec.structs.replace(entry, value=value)
                for entry, value in zip(wanted.entries, values, strict=True)
            ),
            only_absent=wanted.only_absent,
            request_id=wanted.request_id,
        )
        written = await self.store.propose(command)
        assert isinstance(written, int), written
        return Done(count=written)

    async def pop(self, dict_id: str, wanted: DictPop) -> DictFound:
        """Take an entry out."""
        command = PopEntry(
            at_us=self.clock.wall_us(),
            dict_id=dict_id,
            key=wanted.key,
            request_id=wanted.request_id,
        )
        value = await self.store.propose(command)
        assert value is None or isinstance(value, Value), value
        return DictFound(value=value)

    @repeatable
    async def clear(self, request_id: str, dict_id: str) -> int:
        """Drop all entries; how many there were."""
        command = ClearDict(at_us=self.clock.wall_us(), dict_id=dict_id)
        dropped = await self.store.propose_once(command, request_id)
        assert isinstance(dropped, int), dropped
        return dropped
