"""Priorities, classes, shares, groups, caps and forecasts of the queue."""

import itertools
from dataclasses import replace

import pytest

from hostd.errors import NoCapacityError
from hostd.model.shares import ShareRule
from hostd.scheduler.forecast import Future
from tests.fakes.unlike_hosts import A100, H100, UnlikeHosts, host

HOUR, DAY = 3_600, 86_400


class Lab(UnlikeHosts):
    """Its jobs may be preempted, take one GPU and belong to whom their names begin with."""

    def __init__(self, gpus, *more, **rules):
        super().__init__(host("one", *[A100] * gpus, cpu=64), *more)
        self.allocator.set_rules(replace(self.allocator.rules, **rules))

    def request(self, name, *, gpus=1, **fields):
        given = {"owner": name.partition("-")[0], "gpu": [f"ANY:{gpus}"] * bool(gpus)}
        return super().request(name, **{"is_preemptible": True, **given, **fields})

    def wait(self, seconds=600):
        self.timers.advance(seconds)
        self.allocator.tick()
        self.settle()

    def give_way(self):
        """End what was preempted; the names of these jobs."""
        ended, self.reclaimed = self.reclaimed, []
        self.end(*ended)
        return sorted(key.rpartition(".")[0] for key in ended)

    @property
    def gpus(self):
        return dict(self.ledger.gpus_held)

    def forecasts(self, passes=100):
        """Hours until the beginning and the end of each range, and its cause."""
        count, now_us = itertools.count(), self.clock.wall_us()
        found = Future(self.allocator.snapshot()).run(lambda: next(count) < passes)

        def hours(at_us):
            return at_us and round((at_us - now_us) / HOUR / 1e6, 1)

        return {
            key: (hours(told.earliest_us), hours(told.latest_us), told.cause)
            for key, (_, told, _) in found.items()
        }


def test_priority_orders_one_s_own_work_and_passes_nobody_else():
    lab = Lab(1)
    for name, priority in (("cy", 0), ("bo-1", -5), ("ada-1", 0), ("ada-2", 1_000)):
        lab.submit(name, priority=priority)
    assert lab.waiting == ["bo-1", "ada-2", "ada-1"]
    lab.allocator.submit(replace(lab.allocator.queue.get("ada-1"), priority=2_000), lab.take)
    assert lab.waiting == ["bo-1", "ada-1", "ada-2"]


def test_urgent_work_comes_first_and_scavengers_last_in_turns():
    lab = Lab(1)
    lab.submit("ada-runs")
    for name in ("bo-1", "bo-2", "cy-1"):
        lab.submit(name, work_class="scavenger")
    lab.submit("dee")
    lab.submit("ada-urgent", work_class="urgent")
    assert lab.waiting == ["ada-urgent", "dee", "bo-1", "cy-1", "bo-2"]


def test_a_scavenger_costs_nothing_and_gives_way_at_once_even_to_its_owner():
    lab = Lab(2)
    lab.submit("ada-spare", work_class="scavenger", copies=2)
    lab.wait(1)
    assert lab.allocator.history.usage.by_owner == {}
    lab.submit("ada-real", gpus=2)
    assert (lab.give_way(), lab.waiting) == (["ada-spare"] * 2, [])


@pytest.mark.parametrize(
    ("rules", "work_class", "run_s"),
    [
        ({}, "normal", 590),
        ({}, "nonpreemptible", DAY),
        ({}, "urgent", DAY),
        ({"preempts": False}, "normal", DAY),
        ({"preempts": False}, "scavenger", DAY),
    ],
)
def test_jobs_that_are_not_preempted(rules, work_class, run_s):
    lab = Lab(4, **rules)
    lab.submit("ada", copies=4, work_class=work_class)
    lab.submit("bo")
    lab.wait(run_s)
    assert (lab.reclaimed, lab.waiting) == ([], ["bo"])


def test_nonpreemptible_work_starts_within_the_share_or_alone():
    lab = Lab(4, preempts=False)
    lab.submit("bo-runs")
    lab.submit("ada", work_class="nonpreemptible")
    lab.submit("bo-large", gpus=4, time_limit_s=HOUR)
    lab.submit("ada-more", work_class="nonpreemptible", copies=2)
    assert lab.gpus == {"ada": 2, "bo": 1}
    assert lab.reason("ada-more") == (
        "nonpreemptible work starts only within its owner's share, which is 2 GPUs; ada holds 2"
    )
    lab.submit("cy", work_class="nonpreemptible", gpus=4)
    lab.end("ada", "ada-more", "bo-runs")
    assert lab.gpus == {"cy": 4}


