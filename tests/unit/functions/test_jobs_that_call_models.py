"""A served model and the jobs that call it, on a host with a few GPUs."""

import itertools
from dataclasses import replace

import pytest

from hostd.ids import new_id
from hostd.model import GPU, WebSpec
from hostd.model.shares import ShareRule
from hostd.scheduler.request import AllocationRequest, Demand
from tests.fakes.cluster_of_one import AMPLE, ClusterOfOne


class Lab(ClusterOfOne):
    """Containers of jobs are named ``<job>.<number>``."""

    def __init__(self, gpus, *, model_gpus=1, **rules):
        cards = tuple(GPU(id=f"gpu-{n}", model="A100", minor=n) for n in range(gpus))
        super().__init__(capacity=AMPLE._replace(gpus=cards))
        self.allocator.set_rules(replace(self.allocator.rules, **rules))
        self.preempted = []
        self.allocator.on_preempt = lambda key, taker: self.preempted.append((key, taker.title))
        self.numbers = itertools.count(1)
        self.model = self.serve("judge", model_gpus)

    def serve(self, name, model_gpus=1):
        return self.function(
            env={"HOSTD_MODEL_NAME": name},
            web=WebSpec(kind="server", port=8000),
            inputs_max=288,
            max_containers=1,
            gpu=[f"ANY:{model_gpus}"],
            timeout_s=86_400.0,
            scaledown_window_s=60.0,
        )

    def submit(self, name, copies=1, *, gpus=1, owner="ada", **fields):
        def take(start):
            for placement in start.placements:
                self.allocator.take(f"{name}.{next(self.numbers)}", start.request, placement)

        request = AllocationRequest(
            **{"id": name, "name": name, "kind": "job", "owner": owner, **fields},
            submitted_at_us=self.clock.wall_us(),
            demand=Demand(gpu=(f"ANY:{gpus}",) if gpus else ()),
            copies=copies,
            is_preemptible=True,
        )
        self.allocator.submit(request, take)
        self.advance(1)

    def ask(self, *containers):
        for each in containers:
            call_id = new_id("fc")
            self.scheduler.open_call(
                call_id, self.model, "unary", self.sink, person="ada", asked_from=each
            )
            self.scheduler.add_inputs(call_id, [b""], last=True)
        self.advance(1)

    def answer(self, *containers):
        """Let these ask a model that has room, and answer all that wait."""
        self.ask(*containers)
        engine = self.launcher.last
        if self.state(engine) not in ("idle", "busy"):
            engine.ready()
        while engine.inputs:
            engine.answer()
        self.advance(1)

    def end(self, *containers):
        for each in containers:
            self.allocator.release(each)
        self.advance(1)

    def wait(self, seconds):
        self.advance(seconds)
        self.allocator.tick()
        self.advance(1)

    @property
    def jobs(self):
        return [key for key in self.allocator.ledger.allocations if "." in key]

    @property
    def victims(self):
        return [key for key, _ in self.preempted]

    @property
    def stuck(self):
        return {key: e.text for key, e in self.allocator.model_waits().items() if e.is_stuck}


async def test_the_model_gets_a_free_gpu_before_further_tasks_and_colleagues():
    lab = Lab(2)
    lab.submit("other", owner="bo")
    lab.submit("sweep", 5)
    lab.submit("newcomer", owner="cy")
    lab.ask("sweep.2")
    assert 'it waits for model "judge"' in lab.allocator.model_waits()["sweep.2"].text
    lab.end("other.1")
    assert (len(lab.launcher.containers), lab.jobs, lab.victims) == (1, ["sweep.2"], [])


@pytest.mark.parametrize("is_array", [True, False])
async def test_a_sweep_that_fills_the_lab_loses_one_task_and_starts_the_model_once(is_array):
    lab = Lab(3)
    for name in ["sweep"] if is_array else "abcdefgh":
        lab.submit(name, 8 if is_array else 1)
    lab.ask(*lab.jobs)
    assert [taker for _, taker in lab.preempted] == ['model "judge"']
    lab.end(*lab.victims)
    while lab.jobs:
        lab.answer(*lab.jobs)
        lab.end(*lab.jobs)
    assert next(lab.numbers) == 9
    assert (len(lab.preempted), len(lab.launcher.containers)) == (1, 1)
    assert not lab.launcher.last.is_told_to_end


async def test_the_caller_with_least_to_lose_makes_way():
    lab = Lab(3)
    lab.submit("old")
    lab.wait(1_000)
    lab.submit("saved", is_resumable=True)
    lab.wait(500)
    lab.submit("young")
    lab.wait(300)
    lab.allocator.note_saved("saved.2", lab.clock.wall_us())
    lab.ask(*lab.jobs)
    assert lab.victims == ["saved.2"]


