"""The least rights that hostd needs in a cloud account, in the form that its tools take."""

from __future__ import annotations

from typing import Any

from hostd.cloud.providers.common import CLUSTER_TAG
from hostd.model.cloud import ProviderName

_EC2_DESCRIBED = (
    "AvailabilityZones",
    "Images",
    "InstanceTypeOfferings",
    "InstanceTypes",
    "Instances",
    "RouteTables",
    "SecurityGroups",
    "SpotPriceHistory",
    "Subnets",
)


def _compute(**verbs: str) -> tuple[str, ...]:
    return tuple(f"compute.{kind}.{verb}" for kind, each in verbs.items() for verb in each.split())


GCE_TO_RUN = _compute(
    instances="create delete get list setLabels setMetadata setTags getSerialPortOutput",
    disks="create setLabels",
    subnetworks="get use useExternalIp",
    images="get list useReadOnly",
    machineTypes="get list",
    acceleratorTypes="get",
    zoneOperations="get",
    regions="get list",
    projects="get",
    firewalls="get",
)
GCE_TO_SET_UP = _compute(
    firewalls="create update",
    networks="updatePolicy",
    images="create delete setLabels",
    disks="useReadOnly",
    globalOperations="get",
)


def _allow(
    actions: list[str], resources: list[str], condition: dict[str, Any] | None = None
) -> dict[str, Any]:
    arns = [each if each == "*" or ":" in each else f"arn:*:ec2:*:*:{each}/*" for each in resources]
    statement = {"Effect": "Allow", "Action": actions, "Resource": arns}
    return statement | ({"Condition": condition} if condition else {})


def _aws(*, with_setup: bool) -> dict[str, Any]:
    """Return a policy that fits the 2,048 characters of a user's inline policy.

    To be that short, statements have no names, and actions share a statement wherever each of them
    applies only to its own kinds of resource.
    """

    def for_setup(*words: str) -> tuple[str, ...]:
        return words if with_setup else ()

    def ec2(*names: str) -> list[str]:
        return [f"ec2:{name}" for name in names]

    asks_tag = {"Null": {f"aws:RequestTag/{CLUSTER_TAG}": "false"}}
    has_tag = {"Null": {f"aws:ResourceTag/{CLUSTER_TAG}": "false"}}
    makers = ["RunInstances", *for_setup("CreateSecurityGroup", "CreateImage")]
    images, snapshots = "arn:*:ec2:*::image/*", "arn:*:ec2:*::snapshot/*"
    used = [images, "subnet", "security-group", "network-interface", "spot-instances-request"]
    looks = [f"ec2:Describe{each}" for each in _EC2_DESCRIBED]
    rules = ("AuthorizeSecurityGroupIngress", "RevokeSecurityGroupIngress")
    on_own = for_setup(*rules, "CreateImage", "DeregisterImage")
    to_run = [
        _allow(
            ec2("RunInstances", *for_setup("CreateSecurityGroup")),
            ["instance", "volume", *for_setup("security-group")],
            asks_tag,
        ),
        _allow(ec2("RunInstances"), used),
        _allow(ec2("CreateTags"), ["*"], {"StringEquals": {"ec2:CreateAction": makers}}),
        _allow(ec2("TerminateInstances", "GetConsoleOutput", *on_own), ["*"], has_tag),
        _allow([*looks, "pricing:GetProducts", "servicequotas:GetServiceQuota"], ["*"]),
        _allow(
            ["ssm:GetParameter", "iam:SimulatePrincipalPolicy"],
            ["arn:*:ssm:*::parameter/aws/service/*", "arn:*:iam::*:user/${aws:username}"],
        ),
    ]
    to_set_up = [
        _allow(ec2("CreateSecurityGroup", "CreateImage"), ["vpc", images, snapshots]),
        _allow(
            ["iam:CreateServiceLinkedRole"],
            ["*"],
            {"StringEquals": {"iam:AWSServiceName": "spot.amazonaws.com"}},
        ),
    ]
    return {"Version": "2012-10-17", "Statement": to_run + (to_set_up if with_setup else [])}


def policy(provider: ProviderName, *, with_setup: bool) -> dict[str, Any]:
    """An IAM policy of AWS, or a custom role of Google. Set-up is the firewall and baking."""
    if provider == "aws":
        return _aws(with_setup=with_setup)
    return {
        "title": "hostd",
        "description": "Launches and deletes the instances of hostd's pools",
        "stage": "GA",
        "includedPermissions": sorted(GCE_TO_RUN + (GCE_TO_SET_UP if with_setup else ())),
    }
