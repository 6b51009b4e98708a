"""Routes for changing the version of hostd: on all hosts beside the running one, then one by one.

``hostctl upgrade apply`` goes through the plan. Nothing of it is remembered: what is left to do
shows in the versions that run, so whoever asks again goes on where the last one stopped.
"""

from __future__ import annotations

from aiohttp import web

from hostd.api.route import route
from hostd.control.hosts.upgrades import ClusterUpgrades
from hostd.model import BundleRef, HostUpgrade, HostVersionChange, UpgradePlan


@route("POST /upgrade/plan", role="admin", event="planned an upgrade")
async def plan_upgrade(upgrades: ClusterUpgrades, request: web.Request) -> UpgradePlan:
    """What an upgrade to the wheel in the body would do, or to the newest version here."""
    return await upgrades.plan(await request.read())


@route("GET /upgrade")
async def list_host_versions(upgrades: ClusterUpgrades) -> list[HostUpgrade]:
    """Which version of hostd each host runs, and installs."""
    return await upgrades.list_hosts()


@route("POST /upgrade/install", role="admin", event="installed a version of hostd")
async def install_version(
    upgrades: ClusterUpgrades, request: web.Request, wanted: BundleRef
) -> list[HostUpgrade]:
    """Begin to install a version on all hosts, beside the running one.

    Hosts that cannot be reached, or run that version already, are left out.
    """
    await upgrades.install(wanted)
    return await list_host_versions(upgrades)


@route("POST /upgrade/change", role="admin", event="restarted a host as another version")
async def change_version(upgrades: ClusterUpgrades, wanted: HostVersionChange) -> HostUpgrade:
    """Let a host start again as an installed version.

    This is refused, with the field ``waits``, while the host's vote is needed for a majority.
    """
    return await upgrades.change(wanted)
