"""What the cloud's controller and ``plan()`` do in single situations, under virtual time."""

import pytest
from msgspec.structs import replace

from hostd import errors
from hostd.cloud.controller import cloud_views
from hostd.model.cloud import Finding
from hostd.store.cloud.cloud_state import ChangePool, DropPool
from tests.sim.cloud_world import World, pool_of


def story(**settings):
    """A test that is played in a world with one host of 4 cores and a GPU."""

    def decorate(function):
        def test():
            World(**{"tick_s": 2.0, **settings}).run(function).check_money()

        return test

    return decorate


def types(world):
    return [each.request.offer.type for each in world.region.machines]


def pool_row(world, name="p"):
    return world.leader.controller.books.pools[name]


async def on_instance(world, run_s=10_000, **fields):
    job = world.submit(run_s, cloud="only", **fields)
    assert await world.wait(120, lambda: job.placement)
    return job, world.guests[job.placement.host_id]


@story()
async def test_a_full_lab_launches_the_cheapest_type_that_fits_and_ends_it_when_idle(world):
    world.put(pool_of(types=("gpu4", "gpu", "small"), idle_s=100.0))
    first = world.submit(10_000, gpus=1)
    await world.wait(60)
    assert (first.placement.host_id, types(world)) == ("lab", [])
    second = world.submit(60, gpus=1)
    await world.wait(25)
    assert "instance booting, 25 s of about 40 (gpu of pool p" in world.why(second)
    (start,) = (await world.allocator.forecast([second.request.id])).values()
    assert start.cause == "when an instance has booted"
    assert start.latest_us - world.loop.wall_us() == pytest.approx(75e6, abs=1e6)
    assert await world.wait(200, lambda: second.ends)
    await world.wait(90)
    assert len(world.region.running()) == 1
    assert await world.wait(60, world.is_clean)
    (row,) = world.launches(gone=True)
    assert [each.name for each in row.phases] == [
        *("wanted", "launched", "booting", "ready", "draining", "terminating", "gone")
    ]
    assert (types(world), row.reason, row.sealed) == (["gpu"], "it was idle for 100 s", "")
    assert sum(world.bill().values()) == pytest.approx(
        sum(dollars for key, dollars in world.booked().items() if not key[1]), abs=0.01
    )


def test_no_step_at_which_the_leader_is_killed_leaks_or_doubles_an_instance():
    async def one_job(world):
        world.put(pool_of(idle_s=0.0))
        job = world.submit(20, cloud="only")
        assert await world.wait(900, lambda: job.ends and world.is_clean())
        assert (len(world.region.machines), job.ends[0][1]) == (1, "succeeded")

    steps = World(tick_s=10.0).run(one_job).steps
    assert steps > 50
    for step in range(1, steps + 1):
        world = World(step, tick_s=10.0, is_like_gce=step % 2 == 0)
        world.kill_at = step
        world.run(one_job).check_money()


@story()
async def test_work_that_would_start_before_a_boot_is_over_launches_nothing(world):
    world.put(pool_of(burst_after_s=60.0))
    world.submit(90, gpus=1, time_limit_s=90.0)
    waiting = world.submit(10, gpus=1)
    await world.wait(10)
    assert "launches an instance if it would wait over 100 s" in world.why(waiting)
    assert await world.wait(200, lambda: waiting.ends)
    assert types(world) == []


@story()
async def test_booting_instances_count_as_room_and_max_holds(world):
    world.put(pool_of(max=2))
    jobs = [world.submit(1_000, cloud="only") for _ in range(6)]
    await world.wait(20)
    assert types(world) == ["small", "small"]
    jobs += [world.submit(1_000, cloud="only") for _ in range(3)]
    await world.wait(100)
    assert sum(each.placement is not None for each in jobs) == 8
    assert world.why(jobs[-1]).endswith("pool p has its maximum of 2 instances")


@story()
async def test_work_goes_to_the_lab_first_and_then_to_the_fullest_instance(world):
    world.put(pool_of(min=2))
    await world.wait(60)
    hosts = [world.submit(1_000, cpu=2.0) for _ in range(5)]
    await world.wait(2)
    lab, _, first, _, second = places = [each.placement.host_id for each in hosts]
    assert (lab, places, first != second) == ("lab", [lab, lab, first, first, second], True)


