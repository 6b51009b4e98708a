"""Routes for changing the version of hostd: on all hosts beside the running one, then one by one.

``hostctl upgrade apply`` goes through the plan. Nothing of it is remembered: what is left to do
shows in the versions that run, so whoever asks again goes on where the last one stopped.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from aiohttp import web

from hostd.api.route import V1, Route, body_of, reply, reply_list
from hostd.api.services import services_of
from hostd.control.hosts import upgrades
from hostd.model import BundleRef, HostUpgrade, HostVersionChange, UpgradePlan

if TYPE_CHECKING:
    pass


async def plan_upgrade(request: web.Request) -> web.Response:
    """POST /api/v1/upgrade/plan: the body is a wheel; without one, the newest version here."""
    return reply(await upgrades.plan(services_of(request), await request.read()))


async def list_host_versions(request: web.Request) -> web.Response:
    """GET /api/v1/upgrade."""
    return reply_list(await upgrades.list_hosts(services_of(request)))


async def install_version(request: web.Request) -> web.Response:
    """POST /api/v1/upgrade/install: begin on all that can be reached and run another version."""
    await upgrades.install(services_of(request), await body_of(request, BundleRef))
    return await list_host_versions(request)


async def change_version(request: web.Request) -> web.Response:
    """POST /api/v1/upgrade/change: one host starts again as the version that was installed there.

    Refused, with the field ``waits``, while its vote is needed for a majority.
    """
    wanted = await body_of(request, HostVersionChange)
    return reply(await upgrades.change(services_of(request), wanted))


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
