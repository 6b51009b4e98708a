"""A pool's security group: its two ports from the lab, and everything among its instances."""

from __future__ import annotations

import asyncio
from typing import Any

from hostd.clock import scaled
from hostd.cloud.providers.aws.aws_api import Api, filters, tagged
from hostd.cloud.providers.aws.aws_offers import subnets_of
from hostd.cloud.providers.common import CLUSTER_TAG, POOL_TAG, firewall_name
from hostd.cloud.providers.provider import CloudError
from hostd.model.cloud import Pool

Rule = tuple[str, int, int, str]
"""Protocol, first and last port, and the network or group that may come in."""


def rules_of(group: dict[str, Any]) -> set[Rule]:
    """What a group lets in over IPv4."""
    return {
        (each["IpProtocol"], each.get("FromPort", 0), each.get("ToPort", 65_535), source)
        for each in group.get("IpPermissions", ())
        for source in (
            *(network["CidrIp"] for network in each.get("IpRanges", ())),
            *(pair["GroupId"] for pair in each.get("UserIdGroupPairs", ())),
        )
    }


def _permission(rule: Rule) -> dict[str, Any]:
    protocol, first, last, source = rule
    ports = {} if protocol == "-1" else {"FromPort": first, "ToPort": last}
    if source.startswith("sg-"):
        return {"IpProtocol": protocol, **ports, "UserIdGroupPairs": [{"GroupId": source}]}
    return {"IpProtocol": protocol, **ports, "IpRanges": [{"CidrIp": source}]}


async def named_group(api: Api, pool: Pool) -> dict[str, Any]:
    """The group that the pool names."""
    groups = await api.every("describe_security_groups", "SecurityGroups", GroupIds=[pool.firewall])
    return groups[0]


async def _wait_known(api: Api, group_id: str) -> None:
    """A new group is unknown to other calls for a moment."""
    for _ in range(20):
        try:
            await api.call("ec2", "describe_security_groups", GroupIds=[group_id])
        except CloudError as error:
            if error.cause != "InvalidGroup.NotFound":
                raise
            await asyncio.sleep(scaled(0.5))
        else:
            return


async def open_firewall(api: Api, pool: Pool, cluster: str) -> str:
    """See ``Account.open_firewall``."""
    name = firewall_name(cluster, pool)
    if pool.firewall and (await named_group(api, pool))["GroupName"] != name:
        return pool.firewall
    network = (await subnets_of(api, pool))[0]["VpcId"]
    own = filters({"group-name": name, "vpc-id": network})
    if found := await api.every("describe_security_groups", "SecurityGroups", Filters=own):
        group = found[0]
    else:
        group = await api.call(
            "ec2",
            "create_security_group",
            GroupName=name,
            Description=f"Instances of pool {pool.name} of hostd",
            VpcId=network,
            TagSpecifications=tagged({CLUSTER_TAG: cluster, POOL_TAG: pool.name}, "security-group"),
        )
        await _wait_known(api, group["GroupId"])
    group_id: str = group["GroupId"]
    wanted: set[Rule] = {("-1", 0, 65_535, group_id)}
    for port in (pool.ssh_port, pool.peer_port):
        wanted |= {("tcp", port, port, source) for source in pool.lab_addresses}
    has = rules_of(group)
    for verb, rules in (("authorize", wanted - has), ("revoke", has - wanted)):
        if rules:
            await api.call(
                "ec2",
                f"{verb}_security_group_ingress",
                GroupId=group_id,
                IpPermissions=[_permission(rule) for rule in sorted(rules)],
            )
    return group_id
