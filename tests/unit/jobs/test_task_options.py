"""A task of an array has options of its own: in the queue, on its host, and in what is shown."""

import shlex

import pytest
from msgspec.structs import replace

from hostd.control.results.arguments import arguments_of
from hostd.jobs.revisions import form_at
from hostd.jobs.sweeps import placeholders_of, program_of_task, values_of
from hostd.jobs.task_options import for_all_tasks
from hostd.model.jobs import JobProgram, JobUpdate, Sweep, TaskProgram
from hostd.store.files.attempt_files import SaveLateFiles
from tests.fakes.job_lab import JobLab, at_once
from tests.fakes.unlike_hosts import host


def lab_with(array, cores=2, **terms):
    lab = JobLab(host("a", cpu=cores))
    lab.submit("grid", array=array, **terms)
    return lab


def row_of(lab):
    return at_once(lab.records.get(lab.ids["grid"]))


def test_a_larger_task_waits_for_its_own_room_under_any_leader():
    lab = lab_with("0-1")
    lab.end("grid", "failed", 1)
    lab.update("grid", 1, cpu=2)
    lab.rerun("grid", 1)
    lab.new_leader()
    assert lab.running("grid") == [0]
    lab.end("grid")
    lab.new_leader()
    assert [each.held.cpu for each in lab.allocator.ledger.allocations.values()] == [2]


def test_a_changed_task_keeps_its_turn_under_a_limit():
    lab = lab_with("0-4%1", cores=8)
    lab.update("grid", 2, cpu=2)
    lab.update("grid", 4, cpu=3)
    for index in range(5):
        assert lab.running("grid") == [index]
        lab.end("grid")


def test_an_array_with_several_requests_is_listed_once():
    lab = lab_with("0-4")
    lab.update("grid", 3, cpu=2)
    assert [job.name for job in lab.open.waiting.in_order(None)] == ["grid"]


def test_a_task_waits_for_its_own_begin_and_lets_the_others_pass():
    lab = lab_with("0-2%1")
    lab.update("grid", 1, begin_at_us=lab.clock.wall_us() + 3_600 * 10**6)
    lab.end("grid")
    lab.end("grid", index=2)
    assert lab.running("grid") == []
    lab.settle(3_600)
    assert lab.running("grid") == [1]


def test_a_task_has_its_own_retries():
    lab = lab_with("0-1")
    lab.update("grid", 1, retries=1)
    lab.end("grid", "failed")
    assert lab.running("grid") == [1]


def test_a_host_learns_the_limit_of_each_task():
    lab = lab_with("0-1", time_s=60)
    lab.update("grid", 1, time_s=90)
    told = at_once(lab.records.open_on(lab.attempts("grid")[0].host_id))
    assert {each.position: each.time_s for each in told} == {0: 60, 1: 90}


def test_an_option_for_the_array_replaces_only_that_option_of_a_task():
    lab = lab_with("0-3", time_s=60)
    lab.update("grid", 3, time_s=90, cpu=2)
    assert for_all_tasks(row_of(lab), JobUpdate(more_time_s=5)).terms.of_task(3).time_s == 95
    lab.update("grid", time_s=70)
    terms = row_of(lab).terms.of_task(3)
    assert (terms.time_s, terms.cpu) == (70, 2)


def test_an_ended_attempt_keeps_the_options_that_it_ran_with():
    lab = lab_with("0-1", time_s=60)
    lab.update("grid", 0, time_s=70)
    lab.end("grid", "failed", 0)
    lab.update("grid", 0, time_s=90, cpu=2)
    revisions = at_once(lab.actions.revisions(lab.ids["grid"]))
    forms = [form_at(row_of(lab), revisions, each).terms for each in lab.attempts("grid")]
    assert [(each.time_s, each.cores) for each in forms] == [(70, 1), (60, 1)]


def test_a_change_of_a_sibling_does_not_set_late_files_aside():
    lab = lab_with("0-1")
    lab.end("grid", "failed", 0)
    lab.update("grid", 1, retries=1)
    late = lab.attempts("grid")[0].container_id
    lab.apply(SaveLateFiles(at_us=lab.clock.wall_us(), container_id=late, layer="im-late"))
    assert at_once(lab.records.task(lab.ids["grid"], 0)).files == "im-late"


def changed_sweep(command, own, env=None):
    sweep = Sweep(names=["lr"], rows=[["0.1"], ["0.01"]])
    first = JobProgram(command=tuple(shlex.split(command)), env=env or {}, each=sweep)
    return replace(first, of_tasks={1: own}, placeholders=placeholders_of(first))


@pytest.mark.parametrize(
    ("submitted", "given", "rate"),
    [
        ("bash t.sh {lr} 10", "bash t.sh 0.01 50", "0.01"),
        ("bash t.sh {lr} 10", "bash t.sh 10 50", "10"),
        ("bash t.sh {lr} 10", "bash t.sh {lr} 50 --fast", "0.01"),
        ("python3 -u t.py {lr}", "python t.py 3e-4 --fast", "3e-4"),
        ("t --out r/{lr} --rate {lr}", "t --rate=0.5 --out r/0.01", "0.5"),
        ("t --rate {lr}", "t --rate 0.01 --rate 0.5", "0.5"),
        ("t --rate {lr}", "t --epochs 5", None),
        ("t optim.lr={lr} n=1", "t n=2 optim.lr=0.5", "0.5"),
        ("t conf/{lr}.yaml", "t conf/0.5.yaml", "0.5"),
        ("sh -c 't {lr} | tee log'", "sh -c 't 0.5 | tee log'", "0.5"),
        ("t {lr}", "evaluate", None),
        ("reads-its-variable", "reads-its-variable --long", "0.01"),
    ],
)
def test_a_task_shows_the_value_that_its_command_has(submitted, given, rate):
    program = changed_sweep(submitted, TaskProgram(command=tuple(shlex.split(given))))
    assert [values_of(program, index).get("lr") for index in (0, 1)] == ["0.1", rate]


def test_a_value_that_a_variable_has_replaced_is_not_shown():
    program = changed_sweep("t", TaskProgram(env={"LR": "0.5"}), env={"LR": "{lr}"})
    assert [values_of(program, index) for index in (0, 1)] == [{"lr": "0.1"}, {}]


def test_a_colleagues_replay_must_replace_the_variables_of_single_tasks():
    program = changed_sweep("t", TaskProgram(env={"KEY": "private"}))
    assert program.variable_names() == ["KEY"]
    assert program_of_task(program.with_variables({"KEY": "own"}), 1).env["KEY"] == "own"


def test_a_pipe_is_no_part_of_the_argument_before_it():
    assert arguments_of(["sh", "-c", "train --lr 0.1 2>&1 | tee log"])["lr"] == "0.1"