def test_what_one_does_not_want_is_the_share_of_the_others():
    lab = Lab(9)
    lab.submit("ada", copies=20)
    lab.wait()
    lab.submit("cy")
    lab.submit("bo", copies=20)
    lab.give_way()
    assert lab.gpus == {"ada": 4, "bo": 4, "cy": 1}


def test_shares_are_of_each_kind_of_resource():
    lab = Lab(8, host("fast", H100, H100))
    lab.submit("ada", gpu=["H100:1"], copies=2)
    lab.submit("bo-cores", gpus=0, cpu=60)
    lab.wait()
    lab.submit("bo", gpu=["H100:1"])
    assert (lab.give_way(), lab.waiting) == (["ada"], [])


def test_who_has_nothing_starts_even_if_a_share_is_less_than_a_gpu():
    lab = Lab(2)
    lab.submit("ada", copies=200)
    lab.submit("bo")
    lab.submit("cy")
    lab.wait()
    lab.give_way()
    lab.wait()
    assert (lab.gpus, lab.reclaimed) == ({"ada": 1, "bo": 1}, [])


def test_an_owner_s_only_job_is_left_alone():
    lab = Lab(4)
    lab.submit("ada", gpus=4)
    lab.submit("bo")
    lab.wait()
    assert lab.reclaimed == []


def test_the_victim_has_the_lowest_priority_and_then_the_least_unsaved_work():
    lab = Lab(8)
    for name, priority in (("ada-first", 1), ("ada-saved", 1), ("ada-low", 0), ("ada-new", 1)):
        lab.submit(name, priority=priority, gpus=2, is_resumable=True)
        lab.wait()
    lab.allocator.note_saved(lab.containers("ada-saved")[0], lab.clock.wall_us())
    lab.submit("bo-1", gpus=2)
    assert lab.give_way() == ["ada-low"]
    lab.submit("bo-2", gpus=2)
    assert lab.give_way() == ["ada-saved"]


@pytest.mark.parametrize(
    ("age_s", "job", "taker", "rules", "kept"),
    [
        (HOUR, {}, {}, {}, 6),
        (DAY, {}, {}, {}, 8),
        (DAY, {"is_resumable": True}, {}, {}, 6),
        (DAY, {}, {}, {"spare_after_s": 0}, 6),
        (DAY, {}, {"work_class": "urgent"}, {}, 6),
        (DAY, {"work_class": "scavenger"}, {}, {}, 0),
    ],
)
def test_long_jobs_that_would_start_over_keep_two_thirds_of_the_lab(age_s, job, taker, rules, kept):
    lab = Lab(12, **rules)
    lab.submit("ada", copies=12, **job)
    lab.wait(age_s)
    lab.submit("bo", copies=12, **taker)
    lab.wait(1)  # Another pass must not take more while the victims end.
    assert len(lab.give_way()) == 12 - kept
    lab.wait()
    assert lab.reclaimed == []


def test_one_large_request_does_not_take_spared_jobs_either():
    lab = Lab(12)
    lab.submit("ada", copies=12)
    lab.wait(DAY)
    lab.submit("bo", gpus=5)
    assert lab.reclaimed == []


def test_resumable_jobs_go_in_the_place_of_spared_ones_and_explain_says_so():
    lab = Lab(6)
    lab.submit("ada-plain", copies=4, priority=-1)
    lab.submit("ada-resumes", copies=2, is_resumable=True)
    lab.wait(DAY)
    lab.submit("bo", copies=3)
    assert lab.give_way() == ["ada-resumes"] * 2
    assert "only urgent work preempts it" in lab.allocator.preemption_notes("ada-plain")[0]
    assert "ada holds more than a share" in lab.allocator.preemption_notes("bo")[0]


def test_a_checkpoint_does_not_count_for_a_job_that_would_start_over():
    lab = Lab(3)
    for name in ("ada-first", "ada-saved", "ada-new"):
        lab.submit(name)
        lab.wait()
    lab.allocator.note_saved(lab.containers("ada-saved")[0], lab.clock.wall_us())
    lab.submit("bo")
    assert lab.give_way() == ["ada-new"]


