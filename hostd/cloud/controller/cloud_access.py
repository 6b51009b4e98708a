"""Brings the credentials of cloud pools to every member, and to no other host.

The leader hands new ones to the members that it reaches. Each member also looks which files the
state names, and asks the others for those that it lacks: so one that joins later, or was away, has
them before it leads.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING

import msgspec

from hostd.clock import Clock
from hostd.cloud.providers.credentials import CredentialFiles
from hostd.cloud.providers.provider import Account, CloudError
from hostd.cloud.providers.providers import open_provider
from hostd.config import Config
from hostd.errors import ConflictError, Error, PermissionDeniedError
from hostd.ids import HostId
from hostd.log import get_logger
from hostd.model.cloud_setup import Credentials
from hostd.model.policy import RESUME
from hostd.peer import Cluster
from hostd.store import Store

if TYPE_CHECKING:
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


@dataclass(frozen=True)
class CloudCredentials:
    """Keeps the credentials of cloud pools on the members, and opens providers with them."""

    config: Config
    store: Store
    clock: Clock
    host_id: HostId
    cluster: Cluster

    def files_of(self) -> CredentialFiles:
        """Those of this host."""
        return CredentialFiles(self.config.data_dir)

    def _is_member(self, host_id: HostId) -> bool:
        cluster = self.cluster
        if host_id == self.host_id:  # Its state may not have arrived yet.
            return cluster.trust is None or cluster.trust.ca_key is not None
        return host_id in cluster.hosts and cluster.hosts[host_id].role == "member"

    def _other_members(self) -> list[HostId]:
        others = (each for each in self.cluster.hosts if each != self.host_id)
        return [each for each in others if self._is_member(each)]

    async def _answer(self, caller: HostId, copy: Copy) -> Copy:
        if not (self._is_member(caller) and self._is_member(self.host_id)):
            raise PermissionDeniedError("the credentials of clouds are for members only")
        files = self.files_of()
        if copy.credentials is None:
            return Copy(copy.name, await asyncio.to_thread(files.read, copy.name))
        await asyncio.to_thread(files.write, copy.name, copy.credentials)
        return Copy(copy.name)

    async def _ask(self, host_id: HostId, copy: Copy) -> Copy | None:
        """None: that member was not reached."""
        if (peers := self.cluster.peers) is None:
            return None
        try:
            return await peers.request(host_id, SERVICE, copy, Copy, timeout_s=ASK_S)
        except Error:
            return None

    async def hand_out(self, name: str, credentials: Credentials) -> list[str]:
        """Write them here and on the other members.

        Gives the names of those that were not reached.
        """
        await asyncio.to_thread(self.files_of().write, name, credentials)
        members = {each: self.cluster.hosts[each].name for each in self._other_members()}
        copy = Copy(name, credentials)
        answers = await asyncio.gather(*(self._ask(each, copy) for each in members))
        return [
            host for host, answer in zip(members.values(), answers, strict=True) if answer is None
        ]

    async def _find(self, name: str) -> Credentials | None:
        files = self.files_of()
        if found := await asyncio.to_thread(files.read, name):
            return found
        for host_id in self._other_members():
            answer = await self._ask(host_id, Copy(name))
            if answer is not None and answer.credentials is not None:
                await asyncio.to_thread(files.write, name, answer.credentials)
                return answer.credentials
        return None

    async def credentials_of(self, pool: Pool) -> Credentials:
        """From this host's file, or another member's.

        Raises:
            CloudError: none that can be reached has them.
        """
        if found := pool.credentials and await self._find(pool.credentials):
            return found
        connected = self.cluster.peers.connected if self.cluster.peers else ()
        is_one_away = any(each not in connected for each in self._other_members())
        raise CloudError(
            "unknown" if is_one_away else "setup",
            f"no member that can be reached has the credentials of pool {pool.name}",
            hint=f"give them again: hostctl cloud set {pool.name} --credentials",
        )

    def refuse_while_paused(self) -> None:
        """Keep a copy for practice from the clouds, where all belongs to the real lab."""
        if self.store.policy.is_paused:
            raise ConflictError("all pools are paused since a restore", hint=RESUME)

    async def provider_of(self, pool: Pool) -> Account:
        """The pool's cloud; the caller closes it.

        Raises:
            CloudError: its credentials are not found.
            ConflictError: the lab is paused.
        """
        self.refuse_while_paused()
        credentials = await self.credentials_of(pool)
        trust = await self.cluster.found()
        return await open_provider(pool, trust.cluster_id, credentials, self.clock)

    async def keep_credentials(self) -> None:
        """Have the files that the state names, and no others."""
        if self.cluster.is_guest:
            return

        def offer(peers: Peers) -> None:
            peers.answer(SERVICE, Copy, partial(self._answer))

        self.cluster.offer(offer)
        files, applied, looks = self.files_of(), -1, 0
        named: set[str] = set()
        here: set[str] = set()
        while True:
            before = named
            if applied != (applied := self.store.statistics().applied):
                rows = await self.store.cloud.pools()
                named = {row.pool.credentials for row in rows} - {""}
            try:
                if named != before or looks % SWEEP_LOOKS == 0:
                    here.clear()
                    await asyncio.to_thread(files.keep_only, named, self.clock.wall_us())
                for name in named - here if self._is_member(self.host_id) else ():
                    if await self._find(name):
                        here.add(name)
            except (OSError, Error) as error:
                if looks % SWEEP_LOOKS == 0:
                    log.warning("the credentials of a cloud cannot be kept", why=str(error))
            looks += 1
            await asyncio.sleep(LOOK_S)
