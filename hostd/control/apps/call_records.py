"""Asks the other hosts for their records of calls that have ended.

Each host records the calls that end while it leads, and a new leader copies only the latest ones
(``control/hosts/past.py``). One run may have many more, so they are asked for when they are needed.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

import msgspec

from hostd.clock import scaled
from hostd.errors import Error
from hostd.ids import HostId
from hostd.log import get_logger
from hostd.model import CallInfo
from hostd.peer import Channel, Cluster, Peers
from hostd.store import History

log = get_logger(__name__)

SERVICE: Final = "calls.records"
SILENCE_S: Final = scaled(5.0)
"""The records of a host that sends nothing for so long are left out."""
RECORDS_AT_ONCE: Final = 500


class _Question(msgspec.Struct, frozen=True):
    """Asks for one call, or for the calls that the code of some calls has made."""

    call_id: str = ""
    parents: Sequence[str] = ()
    limit: int = 1


@dataclass(frozen=True)
class CallRecords:
    """Both sides of the service."""

    cluster: Cluster
    history: History

    def offer(self, peers: Peers) -> None:
        """Answer the host that leads."""
        peers.serve(SERVICE, self._serve)

    async def find(self, call_id: str) -> CallInfo | None:
        """Return the latest record of the call with this whole id."""
        found = await self._ask_all(_Question(call_id=call_id))
        return max(found, key=lambda each: each.finished_at_us or 0, default=None)

    async def nested_in(self, parents: Sequence[str], *, limit: int) -> list[CallInfo]:
        """Return the calls that the code of these calls has made, at most ``limit`` of a host."""
        return await self._ask_all(_Question(parents=parents, limit=limit))

    async def _ask_all(self, question: _Question) -> list[CallInfo]:
        if (peers := self.cluster.peers) is None:
            return []
        answers = await asyncio.gather(*(_ask(peers, each, question) for each in peers.lab))
        return [record for answer in answers for record in answer]

    async def _serve(self, channel: Channel) -> None:
        question = msgspec.msgpack.decode(await channel.receive() or b"", type=_Question)
        if question.call_id:
            call = await self.history.call(question.call_id)
            found = [call] if call is not None and call.id == question.call_id else []
        else:
            found = await self.history.nested_calls(question.parents, limit=question.limit)
        for first in range(0, len(found), RECORDS_AT_ONCE):
            await channel.send(msgspec.msgpack.encode(found[first : first + RECORDS_AT_ONCE]))
            await asyncio.sleep(0)


async def _ask(peers: Peers, host_id: HostId, question: _Question) -> list[CallInfo]:
    found: list[CallInfo] = []
    channel = None
    try:
        channel = peers.open(host_id, SERVICE)
        channel.send_nowait(msgspec.msgpack.encode(question))
        channel.end()
        async with asyncio.timeout(SILENCE_S) as silence:
            async for message in channel:
                found += msgspec.msgpack.decode(message, type=list[CallInfo])
                silence.reschedule(asyncio.get_running_loop().time() + SILENCE_S)
    except (Error, OSError, msgspec.DecodeError) as error:
        log.info("a host has not sent its records of calls", host=host_id, why=repr(error))
    finally:
        if channel is not None:
            channel.reset()
    return found