def test_an_owner_is_told_of_the_bound_before_anybody_else_comes():
    lab = Lab(6)
    notes = lab.allocator.submission_notes
    assert notes(lab.request("ada-1", copies=4)) == []
    lab.submit("ada-1", copies=4)
    assert notes(lab.request("ada-2", is_resumable=True)) == []
    assert notes(lab.request("ada-2", time_limit_s=HOUR)) == []
    (note,) = notes(lab.request("ada-2"))
    assert "6 GPUs, so it may be preempted however long it has run" in note
    assert "--resumable" in note
    lab.submit("ada-2")
    assert lab.allocator.preemption_notes("ada-2") == [note]


def test_nobody_is_preempted_for_room_that_is_being_freed():
    lab = Lab(4)
    lab.submit("ada", copies=4)
    lab.wait()
    lab.allocator.mark_stopping(lab.containers("ada")[0])
    lab.submit("bo")
    assert (lab.reclaimed, "are ending to make room" in lab.reason("bo")) == ([], True)


def test_an_array_gets_all_the_room_that_was_made_for_it():
    lab = Lab(4)
    lab.allocator.history.usage.by_owner["bo"] = 0.9
    lab.submit("ada", copies=100)
    lab.wait()
    lab.submit("bo", copies=100)
    for key in list(lab.reclaimed):
        lab.end(key)
    assert (lab.gpus, len(lab.reclaimed)) == ({"ada": 2, "bo": 2}, 2)


@pytest.mark.parametrize(
    ("gpus", "resumes", "preempted"), [(3, True, ["ada"]), (1, True, []), (3, False, [])]
)
def test_backfilled_work_beyond_a_share_gives_way_when_it_overstays(gpus, resumes, preempted):
    lab, fields = Lab(4), {"gpus": gpus, "time_limit_s": DAY, "is_resumable": resumes}
    lab.allocator.history.durations.learn(lab.request("ada", **fields).likeness, 10**6)
    lab.submit("cy", cpu=1, time_limit_s=HOUR)
    lab.submit("bo", gpus=4)
    lab.submit("ada", **fields)
    assert lab.waiting == ["bo"]
    lab.wait(2 * HOUR)
    lab.end("cy")
    assert lab.give_way() == preempted


def test_a_queue_that_is_weeks_old_does_not_go_before_who_has_nothing():
    lab = Lab(2, preempts=False)
    lab.submit("ada", copies=100_000)
    for _ in range(10):
        lab.wait(DAY)
        lab.end(lab.containers("ada")[0])
    lab.submit("bo")
    assert lab.waiting == ["bo", "ada"]


def test_an_old_backlog_of_many_sizes_goes_first_once_a_day():
    lab = Lab(1, preempts=False)
    for number in range(5):
        lab.submit(f"ada-{number}", memory_mib=100 + number)
    lab.wait(8 * DAY)
    lab.submit("bo")
    lab.end("ada-0")
    assert lab.waiting[:2] == ["bo", "ada-2"]


def test_jobs_with_default_names_are_learned_as_one_also_after_their_release():
    lab, fields = Lab(1), {"owner": "ada", "time_limit_s": DAY}
    for name, run_s in (("train-x7k2", 60), ("other", HOUR), ("other", HOUR)):
        lab.submit(name, **fields)
        lab.wait(run_s)
        (key,) = lab.containers(name)
        lab.end(name)
        lab.allocator.finished(key)
    likeness = lab.request("train-09ab", **fields).likeness
    assert round(lab.allocator.history.durations.estimate_us(likeness, 1e18) / 1e6) == 61


MEMBERS = {name: ShareRule(group="vision") for name in ("ada", "bo")}