@story()
async def test_work_that_may_not_burst_launches_nothing_and_is_told_so(world):
    world.put(pool_of(users=("bob",)))
    world.submit(1_000, gpus=1)
    never, of_ada = world.submit(9, gpus=1, cloud="never", owner="bob"), world.submit(9, gpus=1)
    world.submit(9, gpus=1, owner="bob", work_class="scavenger")
    await world.wait(100)
    assert types(world) == []
    assert "pool" not in world.why(never)
    assert world.why(of_ada).endswith("ada may not use pool p")


@story()
async def test_a_refusal_leads_to_the_next_zone_then_type_and_is_told(world):
    world.put(pool_of(types=("small", "large")))
    world.region.refusals = ["no_capacity"] * 4
    job = world.submit(10, cloud="only")
    await world.wait(30)
    tried = [(each.offer.type, each.offer.zone) for each in world.region.requests]
    assert tried == [("small", "a"), ("small", "b"), ("large", "a"), ("large", "b")]
    assert "the cloud refused large in b: no_capacity says the cloud" in world.why(job)
    assert not any(map(abs, (round(each, 9) for each in world.booked().values())))
    assert await world.wait(300, lambda: job.ends)
    assert types(world) == ["small"]


@story()
async def test_a_quota_rests_all_zones_of_the_family(world):
    world.put(pool_of(types=("small", "large")))
    world.region.refusals = ["quota"]
    await on_instance(world)
    assert [each.offer.type for each in world.region.requests] == ["small", "large"]


@story()
async def test_throttling_and_silence_repeat_the_same_request(world):
    world.put(pool_of())
    world.region.refusals = ["throttled", "unknown", "throttled"]
    await on_instance(world)
    assert len(world.region.requests) == 4
    assert len(set(world.region.requests)) == len(world.launches(gone=True)) == 1


@story()
async def test_a_setup_refusal_pauses_the_pool_until_it_is_resumed(world):
    world.put(pool_of())
    world.region.refusals = ["setup"]
    job = world.submit(10, cloud="only")
    await world.wait(400)
    assert "pool p is paused: the cloud refused a launch: setup says" in world.why(job)
    assert [each.status for each in cloud_views.findings(world.leader.controller)] == ["warn"]
    world.operate(ChangePool, name="p", is_paused=False)
    assert await world.wait(100, lambda: job.ends)


@story(tick_s=10.0)
async def test_a_refused_pool_notifies_the_admins_once_and_tries_again_after_an_hour(world):
    world.put(pool_of())
    world.region.refusals = ["setup"]
    job = world.submit(10, cloud="only")
    await world.wait(3_000)
    assert world.alerts == ["pool p is paused: the cloud refused a launch: setup says the cloud"]
    assert await world.wait(900, lambda: job.ends)


@story(tick_s=10.0)
async def test_an_admins_pause_after_a_refusal_does_not_end_by_itself(world):
    world.put(pool_of())
    world.region.refusals = ["setup"]
    world.submit(10, cloud="only")
    await world.wait(100)
    world.operate(ChangePool, name="p", is_paused=True)
    await world.wait(4_000)
    assert types(world) == []


@story()
async def test_an_account_that_is_being_verified_rests_all_types_and_then_launches(world):
    world.put(pool_of(types=("small", "large")))
    world.region.refusals = ["unverified"]
    job = world.submit(10, cloud="only")
    await world.wait(60)
    assert len(world.region.requests) == len(world.alerts) == 1
    assert "pool p tries again in" in world.why(job)
    assert await world.wait(300, lambda: job.ends)


@story()
async def test_nothing_is_launched_that_hostd_cannot_be_brought_onto(world):
    world.findings = (Finding(subject="hostd", level="error", text="no bundle for arm64"),)
    world.put(pool_of())
    job = world.submit(10, cloud="only")
    await world.wait(20)
    assert "paused: no bundle for arm64" in world.why(job)
    assert world.region.requests == []


