"""Asks the hosts about their directories and Unix accounts, before work waits for one of them."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass

import msgspec

from hostd.config import Config
from hostd.errors import Error, PermissionDeniedError
from hostd.ids import HostId, is_guest
from hostd.model import HostMount
from hostd.model.users import Mounter
from hostd.peer import Cluster, Peers
from hostd.runtime.accounts import find_account, is_system_uid
from hostd.runtime.volumes.host_directories import allowed_directories, entry_for
from hostd.store import Store

SERVICE, ACCOUNT_SERVICE = "host.directories", "host.account"
TIMEOUT_S = 2.0
ACCOUNT_TIMEOUT_S = 10.0


class _Setting(msgspec.Struct, frozen=True):
    text: str = ""


class AccountReport(msgspec.Struct, frozen=True):
    """What one host knows of a Unix account."""

    name: str
    uid: int | None = None
    """None when the host has no such account."""
    is_system: bool = False


def offer_directories(config: Config, peers: Peers) -> None:
    """Tell other hosts this one's ``runtime.host_directories``, and its Unix accounts."""

    async def tell(_host_id: HostId, _request: _Setting) -> _Setting:
        return _Setting(config.runtime.host_directories)

    peers.answer(SERVICE, _Setting, tell)
    peers.answer(ACCOUNT_SERVICE, AccountReport, lambda _, asked: _report_account(asked.name))


async def _report_account(name: str) -> AccountReport:
    def look_up() -> AccountReport:
        if (account := find_account(name)) is None:
            return AccountReport(name)
        return AccountReport(name, account.uid, is_system_uid(account.uid))

    return await asyncio.to_thread(look_up)


@dataclass(frozen=True)
class HostDirectories:
    """Asks the hosts about their directories and Unix accounts."""

    config: Config
    store: Store
    host_id: HostId
    cluster: Cluster

    async def account_reports(self, name: str) -> dict[str, AccountReport]:
        """Return what each host of the lab that answers knows of an account, by the host's name."""
        peers = self.cluster.peers

        async def ask(host_id: HostId) -> AccountReport | None:
            try:
                if host_id == self.host_id or peers is None:
                    return await _report_account(name)
                asked = AccountReport(name)
                return await peers.request(
                    host_id, ACCOUNT_SERVICE, asked, AccountReport, timeout_s=ACCOUNT_TIMEOUT_S
                )
            except Error:
                return None

        known = self.cluster.hosts
        ids = [each for each in {self.host_id, *known} if not is_guest(each)]
        reports = zip(ids, await asyncio.gather(*map(ask, ids)), strict=True)
        return {known[key].name if key in known else key: told for key, told in reports if told}

    async def check_directories(self, mounts: Sequence[HostMount], owner: str) -> None:
        """Refuse directories that no host would mount for this owner. A silent host might.

        Raises:
            PermissionDeniedError: as the host would.
        """
        if not mounts:
            return
        mounter = await self.store.mounter(owner)

        async def refusal(host_id: HostId) -> PermissionDeniedError | None:
            setting, peers = self.config.runtime.host_directories, self.cluster.peers
            if host_id != self.host_id and peers is not None:
                try:
                    told = peers.request(
                        host_id, SERVICE, _Setting(), _Setting, timeout_s=TIMEOUT_S
                    )
                    setting = (await told).text
                except Error:
                    return None
            return await asyncio.to_thread(_refusal, mounts, setting, mounter)

        if (own := await refusal(self.host_id)) is not None:
            others = self.cluster.hosts.keys() - {self.host_id}
            if all(await asyncio.gather(*map(refusal, others))):
                raise own


def _refusal(
    mounts: Sequence[HostMount], setting: str, mounter: Mounter
) -> PermissionDeniedError | None:
    try:
        for mount in mounts:
            entry_for(mount, allowed_directories(setting), mounter)
    except PermissionDeniedError as error:
        return error
    return None
