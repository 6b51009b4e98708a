"""Whose work goes to a rented machine, with and without pools beside it."""

import asyncio
from dataclasses import replace

import pytest

from hostd.errors import NoCapacityError
from hostd.model.shares import ShareRule
from hostd.scheduler.pools import Cloud, PoolState, machine_of
from hostd.scheduler.private_data import OWN, PrivateData
from hostd.scheduler.request import CloudWish
from hostd.scheduler.rules import Rules
from tests.fakes.unlike_hosts import UnlikeHosts, host
from tests.sim.cloud_world import SLOTS, offers_of, pool_of

BOX = host("hg-box", cpu=4.0, rented_for=())
ONLY = CloudWish("only")


def cloud_with_pool(**fields):
    pool = pool_of("east", ("small",), **fields)
    machines = [machine_of(pool, each, SLOTS, 0.9) for each in offers_of(pool)]
    return Cloud(pools={"east": PoolState(pool=pool, machines=machines, boot_s=40)})


@pytest.fixture(params=["no pool", "a pool of others"])
def lab(request):
    lab = UnlikeHosts(host("lab", cpu=2.0), BOX)
    if request.param != "no pool":
        lab.allocator.set_cloud(cloud_with_pool(users=("bob",)))
    return lab


def hosts_of(lab):
    return [each.host_id for each in lab.ledger.allocations.values()]


def test_the_lab_fills_before_the_rented_machine(lab):
    lab.submit("first", cpu=2.0)
    lab.submit("second", cpu=2.0)
    assert hosts_of(lab) == ["lab", "hg-box"]


@pytest.mark.parametrize(
    ("fields", "hosts"),
    [
        ({}, ["hg-box"]),
        ({"cloud": ONLY}, ["hg-box"]),
        ({"cloud": CloudWish(allows_spot=False)}, ["hg-box"]),
        ({"work_class": "scavenger"}, ["hg-box"]),
        ({"cloud": CloudWish("never")}, []),
        ({"cloud": CloudWish("gcp")}, []),
        ({"cloud": CloudWish(regions=("eu",))}, []),
        ({"count": 2}, []),
    ],
)
def test_what_goes_there_when_the_lab_is_full(lab, fields, hosts):
    lab.submit("filler", cpu=2.0)
    lab.submit("r", cpu=1.0, **fields)
    assert hosts_of(lab) == ["lab", *hosts]


def test_work_for_the_cloud_goes_there_although_the_lab_is_free(lab):
    lab.submit("r", cpu=1.0, cloud=ONLY)
    assert hosts_of(lab) == ["hg-box"]


def test_waiting_work_follows_a_change_of_the_users(lab):
    lab.submit("filler", cpu=2.0)
    lab.allocator.set_host(replace(BOX, rented_for=("@vision",)))
    lab.submit("r", cpu=1.0)
    assert hosts_of(lab) == ["lab"]
    lab.allocator.set_rules(Rules(users={"ada": ShareRule(group="vision")}))
    lab.settle()
    assert hosts_of(lab) == ["lab", "hg-box"]


def test_work_that_waited_before_a_machine_came_does_not_slip_onto_it():
    lab = UnlikeHosts(host("lab", cpu=2.0))
    lab.submit("filler", cpu=2.0)
    lab.submit("r", cpu=1.0)
    lab.allocator.set_host(replace(BOX, rented_for=("bob",)))
    lab.settle()
    assert hosts_of(lab) == ["lab"]


def test_work_for_the_cloud_is_refused_if_its_owner_may_use_no_machine():
    lab = UnlikeHosts(host("lab"), replace(BOX, rented_for=("bob",)))
    with pytest.raises(NoCapacityError, match="ada may not use any rented machine"):
        lab.allocator.check_possible(lab.request("r", cloud=ONLY))


def test_work_for_the_cloud_is_refused_once_the_machine_is_removed():
    lab = UnlikeHosts(host("lab"), BOX)
    lab.allocator.check_possible(lab.request("r", cloud=ONLY))
    lab.allocator.remove_host(BOX.id)
    with pytest.raises(NoCapacityError, match="there is no pool"):
        lab.allocator.check_possible(lab.request("r", cloud=ONLY))


@pytest.mark.parametrize(
    ("users", "work_class", "launches"),
    [((), "normal", 1), (("bob",), "normal", 0), ((), "scavenger", 0)],
)
def test_a_busy_rented_machine_opens_no_pool_to_anybody(users, work_class, launches):
    lab, cloud = UnlikeHosts(host("lab", cpu=2.0), BOX), cloud_with_pool(users=users)
    lab.allocator.set_cloud(cloud)
    lab.submit("fillers", cpu=2.0, copies=3, time_limit_s=86_400)
    lab.submit("r", cpu=1.0, work_class=work_class)
    assert len(asyncio.run(lab.allocator.plan_cloud(lambda: cloud)).launches) == launches


def test_a_pool_launches_for_work_whose_secrets_keep_it_off_the_idle_rented_machine():
    lab, cloud = UnlikeHosts(host("lab", cpu=2.0), BOX), cloud_with_pool()
    lab.allocator.set_cloud(cloud)
    lab.submit("filler", cpu=2.0, time_limit_s=86_400)
    lab.submit("r", cpu=1.0, private=PrivateData("ada", (), (OWN,)))
    assert len(asyncio.run(lab.allocator.plan_cloud(lambda: cloud)).launches) == 1


def test_work_with_secrets_that_waited_before_a_machine_came_stays_in_the_lab():
    lab = UnlikeHosts(host("lab", cpu=2.0))
    lab.submit("filler", cpu=2.0)
    lab.submit("r", cpu=1.0, private=PrivateData("ada", (), (OWN,)))
    lab.allocator.set_host(BOX)
    lab.settle()
    assert hosts_of(lab) == ["lab"]