@story(tick_s=10.0)
async def test_three_instances_that_never_answer_pause_the_pool(world):
    world.put(pool_of())
    world.boot_s = lambda: 1e5
    job = world.submit(10, cloud="only")
    await world.wait(3_000)
    rows = world.launches(gone=True)
    assert [(each.phase, each.console) for each in rows] == [
        ("gone", f"last words of i-{n}") for n in range(3)
    ]
    assert "3 bootstraps failed in a row; the last: it was not ready within 10" in world.why(job)
    assert "may it dial port 7422?" in rows[0].reason


@story()
async def test_a_spot_notice_preempts_and_the_job_goes_on_elsewhere(world):
    world.put(pool_of(is_spot=True))
    job, machine = await on_instance(world, 300)
    world.region.take_back(machine, 150, notice=True)
    assert await world.wait(600, lambda: not job.left_s)
    (first, why), (second, end) = job.ends
    assert why.startswith("preempted: the cloud takes its spot instance back")
    assert (end, first != second) == ("succeeded", True)


@story(is_like_gce=True)
async def test_an_instance_that_vanishes_is_not_waited_for(world):
    world.put(pool_of(is_spot=True))
    job, machine = await on_instance(world)
    world.region.take_back(machine, 1, notice=False)
    assert await world.wait(30, lambda: job.ends)
    assert job.ends[0][1].startswith("lost: the cloud reports it")


@story(tick_s=10.0)
async def test_a_budget_is_used_nearly_whole_with_a_warning_and_ends_in_a_preemption(world):
    world.put(pool_of(budget_day=1.0))
    job, _ = await on_instance(world, gpus=1)
    assert await world.wait(3_700, lambda: job.ends and world.is_clean())
    assert job.ends[0][1] == "preempted: budget used up"
    assert 0.9 < sum(world.bill().values()) <= 1
    assert [each for each in world.events if "Warn" in each] == [
        "Warn: pool p has spent 80% of the day's budget of $1.00"
    ]
    assert world.alerts == ["pool p has spent 80% of the day's budget of $1.00"]
    assert world.why(job).endswith("budget used up in pool p")


@story(tick_s=10.0, begin_us=20_801 * 86_400_000_000 - 1_500_000_000)
async def test_a_new_day_brings_a_new_budget(world):
    world.put(pool_of(budget_day=0.5))
    job, _ = await on_instance(world, 2_700, gpus=1)
    assert await world.wait(3_000, lambda: job.ends)
    assert job.ends[0][1] == "succeeded"


@story(tick_s=10.0)
async def test_a_users_budget_ends_only_that_users_work(world):
    world.put(pool_of(types=("large",), max=1, user_budget_day=0.4))
    of_ada, _ = await on_instance(world, cpu=12.0)
    of_bob, _ = await on_instance(world, cpu=2.0, owner="bob")
    await world.wait(3_000)
    assert [why for _, why in of_ada.ends] == ["preempted: ada's budget used up in pool p"]
    assert world.why(of_ada).endswith("ada's budget used up in pool p")
    assert (of_bob.ends, of_bob.placement is not None) == ([], True)


@story(tick_s=10.0)
async def test_a_lease_lasts_to_the_jobs_limit_and_is_short_again_when_idle(world):
    world.put(pool_of(min=1))
    job, machine = await on_instance(world, 3_600, time_limit_s=7_200.0)
    await world.wait(30)
    world.kill_leader(3_000)
    assert 7_200 < machine.lease_s - job.started_s < 7_600
    await world.wait(3_700)
    assert job.ends == [(machine.host_id, "succeeded")]
    assert 0 < machine.lease_s - world.loop.time() <= 600


@story(tick_s=10.0)
async def test_an_instance_that_still_sends_files_is_not_idle(world):
    world.put(pool_of(idle_s=0.0))
    _, machine = await on_instance(world, 20)
    world.saving.add(machine.host_id)
    await world.wait(2_000)
    assert world.region.running() == [machine]
    world.saving.clear()
    assert await world.wait(100, world.is_clean)


