"""The printed policy fits IAM's limit and grants no more for it; the default GPU image takes room."""

import json
from fnmatch import fnmatchcase

import pytest

from hostd.cloud.providers.policy import policy
from hostd.model.cloud import Offer, Pool
from hostd.scheduler.pools import machine_of
from hostd.scheduler.resources import Resources

ASKS_TAG, HAS_TAG = "aws:RequestTag/hostd-cluster", "aws:ResourceTag/hostd-cluster"


def allows(action, kind, context=""):
    """Evaluate the policy for a resource of EC2, with one key of a condition present."""
    account = "" if kind in ("image", "snapshot") else "123456789012"
    arn = f"arn:aws:ec2:us-east-1:{account}:{kind}/x"
    return any(
        f"ec2:{action}" in each["Action"]
        and any(fnmatchcase(arn, pattern) for pattern in each["Resource"])
        and all({*keys} == {context} for keys in each.get("Condition", {}).values())
        for each in policy("aws", with_setup=True)["Statement"]
    )


def test_policy_fits_into_a_users_inline_policy():
    text = json.dumps(policy("aws", with_setup=True))
    assert len("".join(text.split())) <= 2_048  # IAM does not count white space.


@pytest.mark.parametrize(
    ("action", "kind", "needed"),
    [
        ("RunInstances", "instance", ASKS_TAG),
        ("RunInstances", "volume", ASKS_TAG),
        ("CreateSecurityGroup", "security-group", ASKS_TAG),
        ("CreateTags", "instance", "ec2:CreateAction"),
        ("TerminateInstances", "instance", HAS_TAG),
        ("GetConsoleOutput", "instance", HAS_TAG),
        ("CreateImage", "instance", HAS_TAG),
        ("DeregisterImage", "image", HAS_TAG),
        ("AuthorizeSecurityGroupIngress", "security-group", HAS_TAG),
        ("RevokeSecurityGroupIngress", "security-group", HAS_TAG),
        ("RunInstances", "image", ""),
        ("RunInstances", "security-group", ""),
        ("CreateSecurityGroup", "vpc", ""),
        ("CreateImage", "image", ""),
        ("CreateImage", "snapshot", ""),
    ],
)
def test_policy_lets_the_key_change_only_what_has_the_clusters_tag(action, kind, needed):
    contexts = {"", ASKS_TAG, HAS_TAG, "ec2:CreateAction"}
    allowed = {context for context in contexts if allows(action, kind, context)}
    assert allowed == ({needed} if needed else contexts)


@pytest.mark.parametrize(
    ("provider", "gpus", "image", "free_gib"),
    [("aws", 1, "", 40), ("aws", 0, "", 88), ("aws", 1, "ami-own", 88), ("gcp", 1, "", 88)],
)
def test_free_disk_of_a_new_instance_allows_for_its_image(provider, gpus, image, free_gib):
    pool = Pool(name="p", provider=provider, region="r", types=(), max=1, image=image)
    offer = Offer(
        type="t", zone="z", is_spot=False, price=1, cpu=4, memory_mib=1_024, gpus=gpus, image="i"
    )
    assert machine_of(pool, offer, Resources(), 1.0).host.disk_free_mib == free_gib * 1_024
