"""Work goes only to hosts whose processors run its image, and images are made for such hosts."""

from dataclasses import replace

import pytest

from hostd.errors import NoCapacityError
from hostd.model.cloud import Offer, Pool
from hostd.scheduler.pools import Cloud, PoolState, machine_of
from hostd.scheduler.request import CloudWish, Constraints
from hostd.scheduler.resources import NOTHING
from tests.fakes.unlike_hosts import H100, UnlikeHosts, host

TOWER = host("tower", H100, cpu=8.0, architecture="x86_64")
SPARK = host("spark", "NVIDIA GB10", cpu=20.0, architecture="aarch64")


def lab_of(*hosts, **images):
    lab = UnlikeHosts(*hosts)
    lab.asked = []
    lab.allocator.architecture_fit.on_unread = lab.asked.append
    for image, architecture in images.items():
        lab.allocator.set_architecture(image, architecture)
    return lab


def with_pool(lab):
    pool = Pool(name="east", provider="aws", region="r", types=["m7g", "m7i"], max=2)
    offers = [
        Offer(
            type=name,
            zone="z",
            image="",
            is_spot=False,
            price=1,
            cpu=64,
            memory_mib=9_000,
            architecture=architecture,
        )
        for name, architecture in (("m7g", "aarch64"), ("m7i", "x86_64"))
    ]
    machines = [machine_of(pool, each, TOWER.capacity, 0.9) for each in offers]
    lab.allocator.set_cloud(
        Cloud(pools={"east": PoolState(pool=pool, machines=machines, boot_s=9)})
    )
    return machines


def test_work_waits_for_its_busy_architecture_and_says_why():
    lab = lab_of(TOWER, SPARK, x86="x86_64", data="")
    for name in ("first", "second"):
        lab.submit(name, image="x86", cpu=8)
    lab.submit("anywhere", image="data", cpu=8)
    assert (lab.hosts_of("first"), lab.hosts_of("anywhere")) == (["tower"], ["spark"])
    assert "its image is for x86_64, so it cannot run on spark (aarch64)" in lab.reason("second")
    lab.end("first")
    assert lab.hosts_of("second") == ["tower"]


def test_work_waits_until_its_image_is_read_and_asks_again_while_the_holder_is_away():
    lab = lab_of(TOWER, SPARK)
    lab.submit("job", image="arm")
    lab.allocator.set_architecture("arm", None)
    lab.settle()
    assert (lab.waiting, lab.asked) == (["job"], ["arm", "arm"])
    lab.allocator.set_architecture("arm", "aarch64")
    lab.settle()
    assert lab.hosts_of("job") == ["spark"]


def test_a_lab_of_one_architecture_reads_nothing_until_another_joins():
    lab = lab_of(TOWER)
    for name in ("first", "second"):
        lab.submit(name, image="x86", cpu=8)
    assert (lab.hosts_of("first"), lab.asked) == (["tower"], [])
    lab.allocator.set_host(SPARK)
    lab.settle()
    assert (lab.waiting, lab.asked) == (["second"], ["x86"])


@pytest.mark.parametrize("hosts", [[SPARK], [TOWER, SPARK]])
def test_work_that_only_another_architecture_could_take_is_refused(hosts):
    lab = lab_of(*hosts, x86="x86_64")
    with pytest.raises(NoCapacityError, match="its image is for x86_64, so it cannot run on spark"):
        lab.allocator.check_possible(lab.request("job", image="x86", gpu=["GB10:1"]))


def test_a_host_that_has_not_reported_is_waited_for():
    lab = lab_of(replace(TOWER, capacity=NOTHING, architecture=""), SPARK, x86="x86_64")
    lab.allocator.check_possible(lab.request("job", image="x86"))
    lab.submit("job", image="x86")
    assert lab.waiting == ["job"]


@pytest.mark.parametrize(("others", "place"), [([], "spark"), ([TOWER], "tower")])
def test_emulation_counts_only_without_a_native_host(others, place):
    lab = lab_of(replace(SPARK, emulates=("x86_64",)), *others, x86="x86_64")
    lab.submit("job", image="x86")
    assert lab.hosts_of("job") == [place]


def test_only_the_machine_types_of_an_images_architecture_suit_it():
    lab = lab_of(TOWER, x86="x86_64")
    machines = with_pool(lab)
    lab.submit("job", image="x86", cloud=CloudWish("only"))
    waiting = lab.allocator.queue.get("job")
    assert [each.offer.type for each in machines if each.suits(waiting)] == ["m7i"]


@pytest.mark.parametrize(
    ("hosts", "fields", "able"),
    [
        ([TOWER, SPARK], {}, ["aarch64", "x86_64"]),
        ([TOWER, replace(SPARK, capacity=TOWER.capacity)], {}, ["x86_64", "aarch64"]),
        ([TOWER, SPARK], {"gpu": ["H100:1"]}, ["x86_64"]),
        ([TOWER, SPARK], {"cpu": 12}, ["aarch64"]),
        ([TOWER, SPARK], {"constraints": Constraints(hosts=("tower",))}, ["x86_64"]),
        ([TOWER, replace(SPARK, closed="cordoned")], {}, ["x86_64"]),
        ([TOWER, replace(SPARK, closed="cordoned")], {"gpu": ["GB10:1"]}, ["aarch64"]),
        ([TOWER, SPARK], {"count": 2, "constraints": Constraints(is_spread=True)}, []),
        ([TOWER], {}, ["x86_64"]),
        ([TOWER], {"cloud": CloudWish("only")}, ["x86_64", "aarch64"]),
    ],
)
def test_an_image_is_made_for_hosts_that_can_take_the_work(hosts, fields, able):
    lab = lab_of(*hosts)
    with_pool(lab)
    assert lab.allocator.architectures_for(lab.request("job", **fields)) == able
