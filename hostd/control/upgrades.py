"""The steps of a rolling upgrade: plan, install beside the running version, change one host."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

from hostd.control.services import Services
from hostd.errors import ConflictError, Error
from hostd.ids import HostId
from hostd.model import HostUpgrade
from hostd.peer.upgrade import (
    BUNDLE,
    INSTALL,
    TELL,
    Bundle,
    Nothing,
    Progress,
)

if TYPE_CHECKING:
    from hostd.store import HostRow

BUNDLE_TIMEOUT_S = 300.0
"""For a host to copy its archive, some 300 MB, into its content store."""


def _order(version: str) -> tuple[int, ...]:
    return tuple(int(number) for number in re.findall(r"\d+", version))


async def _newest(services: Services) -> Bundle:
    versions = services.cluster.versions()
    newest = max(versions, key=lambda host_id: _order(versions[host_id]))
    if versions[newest] == versions[services.host_id]:
        return await services.upgrades.bundle()
    assert services.cluster.peers is not None
    peers = services.cluster.peers
    return await peers.request(newest, BUNDLE, Nothing(), Bundle, timeout_s=BUNDLE_TIMEOUT_S)


async def _progress(services: Services, row: HostRow) -> HostUpgrade:
    version = services.cluster.versions().get(row.id, "")
    progress = Progress()
    if row.id == services.host_id:
        progress = await services.upgrades.tell()
    elif version:
        assert services.cluster.peers is not None
        try:
            progress = await services.cluster.peers.request(row.id, TELL, Nothing(), Progress)
        except Error as error:
            progress = Progress(why=str(error))
    return HostUpgrade(
        id=row.id,
        name=row.name,
        version=version,
        state=progress.state,
        wanted=progress.version,
        why=progress.why,
    )


async def _tell(services: Services, host_id: HostId, what: str, bundle: Bundle) -> None:
    if host_id != services.host_id:
        assert services.cluster.peers is not None
        await services.cluster.peers.request(host_id, what, bundle, Progress)
    elif what == INSTALL:
        await services.upgrades.install(bundle)
    else:
        await services.upgrades.change(bundle)


async def _refuse_if_needed(services: Services, host: HostRow) -> None:
    voters = services.store.cluster.membership.voters
    if host.member not in voters or len(voters) == 1:
        return
    states = [each for each in await services.store.member_states() if each.member in voters]
    away = [each.member for each in states if not each.is_well and each.member != host.member]
    if len(voters) - len(away) - 1 <= len(voters) // 2:
        raise ConflictError(
            f"host {host.id} must stay: without it and {', '.join(away)} most voters would be gone",
            hint="hostctl cluster check says what is wrong with them",
            waits=True,
        )
