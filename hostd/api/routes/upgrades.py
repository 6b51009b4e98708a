"""Routes for changing the version of hostd: on all hosts beside the running one, then one by one.

``hostctl upgrade apply`` goes through the plan. Nothing of it is remembered: what is left to do
shows in the versions that run, so whoever asks again goes on where the last one stopped.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from aiohttp import web

from hostd.api.route import V1, Route, body_of, reply, reply_list
from hostd.api.services import services_of
from hostd.control.upgrades import (
    _newest,
    _progress,
    _refuse_if_needed,
    _tell,
)
from hostd.ids import Digest
from hostd.model import BundleRef, HostUpgrade, HostVersionChange, UpgradePlan
from hostd.peer.upgrade import (
    CHANGE,
    INSTALL,
    Bundle,
    check_bundle,
)

if TYPE_CHECKING:
    pass


async def plan_upgrade(request: web.Request) -> web.Response:
    """POST /api/v1/upgrade/plan: the body is a wheel; without one, the newest version here."""
    services = services_of(request)
    if data := await request.read():
        version = await asyncio.to_thread(check_bundle, data, services.store.schema)
        bundle = Bundle(version, await services.copies.put(data))
    else:
        bundle = await _newest(services)
        path = await services.upgrades.have(bundle)
        await asyncio.to_thread(check_bundle, path, services.store.schema)
    versions = services.cluster.versions()
    hosts = await services.store.hosts.all()
    old = [row.id for row in hosts if versions.get(row.id, bundle.version) != bundle.version]
    return reply(
        UpgradePlan(
            version=bundle.version,
            digest=bundle.digest,
            hosts=sorted(old, key=lambda host_id: host_id == services.host_id),
            away=[row.id for row in hosts if row.id not in versions],
        )
    )


async def list_host_versions(request: web.Request) -> web.Response:
    """GET /api/v1/upgrade."""
    services = services_of(request)
    rows = await services.store.hosts.all()
    return reply_list(list(await asyncio.gather(*(_progress(services, row) for row in rows))))


async def install_version(request: web.Request) -> web.Response:
    """POST /api/v1/upgrade/install: begin on all that can be reached and run another version."""
    services = services_of(request)
    wanted = await body_of(request, BundleRef)
    bundle = await services.upgrades.with_chunks(Bundle(wanted.version, Digest(wanted.digest)))
    for host_id, version in services.cluster.versions().items():
        if version != bundle.version:
            await _tell(services, host_id, INSTALL, bundle)
    return await list_host_versions(request)


async def change_version(request: web.Request) -> web.Response:
    """POST /api/v1/upgrade/change: one host starts again as the version that was installed there.

    Refused, with the field ``waits``, while its vote is needed for a majority.
    """
    services = services_of(request)
    change = await body_of(request, HostVersionChange)
    host = await services.store.hosts.find(change.host_id)
    if services.cluster.versions().get(host.id) != change.version:
        await _refuse_if_needed(services, host)
        await _tell(services, host.id, CHANGE, Bundle(change.version, Digest(change.digest)))
    return reply(await _progress(services, host))


ROUTES = (
    Route(
        "GET",
        V1 + "/upgrade",
        list_host_versions,
        "Which version of hostd each host runs, and installs",
        reply=HostUpgrade,
        many=True,
    ),
    Route(
        "POST",
        V1 + "/upgrade/plan",
        plan_upgrade,
        "What an upgrade to the wheel in the body would do, or to the newest version here",
        reply=UpgradePlan,
        role="admin",
    ),
    Route(
        "POST",
        V1 + "/upgrade/install",
        install_version,
        "Begin to install a version on all hosts, beside the running one",
        request=BundleRef,
        reply=HostUpgrade,
        many=True,
        role="admin",
    ),
    Route(
        "POST",
        V1 + "/upgrade/change",
        change_version,
        "Let a host start again as an installed version",
        request=HostVersionChange,
        reply=HostUpgrade,
        role="admin",
    ),
)
