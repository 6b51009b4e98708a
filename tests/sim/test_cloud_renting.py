"""hostd rents only what can pay: the copying, the lifetime, the disk, the GPU and the traffic."""

import pytest

from hostd.scheduler.request import VolumeUse
from tests.fakes.unlike_hosts import A100, host
from tests.sim.cloud_world import World, pool_of

HOUR, GB = 3_600, 2**30
DATA = (VolumeUse("data"),)


def story(**settings):
    """A test that is played in a world with one host of 4 cores and a GPU, and a large volume."""

    def decorate(function):
        def test():
            world = World(**{"tick_s": 10.0, **settings})
            world.volumes["data"] = 30 * GB  # It takes 43 minutes at 100 Mbit/s.
            world.run(function)

        return test

    return decorate


def types(world):
    return [each.request.offer.type for each in world.region.machines]


async def started(world, job):
    assert await world.wait(300, lambda: job.placement), world.why(job)
    return world.guests[job.placement.host_id]


def spent(world, user=""):
    books = world.leader.controller.books
    return next(iter(books.uses(world.pools["p"], user).values())).spent


# --- the copying ---------------------------------------------------------------------------------


@story()
async def test_a_job_waits_in_the_lab_when_its_data_would_take_longer_and_is_told_so(world):
    world.put(pool_of())
    world.submit(600, gpus=1, time_limit_s=600.0)
    job = world.submit(10, gpus=1, volumes=DATA)
    await world.wait(60)
    assert world.why(job).endswith(
        "would wait over 43m37s, of which 42m57s are for copying 30 GiB of volumes"
        " at the assumed 11.9 MiB/s"
    )
    assert await world.wait(700, lambda: job.ends)
    assert (job.ends, types(world)) == ([("lab", "succeeded")], [])


@story()
async def test_a_job_that_would_wait_longer_than_the_copying_gets_an_instance(world):
    world.put(pool_of())
    world.submit(HOUR, gpus=1, time_limit_s=1.0 * HOUR)
    await started(world, world.submit(10, gpus=1, volumes=DATA))
    assert types(world) == ["gpu"]


@story()
async def test_a_job_for_the_cloud_alone_does_not_weigh_the_copying(world):
    world.put(pool_of())
    await started(world, world.submit(10, cloud="only", volumes=DATA))


@story()
async def test_the_measured_rate_decides_also_for_the_next_leader(world):
    world.link_bytes_per_s = 125e6
    world.put(pool_of(idle_s=0.0))
    await started(world, world.submit(10, cloud="only"))
    assert await world.wait(200, world.is_clean)
    world.kill_leader(1)
    world.submit(900, gpus=1, time_limit_s=900.0)
    await started(world, world.submit(10, gpus=1, volumes=DATA))
    world.volumes["large"] = 300 * GB
    job = world.submit(10, gpus=1, volumes=(VolumeUse("large"),))
    await world.wait(30)
    assert world.why(job).endswith("300 GiB of volumes at the measured 119 MiB/s")


@story()
async def test_an_idle_instance_is_passed_over_while_the_lab_is_sooner_than_the_copying(world):
    world.put(pool_of(types=("gpu",), min=1, max=1))
    world.submit(600, gpus=1, time_limit_s=600.0)
    await world.wait(100)
    job = world.submit(10, gpus=1, volumes=DATA)
    await world.wait(60)
    assert "lacks the volumes" in world.why(job)
    assert await world.wait(700, lambda: job.ends)
    assert (job.ends, types(world)) == ([("lab", "succeeded")], ["gpu"])


@story()
async def test_a_busy_instance_of_a_full_pool_takes_a_late_job_and_then_has_the_volumes(world):
    world.put(pool_of(types=("gpu4",), max=1))
    world.submit(HOUR, gpus=1, time_limit_s=1.0 * HOUR)
    machine = await started(world, world.submit(2 * HOUR, cloud="only"))
    assert await started(world, world.submit(100, gpus=1, volumes=DATA)) is machine
    await world.wait(HOUR - 600)
    assert await started(world, world.submit(100, gpus=1, volumes=DATA)) is machine


# --- the lifetime --------------------------------------------------------------------------------


async def old_instance(world, **settings):
    """Return an idle instance that has less than an hour left."""
    world.put(pool_of(min=1, lifetime_s=2.0 * HOUR, **settings))
    await world.wait(1.1 * HOUR)
    return world.region.machines[0]


@story(tick_s=30.0)
async def test_a_job_gets_a_new_instance_in_place_of_one_that_ends_before_its_limit(world):
    old = await old_instance(world, max=1)
    job = world.submit(HOUR, cloud="only", time_limit_s=1.2 * HOUR)
    assert await started(world, job) is not old
    assert await world.wait(1.1 * HOUR, lambda: job.ends)
    assert job.ends[0][1] == "succeeded"


