"""Keeps the lab's public address in the firewalls of pools when its provider changes it."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network
from typing import Final

from msgspec.structs import replace

from hostd.clock import scaled
from hostd.cloud.controller.cloud_controller import Controller, Leading
from hostd.cloud.controller.cloud_pools import CloudPools
from hostd.cloud.providers.lab_address import public_address
from hostd.errors import Error
from hostd.log import get_logger
from hostd.model.cloud import Pool
from hostd.peer import Cluster
from hostd.store.cloud.cloud_records import LaunchRow

log = get_logger(__name__)

LOOK_S: Final = scaled(15.0)
FORMER_KEPT: Final = 2
"""A lab behind several gateways would otherwise lock out one address with each change."""


async def lab_addresses(cluster: Cluster, pool: Pool) -> tuple[str, ...]:
    """Return the leader's public address, and those of the lab's hosts that have their own."""
    found = {await public_address(pool)}
    for row in cluster.hosts.values():
        with suppress(ValueError):
            address = IPv4Address(row.address.rpartition(":")[0])
            if address.is_global and row.role != "guest":
                found.add(address)
    return tuple(f"{each}/32" for each in sorted(found))


def locked_out(addresses: Iterable[str], pool: Pool) -> list[str]:
    """Return those of the lab's addresses that a pool does not let in."""
    networks = [IPv4Network(each) for each in pool.lab_addresses]
    return [each for each in addresses if not any(map(IPv4Network(each).subnet_of, networks))]


@dataclass(frozen=True)
class AddressWatch:
    """Asks for the lab's address only while an instance cannot be reached. Runs on the leader."""

    cluster: Cluster
    leading: Leading
    cloud_pools: CloudPools

    async def run(self) -> None:
        """Work until cancelled."""
        unreached_before: set[str] = set()
        while True:
            await asyncio.sleep(LOOK_S)
            if (controller := self.leading.current) is None:
                continue
            rows = [e for e in controller.books.launches.values() if _is_unreached(controller, e)]
            for name in {each.pool for each in rows if each.id in unreached_before}:
                try:
                    await self._follow(controller, name)
                except Error as error:
                    log.warning("the lab's address is checked later", pool=name, why=str(error))
            unreached_before = {each.id for each in rows}

    async def _follow(self, controller: Controller, name: str) -> None:
        if (row := controller.books.pools.get(name)) is None:
            return
        pool, lab = row.pool, controller.parts.lab
        found = await lab_addresses(self.cluster, pool)
        if not (new := locked_out(found, pool)):
            return
        news = f"the lab has the address {', '.join(each.removesuffix('/32') for each in new)}"
        problem = f"hostctl cloud set {name} --lab-address changes the addresses that were given"
        if pool.follows_lab_address is True:
            former = [each for each in pool.lab_addresses if each not in found]
            try:
                problem = await self._let_in(controller, pool, (*found, *former[:FORMER_KEPT]))
            except Error as error:
                problem = f"its firewall cannot be changed: {error}"
        if problem:
            await lab.alert(name, "address", f"{news}, which pool {name} locks out; {problem}")
        else:
            lab.event(f"Open the firewall of pool {name}: {news}", name)

    async def _let_in(self, controller: Controller, pool: Pool, addresses: tuple[str, ...]) -> str:
        """Change the firewall, and return what is still wrong with it, as with the admin's own."""
        wanted = replace(pool, lab_addresses=addresses)
        provider = await self.cloud_pools.cloud_credentials.provider_of(wanted)
        try:
            await provider.open_firewall()
            findings = await provider.check()
        finally:
            await provider.close()
        for each in findings:
            if each.subject == "firewall" and each.level != "ok":
                return each.text
        # The cloud took seconds, in which an admin may have changed the pool.
        row = controller.books.pools.get(pool.name)
        if row is not None and row.pool.lab_addresses == pool.lab_addresses:
            changed = replace(row.pool, lab_addresses=addresses)
            await self.cloud_pools.put_pool(changed, is_new=False)
        return ""


def _is_unreached(controller: Controller, row: LaunchRow) -> bool:
    if row.phase == "booting":
        steps = controller.launches.steps.get(row.id)
        return not steps or steps[-1].name in ("sshd", "connect")
    is_host = row.phase in ("ready", "draining") and row.purpose == "work"
    return is_host and not controller.parts.is_reachable(row.host_id)
