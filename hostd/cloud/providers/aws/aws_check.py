"""What would stop a launch on EC2, found without one."""

from __future__ import annotations

import re
from collections.abc import AsyncIterator
from ipaddress import IPv4Network
from typing import Any

from hostd import __version__
from hostd.cloud.providers.aws.aws_api import QUOTA_HINT, Api, filters
from hostd.cloud.providers.aws.aws_firewall import named_group, rules_of
from hostd.cloud.providers.aws.aws_offers import list_price, own_images, subnets_of
from hostd.cloud.providers.common import CLUSTER_TAG, failed, label, passed, quota_finding, warned
from hostd.cloud.providers.provider import CloudError
from hostd.model.cloud import Finding, Offer, Pool

_QUOTAS = {
    "G and VT": (r"(g|gr|vt)\d", "L-DB2E81BA", "L-3819A6DF"),
    "P": (r"p\d", "L-417A185B", "L-7212CCBC"),
    "X": (r"x\d", "L-7295265B", "L-E3A00192"),
    "standard": (r"([acdhimrtz]|im|is)\d", "L-1216C47A", "L-34B43A08"),
}
"""Of each family: how its types begin, and the codes of its vCPUs on demand and on spot."""
_POLICY_HINT = "attach the policy that `hostctl cloud policy aws` prints"


async def may_launch(api: Api, arguments: dict[str, Any]) -> AsyncIterator[Finding]:
    """A dry run of these arguments of ``RunInstances``: it shows rights, not capacity."""
    try:
        await api.call("ec2", "run_instances", DryRun=True, **arguments)
    except CloudError as error:
        if error.cause != "DryRunOperation":
            raise
    yield passed("rights", f"the key may launch {arguments['InstanceType']}")


async def may_terminate(api: Api, pool: Pool, cluster: str) -> AsyncIterator[Finding]:
    """EC2 has no dry run for an instance that does not exist, so IAM is asked."""
    try:
        caller = await api.call("sts", "get_caller_identity")
        partition = caller["Arn"].split(":")[1]
        tag = {"ContextKeyValues": [cluster], "ContextKeyType": "string"}
        answer = await api.call(
            "iam",
            "simulate_principal_policy",
            PolicySourceArn=caller["Arn"],
            ActionNames=["ec2:TerminateInstances"],
            ResourceArns=[f"arn:{partition}:ec2:{pool.region}:{caller['Account']}:instance/*"],
            ContextEntries=[
                {"ContextKeyName": f"{service}:ResourceTag/{CLUSTER_TAG}", **tag}
                for service in ("aws", "ec2")
            ],
        )
    except CloudError as error:
        text = f"whether the key may terminate is not known: {error}"
        yield warned("rights", text, f"`hostctl cloud check {pool.name} --launch` shows it")
        return
    result = answer["EvaluationResults"][0]
    if result["EvalDecision"] == "allowed":
        yield passed("rights", "the key may terminate the cluster's instances")
    else:
        # With conditions that hostd knows nothing of, the simulation may be wrong.
        level = warned if result.get("MissingContextValues") else failed
        yield level("rights", "the key lacks ec2:TerminateInstances", _POLICY_HINT)


async def quotas(api: Api, pool: Pool, offers: tuple[Offer, ...]) -> AsyncIterator[Finding]:
    """Of vCPUs, for each family among the offers."""
    for family, (pattern, *codes) in _QUOTAS.items():
        needs = {offer.type: offer.cpu for offer in offers if re.match(pattern, offer.type)}
        if not needs:
            continue
        code = codes[pool.is_spot]
        name = f"{code} (vCPUs of {family} instances, {'spot' if pool.is_spot else 'on demand'})"
        try:
            answer = await api.call(
                "service-quotas", "get_service_quota", ServiceCode="ec2", QuotaCode=code
            )
        except CloudError as error:
            yield warned("quota", f"quota {name} is not known: {error}", error.hint or "")
        else:
            yield quota_finding(name, answer["Quota"]["Value"], needs, pool, QUOTA_HINT)


async def prices(api: Api, pool: Pool) -> AsyncIterator[Finding]:
    """A figure of the pool that is too low lets it spend more than its budget."""
    for kind in pool.types:
        if kind.price is None:
            continue
        try:
            listed = await list_price(api, pool.region, kind.name)
        except CloudError:
            continue  # The pool's own figure is for those who cannot ask.
        # Spot costs a tenth of the list price at least; contracts take off less than 3/4.
        if listed and kind.price < listed * (0.1 if pool.is_spot else 0.9):
            level = failed if pool.is_spot or kind.price < listed / 4 else warned
            yield level(
                "price",
                f"{kind.name} is given as ${kind.price:g} an hour, and AWS lists ${listed:g}:"
                " the budget would count too little",
                f"give --type {kind.name} without a price, and AWS is asked",
            )


async def firewall(api: Api, pool: Pool) -> AsyncIterator[Finding]:
    """Whether the pool's group lets the lab in."""
    rules = [rule for rule in rules_of(await named_group(api, pool)) if "/" in rule[3]]
    for source in pool.lab_addresses:
        for port in (pool.ssh_port, pool.peer_port):
            if not any(
                protocol in ("tcp", "-1")
                and first <= port <= last
                and IPv4Network(source).subnet_of(IPv4Network(network))
                for protocol, first, last, network in rules
            ):
                yield failed(
                    "firewall",
                    f"security group {pool.firewall} does not let {source} reach port {port}",
                    f"open it, or have hostd do so: hostctl cloud set {pool.name} --firewall ''",
                )
                return
    yield passed("firewall", f"security group {pool.firewall} lets the lab in")


async def routes(api: Api, pool: Pool) -> AsyncIterator[Finding]:
    """An instance in a private subnet boots, is billed, and is never reached."""
    subnets = await subnets_of(api, pool)
    network = filters({"vpc-id": subnets[0]["VpcId"]})
    tables = {
        each.get("SubnetId") or ("main" if each.get("Main") else ""): table
        for table in await api.every("describe_route_tables", "RouteTables", Filters=network)
        for each in table["Associations"]
    }
    for subnet in (each["SubnetId"] for each in subnets):
        table = tables.get(subnet) or tables["main"]
        if not any(each.get("GatewayId", "").startswith("igw-") for each in table["Routes"]):
            yield failed(
                "network",
                f"{subnet} has no route to an internet gateway, so the lab would not reach it",
                "give public subnets with --subnet",
            )
            return


async def old_images(api: Api) -> AsyncIterator[Finding]:
    """Baked images of other versions are billed and never used."""
    for image in await own_images(api, "hostd-*"):
        if not image["Name"].startswith(label(f"hostd-{__version__}") + "-"):
            yield warned(
                "image",
                f"{image['Name']} was baked for another version of hostd, and is still billed",
                f"deregister {image['ImageId']} and delete its snapshot",
            )
