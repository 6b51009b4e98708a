"""Routes for the upgrade of a lab: install a release on all hosts, then switch them together.

``hostctl upgrade apply`` goes through the plan. What is left to do shows in the versions that run,
so whoever asks again goes on where the last one stopped. That command belongs to the release before
the switch and ends under the one after it, so these routes may only grow.
"""

from __future__ import annotations

from aiohttp import web

from hostd.api.route import route
from hostd.api.routes.events import add_to_event, note_change
from hostd.control.hosts.upgrades import ClusterUpgrades
from hostd.model import BundleRef, HostUpgrade, HostVersionChange, UpgradePlan


@route(
    "POST /upgrade/plan", public=False, of_upgrade=True, role="admin", event="planned an upgrade"
)
async def plan_upgrade(upgrades: ClusterUpgrades, request: web.Request) -> UpgradePlan:
    """What an upgrade to the wheel in the body would do, or to the newest version here."""
    return await upgrades.plan(await request.read())


@route("GET /upgrade", public=False, of_upgrade=True)
async def list_host_versions(upgrades: ClusterUpgrades) -> list[HostUpgrade]:
    """Which version of hostd each host runs, and installs."""
    return await upgrades.list_hosts()


@route(
    "POST /upgrade/install",
    public=False,
    of_upgrade=True,
    role="admin",
    event="installed a version of hostd",
)
async def install_version(
    upgrades: ClusterUpgrades, request: web.Request, wanted: BundleRef
) -> list[HostUpgrade]:
    """Begin to install a version on all hosts, beside the running one.

    Hosts that cannot be reached, or run that version already, are left out.
    """
    add_to_event(request, f": {wanted.version} ({wanted.digest})")
    await upgrades.install(wanted)
    return await list_host_versions(upgrades)


@route(
    "POST /upgrade/change",
    public=False,
    of_upgrade=True,
    role="admin",
    event="switched the hosts to another version",
)
async def change_version(
    upgrades: ClusterUpgrades, request: web.Request, wanted: HostVersionChange
) -> HostUpgrade:
    """Let all hosts restart together as an installed version.

    This is refused while a host is still installing that version, or has failed its trial.
    """
    host = await upgrades.switch(wanted)
    note_change(request, "version", host.version, wanted.version)
    return host