@pytest.mark.parametrize(
    ("rules", "expected"),
    [
        ({"users": {"cy": ShareRule(weight=4)}}, {"ada": 2, "bo": 2, "cy": 8}),
        ({"users": MEMBERS, "groups": {"vision": ShareRule()}}, {"ada": 3, "bo": 3, "cy": 6}),
        (
            {"users": MEMBERS, "groups": {"vision": ShareRule(gpus_guaranteed=8)}},
            {"ada": 5, "bo": 5, "cy": 2},
        ),
        (
            {"users": MEMBERS, "groups": {"vision": ShareRule(gpus_max=4)}},
            {"ada": 2, "bo": 2, "cy": 8},
        ),
    ],
)
@pytest.mark.parametrize("by_preemption", [False, True])
def test_weights_groups_guarantees_and_caps_divide_the_lab(rules, expected, by_preemption):
    lab = Lab(12, **rules)
    lab.submit("cy", copies=100) if by_preemption else lab.submit("dee", gpus=12)
    for name in ("ada", "bo") if by_preemption else ("ada", "bo", "cy"):
        lab.submit(name, copies=100)
    lab.end("dee")
    lab.wait()
    lab.give_way()
    assert lab.gpus == expected


def test_caps_say_why_and_leave_the_room_to_others():
    users = {"ada": ShareRule(gpus_max=2), "bo": ShareRule(group="vision")}
    groups = {"vision": ShareRule(gpu_hours_max=10)}
    lab = Lab(4, users=users, groups=groups, gpu_hours={"bo": 10.5})
    for name in ("ada", "bo", "cy"):
        lab.submit(name, copies=3)
    assert lab.gpus == {"ada": 2, "cy": 2}
    assert lab.reason("ada") == "it needs 1 GPU; ada holds 2 and has a cap of 2 at once"
    assert lab.reason("bo") == "group vision has used the cap of 10 GPU-hours in 7 days"
    with pytest.raises(NoCapacityError, match="3 GPUs, but ada has a cap of 2") as refused:
        lab.allocator.check_possible(lab.request("ada-large", gpus=3))
    assert "at most 2" in refused.value.hint


def test_a_submission_is_told_that_it_borrows():
    lab = Lab(4)
    assert lab.allocator.submission_notes(lab.request("ada", gpus=4)) == []
    lab.submit("ada", copies=4)
    assert lab.allocator.submission_notes(lab.request("bo", gpus=2)) == []
    (note,) = lab.allocator.submission_notes(lab.request("bo", gpus=3))
    assert note.startswith("your share is 2 of 4 GPUs at present; work beyond it runs on borrowed")


def test_forecasts_go_by_limits_until_durations_are_learned():
    lab = Lab(1)
    for name in ("ada-1", "ada-2", "ada-3"):
        lab.submit(name, time_limit_s=10 * HOUR)
    assert lab.forecasts() == {
        "ada-2": (0, 10, 'after ada\'s job "ada-1"'),
        "ada-3": (0, 20, 'after ada\'s job "ada-2", 1 ahead of you'),
    }
    lab.wait(2 * HOUR)
    lab.allocator.finished(lab.containers("ada-1")[0])
    lab.end("ada-1")
    assert lab.forecasts() == {"ada-3": (1, 4, 'after ada\'s job "ada-2"')}
    assert lab.forecasts(passes=0) == {"ada-3": (0.5, 8, "a rough guess")}


def test_forecasts_know_of_preemption_and_of_what_never_ends():
    lab = Lab(2, users={"cy": ShareRule(gpu_hours_max=1)}, gpu_hours={"cy": 1})
    for name in ("ada-1", "ada-2", "bo", "ada-3", "cy"):
        lab.submit(name)
    found = lab.forecasts()
    assert found["bo"] == (0.1, 0.2, 'when ada\'s job "ada-2" has made way')
    assert found["cy"][1:] == (None, "when its cap or share allows, 1 ahead of you")
    assert found["ada-3"][1:] == (None, "after work without a time limit, 2 ahead of you")
    assert (lab.gpus, lab.reclaimed) == ({"ada": 2}, [])


async def test_a_forecast_is_made_once_until_something_changes(monkeypatch):
    lab, made, run = Lab(1), [], Future.run
    monkeypatch.setattr(Future, "run", lambda *given: made.append(1) or run(*given))
    monkeypatch.setattr("hostd.scheduler.forecaster.WAIT_S", 60)
    for name in ("ada-1", "ada-2"):
        lab.submit(name, time_limit_s=HOUR)
    for _ in range(3):
        assert (await lab.allocator.forecast(["ada-1", "ada-2"])).keys() == {"ada-2"}
    lab.submit("ada-3", time_limit_s=HOUR)
    lab.timers.advance(HOUR / 2)
    assert "1 ahead of you" in (await lab.allocator.forecast(["ada-3"]))["ada-3"].cause
    assert len(made) == 2