async def test_a_task_that_has_not_asked_yet_makes_way_for_the_only_caller():
    lab = Lab(2)
    lab.submit("sweep", 3)
    lab.ask("sweep.1")
    lab.wait(60)
    assert lab.victims == ["sweep.2"]


async def test_a_model_of_two_gpus_takes_two_tasks():
    lab = Lab(4, model_gpus=2)
    lab.submit("sweep", 9)
    lab.ask(*lab.jobs)
    lab.end(lab.victims[0])
    assert len(lab.victims) == 2
    lab.end(lab.victims[1])
    assert (len(lab.launcher.containers), len(lab.jobs)) == (1, 2)


@pytest.mark.parametrize(("tasks", "is_swapped"), [(2, False), (1, True)])
async def test_two_models_of_one_sweep_swap_only_if_no_task_can_make_way(tasks, is_swapped):
    lab = Lab(tasks + 1)
    lab.submit("sweep", tasks)
    lab.answer(*lab.jobs)
    judge, lab.model = lab.launcher.last, lab.serve("writer")
    lab.ask(*lab.jobs)
    assert (judge.is_told_to_end, len(lab.victims)) == (is_swapped, 0 if is_swapped else 1)


async def test_callers_wait_a_moment_for_other_work_before_one_makes_way():
    lab = Lab(3)
    lab.submit("other", owner="bo")
    lab.submit("sweep", 2)
    lab.ask("sweep.2", "sweep.3")
    assert (lab.victims, lab.stuck) == ([], {})
    lab.wait(30)
    assert lab.victims in (["sweep.2"], ["sweep.3"])


async def test_a_caller_makes_way_within_its_owner_s_cap():
    lab = Lab(4, users={"": ShareRule(gpus_max=2)})
    lab.submit("sweep", 5, owner="")
    lab.ask(*lab.jobs)
    lab.wait(10)
    (victim,) = lab.victims
    lab.end(victim)
    assert (len(lab.launcher.containers), len(lab.jobs)) == (1, 1)


@pytest.mark.parametrize(
    ("gpus", "rules", "fields", "why"),
    [
        (2, {"preempts": False}, {}, "is spared, because preemption is off"),
        (2, {}, {"work_class": "nonpreemptible"}, "is nonpreemptible"),
        (1, {}, {}, "is its only caller"),
        (1, {}, {"work_class": "scavenger"}, "is its only caller"),
    ],
)
async def test_spared_callers_are_told_what_is_stuck(gpus, rules, fields, why):
    lab = Lab(gpus, **rules)
    lab.submit("sweep", gpus, **fields)
    lab.ask(*lab.jobs)
    lab.wait(3_600)
    assert (lab.victims, sorted(lab.stuck)) == ([], lab.jobs)
    assert 'model "judge" and the work that waits for it are stuck' in lab.stuck["sweep.1"]
    assert f"""ada's job "sweep" {why}""" in lab.stuck["sweep.1"]
    assert lab.allocator.waiting(lab.model).reason == lab.stuck["sweep.1"]


async def test_long_runs_of_two_people_that_would_start_over_are_spared():
    lab = Lab(2)
    lab.submit("first")
    lab.submit("second", owner="bo")
    lab.wait(7_200)
    lab.ask(*lab.jobs)
    assert lab.victims == []
    assert "is not --resumable and has run for 2" in lab.stuck["first.1"]


@pytest.mark.parametrize("preempts_functions", [False, True])
async def test_an_idle_model_stays_while_a_job_uses_it(preempts_functions):
    lab = Lab(1, preempts_functions=preempts_functions)
    lab.submit("grader", gpus=0)
    lab.answer("grader.1")
    lab.submit("train", owner="bo")
    lab.wait(1_800)
    assert not lab.launcher.last.is_told_to_end
    lab.end("grader.1")
    assert lab.launcher.last.is_told_to_end


async def test_a_job_that_has_been_silent_for_an_hour_keeps_no_model():
    lab = Lab(2)
    lab.submit("train")
    lab.answer("train.1")
    lab.wait(3_610)
    assert lab.launcher.last.is_told_to_end


async def test_urgent_work_takes_the_gpu_of_a_model_in_use():
    lab = Lab(1)
    lab.submit("grader", gpus=0)
    lab.answer("grader.1")
    lab.submit("deadline", owner="bo", work_class="urgent")
    assert lab.launcher.last.is_told_to_end


async def test_a_later_job_of_the_same_person_takes_the_idle_model_s_gpu():
    lab = Lab(2)
    lab.submit("grader")
    lab.answer("grader.1")
    lab.end("grader.1")
    lab.submit("train", 2)
    assert lab.launcher.last.is_told_to_end
