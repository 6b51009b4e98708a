"""Reading and changing the entries of dicts."""

from __future__ import annotations

import msgspec

from hostd.control.objects.objects import required
from hostd.control.objects.repeats import repeatable
from hostd.control.objects.values import stored_values
from hostd.control.services import Services
from hostd.model import DictFound, DictLookup, DictPop, DictPut, Done, Value
from hostd.store import ClearDict, NoteEntryRead, PopEntry, PutEntries
from hostd.store.dicts import NOTED_US


async def get(services: Services, dict_id: str, wanted: DictLookup) -> DictFound:
    """Read an entry, which keeps it from expiring."""
    now_us = services.clock.wall_us()
    found = await services.store.dicts.entry(dict_id, wanted.key, now_us=now_us)
    if found is None:
        await required(services, dict_id, "dict")
        return DictFound(value=None)
    if found.used_at_us < now_us - NOTED_US:
        note = NoteEntryRead(at_us=now_us, dict_id=dict_id, key=wanted.key)
        await services.store.propose(note)
    return DictFound(value=found.value)


async def put(services: Services, dict_id: str, wanted: DictPut) -> Done:
    """Set entries; how many were written."""
    values = await stored_values(services, [entry.value for entry in wanted.entries])
    command = PutEntries(
        at_us=services.clock.wall_us(),
        dict_id=dict_id,
        entries=tuple(
            msgspec.structs.replace(entry, value=value)
            for entry, value in zip(wanted.entries, values, strict=True)
        ),
        only_absent=wanted.only_absent,
        request_id=wanted.request_id,
    )
    written = await services.store.propose(command)
    assert isinstance(written, int), written
    return Done(count=written)


async def pop(services: Services, dict_id: str, wanted: DictPop) -> DictFound:
    """Take an entry out."""
    command = PopEntry(
        at_us=services.clock.wall_us(),
        dict_id=dict_id,
        key=wanted.key,
        request_id=wanted.request_id,
    )
    value = await services.store.propose(command)
    assert value is None or isinstance(value, Value), value
    return DictFound(value=value)


@repeatable
async def clear(services: Services, request_id: str, dict_id: str) -> int:
    """Drop all entries; how many there were."""
    command = ClearDict(at_us=services.clock.wall_us(), dict_id=dict_id)
    dropped = await services.store.propose_once(command, request_id)
    assert isinstance(dropped, int), dropped
    return dropped