@story(tick_s=10.0)
async def test_near_its_lifetime_an_instance_takes_no_work_and_then_preempts(world):
    world.put(pool_of(lifetime_s=3_600.0))
    job, machine = await on_instance(world)
    await world.wait(3_250)
    later, _ = await on_instance(world)
    assert later.placement.host_id != machine.host_id
    await world.wait(400)
    assert job.ends == [(machine.host_id, "preempted: its lifetime is over")]
    assert machine.off_s < machine.made_s + 3_600


@story(tick_s=10.0)
async def test_spare_room_counts_the_labs_and_is_not_paid_for_at_night(world):
    world.put(pool_of(spare=1, idle_s=60.0))
    world.submit(100, cpu=1.0)
    await world.wait(200)
    assert types(world) == []
    world.submit(10_000, gpus=1)
    await world.wait(600)
    burst = world.submit(10, gpus=1)
    await world.wait(1)
    assert burst.first_s - burst.submitted_s < 1
    assert await world.wait(2_000, world.is_clean)


@story(tick_s=10.0)
async def test_an_idle_minimum_makes_way_for_work_that_needs_another_type(world):
    world.put(pool_of(min=1, max=1))
    await world.wait(1_000)
    world.submit(9, cloud="only", gpus=1)
    await world.wait(200)
    assert types(world) == ["small", "gpu"]


@story()
async def test_a_pause_lets_work_finish_and_launches_nothing(world):
    world.put(pool_of(min=1))
    job, _ = await on_instance(world, 100)
    world.operate(ChangePool, name="p", is_paused=True)
    await world.wait(4)
    waiting = world.submit(10, cloud="only")
    assert await world.wait(200, world.is_clean)
    assert (job.ends[0][1], waiting.ends) == ("succeeded", [])


@story(tick_s=10.0, is_like_gce=True)
async def test_a_removed_pool_stays_until_its_stuck_instance_is_gone(world):
    world.put(pool_of(min=1))
    await world.wait(100)
    world.region.refuses_terminate = True
    world.operate(ChangePool, name="p", is_removed=True)
    await world.wait(700)
    assert world.region.running() == []  # Its lease was ended; its disk is left.
    (finding,) = cloud_views.findings(world.leader.controller)
    assert (finding.status, "UnauthorizedOperation" in finding.found) == ("fail", True)
    assert ["does not end" in each for each in world.alerts] == [True]
    with pytest.raises(errors.ConflictError, match="in use"):
        world.operate(DropPool, name="p")
    world.region.refuses_terminate = False
    assert await world.wait(200, lambda: world.is_clean() and not world._has_pool())


@story()
async def test_a_pool_keeps_its_region_and_a_lower_max_drains(world):
    pool = pool_of(min=2)
    world.put(pool)
    with pytest.raises(errors.ConflictError, match="cannot get another region"):
        world.put(replace(pool, region="eu-west-1"))
    await world.wait(100)
    job, machine = await on_instance(world)
    world.put(replace(pool, min=1, max=1))
    await world.wait(60)
    assert (world.region.running(), job.ends) == ([machine], [])


@story(tick_s=10.0)
async def test_a_trial_gets_no_work_and_ends_without_its_caller(world):
    world.put(pool_of(max=1, is_paused=True))
    await world.wait(10)
    launches, offer = world.leader.controller.launches, pool_row(world).offers[0]
    await launches.add("p", offer, user="", reason="", purpose="check")
    with pytest.raises(errors.QuotaExceededError, match="maximum of 1"):
        await launches.add("p", offer, user="", reason="", purpose="bake")
    job = world.submit(10, cloud="only")
    await world.wait(100)
    assert world.launches()[0].phase == "ready"
    assert await world.wait(1_200, world.is_clean)
    assert job.first_s > 1e9


@story()
async def test_a_busy_instance_keeps_its_lease_while_it_waits_for_its_upgrade(world):
    world.put(pool_of())
    job, machine = await on_instance(world, time_limit_s=0.0)
    await world.wait(1_000)
    lease_s = machine.lease_s
    world.upgrading.add(machine.host_id)
    await world.wait(1_200)
    assert machine.lease_s > world.loop.time() > lease_s
    assert job.ends == []
    assert await world.wait(700, lambda: job.ends), "an upgrade that never ends must not be paid"
