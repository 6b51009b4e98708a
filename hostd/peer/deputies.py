"""Tells the lab which jobs have exited on a host whose daemon is away.

That host's deputy (``jobs/deputy.py``) sends ``POST /exits`` to the port of every member, with the
host's certificate. Each member remembers what it has heard, so a new leader knows it at once.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

import aiohttp
import msgspec

from hostd.clock import Clock
from hostd.ids import HostId
from hostd.peer.trust import Trust, server_name_of

MEMBERS: Final = "members"
"""The file in the run directory that says whom the deputy tells."""
EXITS_PATH: Final = "/exits"
IDS_PER_REQUEST: Final = 1_000
"""The hosts' port takes bodies of up to 64 KiB."""
TIMEOUT_S: Final = 5.0
VALID_S: Final = 15.0
"""A report counts for so long. After that, the leader's usual wait for a silent host begins."""


class Members(msgspec.Struct, frozen=True):
    """The other hosts that can lead, and the directory of this host's certificate."""

    addresses: dict[HostId, str]
    pki: str


def write_members(run_dir: Path, members: Members) -> None:
    """Replace the file as a whole. Raises OSError."""
    temporary = run_dir / f".{MEMBERS}"
    temporary.write_bytes(msgspec.json.encode(members))
    temporary.replace(run_dir / MEMBERS)


async def tell_members(run_dir: Path, container_ids: Sequence[str]) -> None:
    """Name exited attempts to each member that answers. Raises OSError."""
    try:
        members = msgspec.json.decode((run_dir / MEMBERS).read_bytes(), type=Members)
    except FileNotFoundError:
        return  # This host is alone, or it is a guest.
    context = Trust(Path(members.pki)).client_context()
    context.set_alpn_protocols(["http/1.1"])

    async def tell(session: aiohttp.ClientSession, member: HostId, address: str) -> None:
        url, name = f"https://{address}{EXITS_PATH}", server_name_of(member)
        with contextlib.suppress(aiohttp.ClientError, OSError):  # The next round tries again.
            for ids in itertools.batched(container_ids, IDS_PER_REQUEST, strict=False):
                async with session.post(url, json=ids, ssl=context, server_hostname=name):
                    pass

    async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=TIMEOUT_S)) as session:
        await asyncio.gather(*(tell(session, *each) for each in members.addresses.items()))


class HeardExits:
    """What the deputies of other hosts have told this one. Used on the event loop."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._until_us: dict[HostId, Mapping[str, float]] = {}

    def hear(self, host_id: HostId, body: bytes) -> None:
        """Take one request of a host's deputy. Raises msgspec.DecodeError."""
        until_us = self._clock.monotonic_us() + VALID_S * 1e6
        new = dict.fromkeys(msgspec.json.decode(body, type=list[str]), until_us)
        self._until_us[host_id] = self.of(host_id) | new

    def of(self, host_id: HostId) -> dict[str, float]:
        """Return a host's exited attempts, each with the time until which its report counts."""
        now_us, heard = self._clock.monotonic_us(), self._until_us.get(host_id, {})
        return {key: until_us for key, until_us in heard.items() if until_us > now_us}
