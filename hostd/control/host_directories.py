"""Asks the hosts whether they would mount a directory, before work waits for one of them."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

import msgspec

from hostd.config import Config
from hostd.control.services import Services
from hostd.errors import Error, PermissionDeniedError
from hostd.ids import HostId
from hostd.model import HostMount
from hostd.peer import Peers
from hostd.runtime.host_directories import allowed_directories, entry_for

SERVICE = "host.directories"
TIMEOUT_S = 2.0


class _Setting(msgspec.Struct, frozen=True):
    text: str = ""


def offer_directories(config: Config, peers: Peers) -> None:
    """Tell other hosts this one's ``runtime.host_directories``."""

    async def tell(_host_id: HostId, _request: _Setting) -> _Setting:
        return _Setting(config.runtime.host_directories)

    peers.answer(SERVICE, _Setting, tell)


async def check_directories(services: Services, mounts: Sequence[HostMount], owner: str) -> None:
    """Refuse directories that no host would mount for this owner. A silent host might.

    Raises:
        PermissionDeniedError: as the host would.
    """
    owner = owner if services.store.policy.ownership else ""

    async def refusal(host_id: HostId) -> PermissionDeniedError | None:
        setting, peers = services.config.runtime.host_directories, services.cluster.peers
        if host_id != services.host_id and peers is not None:
            try:
                told = peers.request(host_id, SERVICE, _Setting(), _Setting, timeout_s=TIMEOUT_S)
                setting = (await told).text
            except Error:
                return None
        try:
            for mount in mounts:
                entry_for(mount, allowed_directories(setting), owner)
        except PermissionDeniedError as error:
            return error
        return None

    if mounts and (own := await refusal(services.host_id)) is not None:
        others = services.cluster.hosts.keys() - {services.host_id}
        if all(await asyncio.gather(*map(refusal, others))):
            raise own
