"""The firewall rules of a pool's network tag: two ports from the lab, all among its instances."""

from __future__ import annotations

from typing import Any

from hostd.cloud.providers.common import firewall_name
from hostd.cloud.providers.gcp.gcp_api import Api
from hostd.cloud.providers.gcp.gcp_offers import resource, subnet_of
from hostd.model.cloud import Pool

OPERATION_S = 120.0


async def rules_of(api: Api, pool: Pool, tag: str) -> dict[str, dict[str, Any]]:
    """By name, the rules that the pool should have."""
    ports = [str(port) for port in (pool.ssh_port, pool.peer_port)]
    both = {"network": (await subnet_of(api, pool))["network"], "targetTags": [tag]}
    return {
        f"{tag}-lab": {
            **both,
            "sourceRanges": list(pool.lab_addresses),
            "allowed": [{"IPProtocol": "tcp", "ports": ports}],
        },
        f"{tag}-within": {**both, "sourceTags": [tag], "allowed": [{"IPProtocol": "all"}]},
    }


def is_as_wanted(found: dict[str, Any], rule: dict[str, Any]) -> bool:
    """Whether a rule of the project says what this one does."""
    return not found.get("disabled") and all(
        sorted(found.get(key, ()), key=str) == sorted(value, key=str)
        if isinstance(value, list)
        else resource(found[key]) == resource(value)
        for key, value in rule.items()
    )


async def open_firewall(api: Api, pool: Pool, cluster: str) -> str:
    """See ``Account.open_firewall``."""
    tag = firewall_name(cluster, pool)
    if pool.firewall not in ("", tag):
        return pool.firewall
    # A rule without a source is open to everybody.
    assert pool.lab_addresses, "no address of the lab"
    for name, rule in (await rules_of(api, pool, tag)).items():
        path, body = f"global/firewalls/{name}", {"name": name, "disabled": False, **rule}
        found = await api.find(path)
        if found is None:
            await api.finish(await api.call("POST", "global/firewalls", body), OPERATION_S)
        elif not is_as_wanted(found, rule):
            await api.finish(await api.call("PATCH", path, body), OPERATION_S)
    return tag