@story(tick_s=30.0)
async def test_short_and_resumable_jobs_take_an_old_instance_and_a_long_one_is_told_why_not(world):
    old = await old_instance(world, max=1)
    assert await started(world, world.submit(900, cloud="only", time_limit_s=1_000.0)) is old
    assert await started(world, world.submit(900, cloud="only", is_resumable=True)) is old
    job = world.submit(10, cloud="only", time_limit_s=1.0 * HOUR)
    await world.wait(60)
    assert f"instance {old.request.id} would end before the time limit" in world.why(job)


@story(tick_s=30.0)
async def test_a_limit_beyond_any_lifetime_gets_a_warning_and_one_new_instance(world):
    old = await old_instance(world)
    job = world.submit(100, cloud="only")
    (note,) = (each for each in world.allocator.submission_notes(job.request) if "cloud" in each)
    assert note.startswith("cloud instances end after 2h, before this job's time limit of 1d")
    assert await started(world, job) is not old
    assert len(types(world)) == 2


@story(tick_s=30.0)
async def test_a_limit_that_is_raised_beyond_the_instances_end_gets_a_warning(world):
    old = await old_instance(world, max=1)
    (instance,) = world.allocator.cloud.instances
    notes = world.allocator.early_end_notes
    assert notes({instance.host_id: instance.ends_at_us - 1}) == []
    (note,) = notes({instance.host_id: instance.ends_at_us + 1})
    assert note.startswith(f"instance {old.request.id} ends in 5")


@story()
async def test_an_instance_whose_host_an_admin_removes_is_terminated_at_once(world):
    world.put(pool_of(max=1))
    machine = await started(world, world.submit(HOUR, cloud="only"))
    await world.remove_host(world.allocator.cloud.instances[0].host_id, "removed by request")

    def is_gone():
        return machine.request.id not in [each.id for each in world.allocator.cloud.instances]

    assert await world.wait(300, is_gone)


# --- the disk and the GPU ------------------------------------------------------------------------


@story()
async def test_a_disk_grows_for_the_volumes_and_counts_toward_the_price(world):
    world.volumes["data"] = 400 * GB
    world.put(pool_of(types=("small",), min=1))
    await world.wait(100)
    machine = await started(world, world.submit(10, cloud="only", volumes=DATA))
    assert [each.request.disk_gib for each in world.region.machines] == [100, 512]
    assert machine.request.offer.price == pytest.approx(0.2 + 412 * 0.1 / 730, abs=1e-5)


@story()
async def test_a_type_with_local_disks_wins_when_it_is_cheaper_than_a_larger_disk(world):
    world.volumes["data"] = 400 * GB
    world.put(pool_of(types=("small", "nvme")))
    machine = await started(world, world.submit(10, cloud="only", volumes=DATA))
    assert (types(world), machine.request.disk_gib) == (["nvme"], 100)


@pytest.mark.parametrize(
    ("cards", "offered", "chosen"),
    [
        ((A100, A100, "RTX 3060 12GB"), ("gpu", "gpu80"), "gpu80"),
        (("RTX 4090 24GB",), ("gpu", "gpu80"), "gpu"),
        ((A100,), ("gpu4", "gpu"), "gpu"),
        ((), ("gpu", "gpu80"), "gpu"),
    ],
)
def test_plain_gpus_prefer_as_much_memory_as_the_labs_cards_have(cards, offered, chosen):
    async def one_job(world):
        world.put(pool_of(types=offered))
        await started(world, world.submit(10, gpus=1, cloud="only"))

    world = World(tick_s=10.0, lab=[host("lab", *cards, is_leader=True)]).run(one_job)
    assert types(world) == [chosen]


# --- the traffic ---------------------------------------------------------------------------------


@story()
async def test_traffic_is_charged_once_to_pool_and_user_through_restarts(world):
    world.put(pool_of())
    machine = await started(world, world.submit(HOUR, cloud="only"))
    # A transfer is broken off, and then the instance's daemon restarts.
    for count in (100 * GB, 99 * GB, 10 * GB):
        world.sent[machine.host_id] = count
        await world.wait(60)
    world.kill_leader(1)
    await world.wait(60)
    world.sent[machine.host_id] += 10 * GB
    await world.wait(60)
    assert [spent(world), spent(world, "ada")] == pytest.approx([120 * 0.09] * 2, abs=0.03)


@story()
async def test_traffic_at_the_admins_price_ends_the_work_when_the_budget_is_used_up(world):
    world.put(pool_of(budget_day=10.0, egress_price=0.5))
    job = world.submit(10 * HOUR, cloud="only")
    machine = await started(world, job)
    world.sent[machine.host_id] = 20 * GB
    assert await world.wait(60, lambda: job.ends)
    assert job.ends[0][1] == "preempted: budget used up"
    assert await world.wait(200, world.is_clean)


@story()
async def test_traffic_beyond_a_users_budget_ends_that_users_work(world):
    world.put(pool_of(user_budget_day=5.0))
    job = world.submit(10 * HOUR, cloud="only")
    machine = await started(world, job)
    await world.wait(30)
    world.sent[machine.host_id] = 60 * GB
    assert await world.wait(90, lambda: job.ends)
    assert job.ends[0][1] == "preempted: ada's budget used up in pool p"
