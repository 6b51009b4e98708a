"""The steps of a rolling upgrade: plan, install beside the running version, change one host."""

from __future__ import annotations

import asyncio
import re
from typing import TYPE_CHECKING

from hostd.control.services import Services
from hostd.errors import ConflictError, Error
from hostd.ids import Digest, HostId
from hostd.model import BundleRef, HostUpgrade, HostVersionChange, UpgradePlan
from hostd.peer.upgrade import (
    BUNDLE,
    CHANGE,
    INSTALL,
    TELL,
    Bundle,
    Nothing,
    Progress,
    check_bundle,
)

if TYPE_CHECKING:
    from hostd.store import HostRow

BUNDLE_TIMEOUT_S = 300.0
"""For a host to copy its archive, some 300 MB, into its content store."""


def _order(version: str) -> tuple[int, ...]:
    return tuple(int(number) for number in re.findall(r"\d+", version))


async def plan(services: Services, data: bytes) -> UpgradePlan:
    """The hosts that lack the version of a wheel, or the newest one here; the leader last."""
    if data:
        version = await asyncio.to_thread(check_bundle, data, services.store.schema)
        bundle = Bundle(version, await services.copies.put(data))
    else:
        bundle = await _newest(services)
        path = await services.upgrades.have(bundle)
        await asyncio.to_thread(check_bundle, path, services.store.schema)
    versions = services.cluster.versions()
    hosts = await _upgradable(services)
    old = [row.id for row in hosts if versions.get(row.id, bundle.version) != bundle.version]
    return UpgradePlan(
        version=bundle.version,
        digest=bundle.digest,
        hosts=sorted(old, key=lambda host_id: host_id == services.host_id),
        away=[row.id for row in hosts if row.id not in versions],
    )


async def _upgradable(services: Services) -> list[HostRow]:
    """All hosts but guests, which keep their version for their short lives."""
    return [row for row in await services.store.hosts.all() if row.role != "guest"]


async def _newest(services: Services) -> Bundle:
    versions = services.cluster.versions()
    newest = max(versions, key=lambda host_id: _order(versions[host_id]))
    if versions[newest] == versions[services.host_id]:
        return await services.upgrades.bundle()
    assert services.cluster.peers is not None
    peers = services.cluster.peers
    return await peers.request(newest, BUNDLE, Nothing(), Bundle, timeout_s=BUNDLE_TIMEOUT_S)


async def list_hosts(services: Services) -> list[HostUpgrade]:
    """The version that each host runs, and how far it is with another."""
    rows = await _upgradable(services)
    return list(await asyncio.gather(*(_progress(services, row) for row in rows)))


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


async def install(services: Services, wanted: BundleRef) -> None:
    """Begin to install a version on all hosts that can be reached and run another."""
    bundle = await services.upgrades.with_chunks(Bundle(wanted.version, Digest(wanted.digest)))
    for host_id, version in services.cluster.versions().items():
        if version != bundle.version:
            await _tell(services, host_id, INSTALL, bundle)


async def change(services: Services, wanted: HostVersionChange) -> HostUpgrade:
    """Let one host start again as the version that was installed there."""
    host = await services.store.hosts.find(wanted.host_id)
    if services.cluster.versions().get(host.id) != wanted.version:
        await _refuse_if_needed(services, host)
        await _tell(services, host.id, CHANGE, Bundle(wanted.version, Digest(wanted.digest)))
    return await _progress(services, host)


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
    if len(voters) - len(away) - 1 < services.store.voters_needed(len(voters)):
        raise ConflictError(
            f"host {host.id} must stay: without it and {', '.join(away)} most voters would be gone",
            hint="hostctl cluster check says what is wrong with them",
            waits=True,
        )
