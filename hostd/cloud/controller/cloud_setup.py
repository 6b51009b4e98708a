"""Adds and changes cloud pools: nothing is stored, or made in the cloud, before its check."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

import msgspec
from msgspec.structs import asdict, replace

from hostd.clock import Clock
from hostd.cloud.controller import cloud_limits
from hostd.cloud.controller.cloud_access import CloudCredentials
from hostd.cloud.controller.cloud_controller import Leading
from hostd.cloud.controller.cloud_pools import CloudPools
from hostd.cloud.controller.lab_addresses import lab_addresses, locked_out
from hostd.cloud.providers import credentials as credential_files
from hostd.cloud.providers.common import failed, passed, warned
from hostd.cloud.providers.provider import Account, CloudError
from hostd.cloud.providers.providers import open_provider
from hostd.errors import AlreadyExistsError, ConflictError, ConnectionError, InvalidError
from hostd.ids import new_id
from hostd.model.cloud import Finding, Pool
from hostd.model.cloud_setup import Credentials, PoolChange, PoolRequest, PoolSetup
from hostd.model.shares import ShareInfo
from hostd.peer import Cluster
from hostd.store import Store

_OF_FIREWALL = frozenset(("firewall", "lab_addresses", "ssh_port", "peer_port", "subnets"))
_OF_CLOUD = _OF_FIREWALL | {"credentials", "zones", "types", "is_spot", "image", "disk_gib"}
"""Other settings change without a word to the cloud, so also while it is down."""


def _given(wanted: PoolChange) -> dict[str, Any]:
    return {key: value for key, value in asdict(wanted).items() if value is not msgspec.UNSET}


def refuse_errors(findings: Iterable[Finding]) -> None:
    """Raise InvalidError with all the findings that are errors, if there are any."""
    if errors := [each for each in findings if each.level == "error"]:
        hints = dict.fromkeys(each.hint for each in errors if each.hint)
        raise InvalidError("; ".join(each.text for each in errors), hint="; ".join(hints) or None)


@dataclass(frozen=True)
class PoolEditor:
    """Checks the settings of a cloud pool before it is added or changed."""

    store: Store
    clock: Clock
    cluster: Cluster
    leading: Leading
    list_shares: Callable[[], Awaitable[list[ShareInfo]]]
    """Names the users and groups that the cluster knows."""
    cloud_credentials: CloudCredentials
    cloud_pools: CloudPools

    async def add(self, wanted: PoolRequest) -> PoolSetup:
        """Check a pool, open its firewall, hand its credentials to the members, and store it.

        Raises:
            InvalidError: the settings, the credentials or the account would not let it launch.
            AlreadyExistsError: the name is taken.
        """
        fields = _given(wanted)
        if "max" not in fields:
            raise InvalidError(
                "a pool needs a maximum", hint="give --max, the most instances at once"
            )
        if (credentials := fields.pop("credentials", None)) is None:
            raise InvalidError("a pool needs credentials")
        pool = cloud_limits.checked(Pool(**{"types": (), **fields}))
        await self._check_free(pool.name)
        pool, findings = await self._prepare(pool, credentials, opens_firewall=True)
        findings += await self._strangers(pool.users)
        await self._check_free(pool.name)
        info = await self.cloud_pools.put_pool(pool, is_new=True)
        return PoolSetup(name=pool.name, info=info, findings=findings)

    async def _check_free(self, name: str) -> None:
        for info in await self.cloud_pools.list_pools():
            if info.pool.name == name and info.state != "removing":
                hint = f"hostctl cloud set {name} changes it"
                raise AlreadyExistsError(f"pool {name} exists already", hint=hint)

    async def change(self, name: str, wanted: PoolChange) -> PoolSetup:
        """Give a pool other settings; instances that run keep theirs, but for the firewall.

        Raises:
            InvalidError: it could not launch with them.
            NotFoundError: there is no such pool.
        """
        fields, info = _given(wanted), await self.cloud_pools.show_pool(name)
        asks_cloud = bool(fields.keys() & _OF_CLOUD)
        credentials, is_paused = fields.pop("credentials", None), fields.pop("is_paused", None)
        before, findings = info.pool, list[Finding]()
        if "lab_addresses" in fields:
            fields["follows_lab_address"] = msgspec.UNSET
        pool = cloud_limits.checked(replace(before, **fields))
        if asks_cloud:
            opens = bool(fields.keys() & _OF_FIREWALL)
            _check_ports(before, pool, info.instances)
            pool, findings = await self._prepare(pool, credentials, opens_firewall=opens)
        elif fields and info.offers:
            # A budget may be lowered as far as one likes: that stops the spending.
            said = cloud_limits.advice(pool, tuple(info.offers))
            findings = [replace(each, level="warning") for each in said if each.level != "ok"]
        findings += await self._strangers(fields.get("users", ()))
        if changed := {
            key: new for key, new in asdict(pool).items() if new != getattr(before, key)
        }:
            # The cloud took seconds, in which the pool may have been paused.
            now = (await self.cloud_pools.show_pool(name)).pool
            info = await self.cloud_pools.put_pool(replace(now, **changed), is_new=False)
        if is_paused is not None:
            info = await self.cloud_pools.pause_pool(name, is_paused=is_paused)
        return PoolSetup(name=name, info=info, findings=findings)

    async def _strangers(self, users: Iterable[str]) -> list[Finding]:
        """No errors: a user may be a Unix user who has not been here yet."""
        known = {each.name for each in await self.store.users.all()}
        known |= {"@" * (e.kind == "group") + e.name for e in await self.list_shares()}
        hint = "`hostctl user list` and `hostctl share list` show users and @groups"
        return [
            warned("users", f"{each} is not known yet", hint) for each in users if each not in known
        ]

    async def _prepare(
        self, pool: Pool, new: Credentials | None, *, opens_firewall: bool
    ) -> tuple[Pool, list[Finding]]:
        """The pool as it can be stored, with its lab's addresses, firewall and credentials."""
        try:
            credentials = new or await self.cloud_credentials.credentials_of(pool)
            cloud_limits.check_credentials(pool, credentials)
            if opens_firewall and pool.firewall and not pool.lab_addresses:
                pool = await self._with_found_addresses(pool)
            findings = await self._findings(pool, credentials)
            if opens_firewall:
                refuse_errors(each for each in findings if each.subject != "firewall")
                pool = await self._with_firewall(pool, credentials)
                if any(each.level == "error" for each in findings):  # Rules that may be right now.
                    findings = await self._findings(pool, credentials)
                elif not any(each.subject == "firewall" for each in findings):
                    lab = ", ".join(pool.lab_addresses)
                    findings.append(passed("firewall", f"{pool.firewall} lets in {lab}"))
            refuse_errors(findings)
        except (CloudError, ConnectionError) as error:
            raise InvalidError(error.text, hint=error.hint) from None
        if new is not None:
            pool = replace(pool, credentials=new_id(credential_files.PREFIX))
            if away := await self.cloud_credentials.hand_out(pool.credentials, new):
                text = f"not on {', '.join(away)} yet: a member fetches them when it is back"
                findings.append(warned("credentials", text))
        return pool, findings

    async def _with_firewall(self, pool: Pool, credentials: Credentials) -> Pool:
        if not pool.lab_addresses:
            pool = await self._with_found_addresses(pool)
        await self.cluster.found()
        provider = await self._open(pool, credentials)
        try:
            return replace(pool, firewall=await provider.open_firewall())
        finally:
            await provider.close()

    async def _open(self, pool: Pool, credentials: Credentials) -> Account:
        """A host that is alone has no cluster id, and opens no port for a refused pool."""
        self.cloud_credentials.refuse_while_paused()
        trust = self.cluster.trust
        cluster = trust.cluster_id if trust else new_id("cl")
        return await open_provider(pool, cluster, credentials, self.clock)

    async def _findings(self, pool: Pool, credentials: Credentials) -> list[Finding]:
        provider = await self._open(pool, credentials)
        try:
            findings = list(await provider.check())
            if not any(each.level == "error" and each.subject == "account" for each in findings):
                offers = await provider.offers()
                findings += (*cloud_limits.advice(pool, offers), *self.leading.boot.check(offers))
            return findings
        finally:
            await provider.close()

    async def _with_found_addresses(self, pool: Pool) -> Pool:
        return replace(
            pool,
            lab_addresses=await lab_addresses(self.cluster, pool),
            follows_lab_address=True,
        )

    async def check(self, name: str) -> list[Finding]:
        """What would stop a launch of a pool. Nothing is paid for, or changed.

        Raises:
            NotFoundError: there is no such pool.
        """
        pool = (await self.cloud_pools.show_pool(name)).pool
        try:
            findings = await self._findings(pool, await self.cloud_credentials.credentials_of(pool))
        except CloudError as error:
            return [failed("account", error.text, error.hint or "")]
        with suppress(ConnectionError):
            for network in locked_out(await lab_addresses(self.cluster, pool), pool):
                address = network.removesuffix("/32")
                text = f"the lab has the address {address}, which the pool does not let in"
                hint = f"hostctl cloud set {name} --lab-address '' finds the lab's addresses again"
                findings.append(warned("firewall", text, hint))
        return findings


def _check_ports(before: Pool, pool: Pool, instances: int) -> None:
    if instances and (before.ssh_port, before.peer_port) != (pool.ssh_port, pool.peer_port):
        raise ConflictError(
            f"other ports would cut off the instances of pool {pool.name}",
            hint=f"hostctl cloud pause {pool.name}, and try again when they are gone",
        )
