"""Which sites a request may use, and which requests get instances."""

import asyncio
from dataclasses import replace

import pytest

from hostd.errors import InvalidError, NoCapacityError
from hostd.model import FunctionSpec, HostMount, SandboxRequest
from hostd.model.shares import ShareRule
from hostd.scheduler.bound_to_lab import cloud_mode, wish_of
from hostd.scheduler.pools import Cloud, PoolState, is_in, machine_of
from hostd.scheduler.request import NO_CLOUD, CloudWish, Tier
from hostd.scheduler.rules import Rules
from tests.fakes.unlike_hosts import UnlikeHosts, host
from tests.sim.cloud_world import SLOTS, offers_of, pool_of

DIRECTORY = [HostMount(path="/data", host_path="/srv/data")]


def cloud_of(*pools):
    return Cloud(
        pools={
            pool.name: PoolState(
                pool=pool,
                machines=[machine_of(pool, each, SLOTS, 0.9) for each in offers_of(pool)],
                boot_s=40,
            )
            for pool in pools
        }
    )


CLOUD = cloud_of(
    pool_of("east", ("gpu",), max=9),
    pool_of("cheap", ("small",), is_spot=True, provider="gcp", region="europe-west4"),
    pool_of("own", ("gpu4",), users=("@vision",), region="us-west-2"),
)


@pytest.fixture
def lab():
    lab = UnlikeHosts(host("lab", cpu=2.0))
    lab.allocator.set_cloud(CLOUD)
    return lab


def launched(lab):
    plan = asyncio.run(lab.allocator.plan_cloud(lambda: CLOUD))
    return [each.pool for each in plan.launches]


@pytest.mark.parametrize(
    ("wish", "fields", "sites"),
    [
        (CloudWish(), {}, "lab east cheap"),
        (CloudWish("never"), {}, "lab"),
        (CloudWish("only"), {}, "east cheap"),
        (CloudWish("gcp"), {}, "cheap"),
        (CloudWish("east"), {}, "east"),
        (CloudWish(regions=("eu", "ap")), {}, "cheap"),
        (CloudWish("aws", ("eu",)), {}, "lab"),
        (CloudWish("oci"), {}, "lab"),
        (CloudWish("own"), {}, "lab"),
        (CloudWish("gcp"), {"cpu": 7.0}, "lab cheap"),
        (CloudWish(allows_spot=False), {}, "lab east"),
        (CloudWish(), {"count": 2}, "lab"),
        (CloudWish(), {"work_class": "scavenger"}, "lab"),
        (CloudWish("only"), {"work_class": "scavenger"}, "east cheap"),
    ],
)
def test_the_sites_of_a_wish(lab, wish, fields, sites):
    avoided = CLOUD.placed(lab.request("r", cloud=wish, **fields), Rules()).constraints.avoided
    pools = [] if "*" in avoided else [each for each in CLOUD.pools if each not in avoided]
    assert ["lab"] * ("" not in avoided) + pools == sites.split()


def test_a_group_may_use_its_pool_also_for_work_that_waits_already(lab):
    lab.submit("r", gpu=["ANY:4"])
    assert launched(lab) == []
    assert lab.reason("r") == "it needs 4 GPUs; ada may not use pool own"
    lab.allocator.set_rules(Rules(users={"ada": ShareRule(group="vision")}))
    assert launched(lab) == ["own"]


@pytest.mark.parametrize(
    ("region", "wanted", "is_meant"),
    [
        ("us-east-1", "us", True),
        ("us-east1", "us-east", True),
        ("europe-west4", "eu-west", True),
        ("asia-south1", "AP", True),
        ("us-east-1", "us-east-1", True),
        ("europe-west10", "europe-west1", False),
        ("us-east-1", "us-e", False),
        ("us-east-1", "--", False),
    ],
)
def test_a_region_is_meant_by_its_first_words(region, wanted, is_meant):
    assert is_in(region, wanted) == is_meant


def test_what_only_a_pool_can_run_is_refused_only_if_it_may_not_go_there(lab):
    check = lab.allocator.check_possible
    check(lab.request("r", gpu=["L4:1"]))
    with pytest.raises(NoCapacityError, match="no host has gpu=L4:1"):
        check(lab.request("r", gpu=["L4:1"], cloud=NO_CLOUD))
    with pytest.raises(NoCapacityError, match="no host has gpu=L4:4"):
        check(lab.request("r", gpu=["L4:4"]))
    with pytest.raises(NoCapacityError, match="the largest has 13.3 GiB"):
        check(lab.request("r", memory_mib=16_000))
    in_lab = next(iter(lab.allocator.ledger.accounts))
    elsewhere = lab.request("r", cloud=CloudWish("only"))
    with pytest.raises(NoCapacityError, match="the lab's own hosts do not count"):
        check(replace(elsewhere, constraints=elsewhere.constraints._replace(hosts=(in_lab,))))
    lab.allocator.set_cloud(Cloud())
    with pytest.raises(NoCapacityError, match="only in the cloud, but there is no pool"):
        check(lab.request("r", cloud=CloudWish("only")))


def test_a_cap_on_gpus_also_bounds_the_launches(lab):
    lab.allocator.set_rules(Rules(users={"ada": ShareRule(gpus_max=2)}))
    lab.submit("array", gpu=["ANY:1"], copies=5, time_limit_s=3_600)
    assert launched(lab) == ["east", "east"]


def test_a_function_gets_further_instances_only_after_it_has_wanted_them_for_a_boot(lab):
    lab.submit("f", kind="function", gpu=["ANY:1"], copies=5)
    assert launched(lab) == ["east"]
    lab.submit("f", kind="function", gpu=["ANY:1"], copies=4, tier=Tier.FURTHER)
    assert launched(lab) == []
    lab.timers.advance(41)
    assert launched(lab) == ["east"] * 4


def test_what_needs_the_lab_stays_there():
    function = {"name": "f", "image_id": "im", "cloud": "aws"}
    assert wish_of(FunctionSpec(**function)) == CloudWish("aws")
    assert wish_of(FunctionSpec(**function, mounts=DIRECTORY)) == NO_CLOUD
    assert not wish_of(FunctionSpec(**function, nonpreemptible=True)).allows_spot
    assert wish_of(SandboxRequest(image_id="im", ports=[80])) == NO_CLOUD
    assert wish_of(SandboxRequest(image_id="im"), is_restored=True) == NO_CLOUD
    assert cloud_mode("auto", DIRECTORY) == "never"
    with pytest.raises(InvalidError, match="directory /srv/data cannot run only in the cloud"):
        cloud_mode("only", DIRECTORY)
    with pytest.raises(ValueError, match="cannot run only in the cloud"):
        FunctionSpec(**{**function, "cloud": "only"}, mounts=DIRECTORY)
