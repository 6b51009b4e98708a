"""Brings the credentials of cloud pools to every member, and to no other host.

The leader hands new ones to the members that it reaches. Each member also looks which files the
state names, and asks the others for those that it lacks: so one that joins later, or was away, has
them before it leads.
"""

from __future__ import annotations

import asyncio
from functools import partial
from typing import TYPE_CHECKING

import msgspec

from hostd.cloud.providers.credentials import CredentialFiles
from hostd.cloud.providers.provider import Account, CloudError
from hostd.cloud.providers.providers import open_provider
from hostd.errors import Error, PermissionDeniedError
from hostd.log import get_logger
from hostd.model.cloud_setup import Credentials

if TYPE_CHECKING:
    from hostd.control.services import Services
    from hostd.ids import HostId
    from hostd.model.cloud import Pool
    from hostd.peer import Peers

log = get_logger(__name__)

SERVICE = "cloud.credentials"
LOOK_S = 1.0
SWEEP_LOOKS = 60
"""Files that the state does not name are looked for so seldom while the pools stay the same."""
ASK_S = 5.0


class Copy(msgspec.Struct, frozen=True):
    """A file for another member to keep. Without credentials it asks for them, or has none."""

    name: str
    credentials: Credentials | None = None


def files_of(services: Services) -> CredentialFiles:
    """Those of this host."""
    return CredentialFiles(services.config.data_dir)


def _is_member(services: Services, host_id: HostId) -> bool:
    cluster = services.cluster
    if host_id == services.host_id:  # Its state may not have arrived yet.
        return cluster.trust is None or cluster.trust.ca_key is not None
    return host_id in cluster.hosts and cluster.hosts[host_id].role == "member"


def _other_members(services: Services) -> list[HostId]:
    others = (each for each in services.cluster.hosts if each != services.host_id)
    return [each for each in others if _is_member(services, each)]


async def _answer(services: Services, caller: HostId, copy: Copy) -> Copy:
    if not (_is_member(services, caller) and _is_member(services, services.host_id)):
        raise PermissionDeniedError("the credentials of clouds are for members only")
    files = files_of(services)
    if copy.credentials is None:
        return Copy(copy.name, await asyncio.to_thread(files.read, copy.name))
    await asyncio.to_thread(files.write, copy.name, copy.credentials)
    return Copy(copy.name)


async def _ask(services: Services, host_id: HostId, copy: Copy) -> Copy | None:
    """None: that member was not reached."""
    if (peers := services.cluster.peers) is None:
        return None
    try:
        return await peers.request(host_id, SERVICE, copy, Copy, timeout_s=ASK_S)
    except Error:
        return None


async def hand_out(services: Services, name: str, credentials: Credentials) -> list[str]:
    """Write them here and on the other members; gives the names of those that were not reached."""
    await asyncio.to_thread(files_of(services).write, name, credentials)
    members = {each: services.cluster.hosts[each].name for each in _other_members(services)}
    copy = Copy(name, credentials)
    answers = await asyncio.gather(*(_ask(services, each, copy) for each in members))
    return [host for host, answer in zip(members.values(), answers, strict=True) if answer is None]


async def _find(services: Services, name: str) -> Credentials | None:
    files = files_of(services)
    if found := await asyncio.to_thread(files.read, name):
        return found
    for host_id in _other_members(services):
        answer = await _ask(services, host_id, Copy(name))
        if answer is not None and answer.credentials is not None:
            await asyncio.to_thread(files.write, name, answer.credentials)
            return answer.credentials
    return None


async def credentials_of(services: Services, pool: Pool) -> Credentials:
    """From this host's file, or another member's.

    Raises:
        CloudError: none that can be reached has them.
    """
    if found := pool.credentials and await _find(services, pool.credentials):
        return found
    connected = services.cluster.peers.connected if services.cluster.peers else ()
    is_one_away = any(each not in connected for each in _other_members(services))
    raise CloudError(
        "unknown" if is_one_away else "setup",
        f"no member that can be reached has the credentials of pool {pool.name}",
        hint=f"give them again: hostctl cloud set {pool.name} --credentials",
    )


async def provider_of(services: Services, pool: Pool) -> Account:
    """The pool's cloud; the caller closes it.

    Raises:
        CloudError: its credentials are not found.
    """
    credentials = await credentials_of(services, pool)
    trust = await services.cluster.found()
    return await open_provider(pool, trust.cluster_id, credentials, services.clock)


async def keep_credentials(services: Services) -> None:
    """Have the files that the state names, and no others."""
    if services.cluster.is_guest:
        return

    def offer(peers: Peers) -> None:
        peers.answer(SERVICE, Copy, partial(_answer, services))

    services.cluster.offer(offer)
    files, applied, looks = files_of(services), -1, 0
    named: set[str] = set()
    here: set[str] = set()
    while True:
        before = named
        if applied != (applied := services.store.statistics().applied):
            rows = await services.store.cloud.pools()
            named = {row.pool.credentials for row in rows} - {""}
        try:
            if named != before or looks % SWEEP_LOOKS == 0:
                here.clear()
                await asyncio.to_thread(files.keep_only, named, services.clock.wall_us())
            for name in named - here if _is_member(services, services.host_id) else ():
                if await _find(services, name):
                    here.add(name)
        except (OSError, Error) as error:
            if looks % SWEEP_LOOKS == 0:
                log.warning("the credentials of a cloud cannot be kept", why=str(error))
        looks += 1
        await asyncio.sleep(LOOK_S)
