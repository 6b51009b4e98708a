"""The least rights that hostd needs in a cloud account, in the form that its tools take."""

from __future__ import annotations

from typing import Any

from hostd.cloud.common import CLUSTER_TAG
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
    name: str, actions: list[str], resources: list[str], condition: dict[str, Any] | None = None
) -> dict[str, Any]:
    arns = [each if each == "*" or ":" in each else f"arn:*:ec2:*:*:{each}/*" for each in resources]
    statement = {"Sid": name, "Effect": "Allow", "Action": actions, "Resource": arns}
    return statement | ({"Condition": condition} if condition else {})


def _aws(*, with_setup: bool) -> dict[str, Any]:
    asks_tag = {"Null": {f"aws:RequestTag/{CLUSTER_TAG}": "false"}}
    has_tag = {"Null": {f"aws:ResourceTag/{CLUSTER_TAG}": "false"}}
    makers = ["RunInstances", *(("CreateSecurityGroup", "CreateImage") if with_setup else ())]
    images, snapshots = "arn:*:ec2:*::image/*", "arn:*:ec2:*::snapshot/*"
    used = [images, "subnet", "security-group", "network-interface", "spot-instances-request"]
    looks = [f"ec2:Describe{each}" for each in _EC2_DESCRIBED]
    to_run = [
        _allow("LaunchTagged", ["ec2:RunInstances"], ["instance", "volume"], asks_tag),
        _allow("LaunchWith", ["ec2:RunInstances"], used),
        _allow("TagNew", ["ec2:CreateTags"], ["*"], {"StringEquals": {"ec2:CreateAction": makers}}),
        _allow("EndOwn", ["ec2:TerminateInstances", "ec2:GetConsoleOutput"], ["instance"], has_tag),
        _allow("Look", [*looks, "pricing:GetProducts", "servicequotas:GetServiceQuota"], ["*"]),
        _allow("FindImages", ["ssm:GetParameter"], ["arn:*:ssm:*::parameter/aws/service/*"]),
        _allow(
            "CheckOwnRights",
            ["iam:SimulatePrincipalPolicy"],
            ["arn:*:iam::*:user/${aws:username}"],
        ),
    ]
    rules = ["ec2:AuthorizeSecurityGroupIngress", "ec2:RevokeSecurityGroupIngress"]
    to_set_up = [
        _allow("MakeGroup", ["ec2:CreateSecurityGroup"], ["security-group"], asks_tag),
        _allow("MakeGroupIn", ["ec2:CreateSecurityGroup"], ["vpc"]),
        _allow("OpenOwnGroup", rules, ["security-group"], has_tag),
        _allow("BakeOwn", ["ec2:CreateImage"], ["instance"], has_tag),
        _allow("BakeInto", ["ec2:CreateImage"], [images, snapshots]),
        _allow("DropFailedImage", ["ec2:DeregisterImage"], [images], has_tag),
        _allow(
            "FirstSpot",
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
