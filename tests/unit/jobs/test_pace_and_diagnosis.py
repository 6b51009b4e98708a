"""What the leader says about the pace and the load of running tasks."""

from types import SimpleNamespace

import pytest

from hostd.agent.entry import stacks
from hostd.config import LimitsConfig
from hostd.control.jobs.job_diagnosis import findings
from hostd.control.jobs.job_pace import TaskPace, late_text, sweep_progress
from hostd.model.job_progress import JobProgress
from hostd.runtime.load import Load

HOUR = 3_600


def task(**progress):
    return TaskPace(SimpleNamespace(position=2), JobProgress(**progress), HOUR, 4 * HOUR, 0)


@pytest.mark.parametrize(
    ("hours_max", "advice"),
    [(0, "job update train --time 13h"), (12, "--time 12h"), (8, "this cluster allows 8h")],
)
def test_the_advice_for_a_late_run_fits_the_labs_ceiling(hours_max, advice):
    limits = LimitsConfig(job_hours_max=hours_max)
    assert advice in late_text([task(ends_in_s=10 * HOUR)], "train", limits, is_array=False)


def test_a_lower_bound_can_show_that_a_run_is_late():
    text = late_text([task(at_least_s=10 * HOUR)] * 3, "grid", LimitsConfig(), is_array=True)
    assert text.startswith("task 2 and 2 more will miss the time limit of 4h")
    assert "takes at least 11h" in text


def test_a_run_that_fits_or_is_unknown_is_not_late():
    assert late_text([task(ends_in_s=HOUR), task()], "grid", LimitsConfig(), is_array=True) == ""


def test_a_sweep_has_an_end_only_when_no_task_waits():
    paces = [task(fraction=0.25, ends_in_s=90), task(fraction=0.75, ends_in_s=30)]
    waiting = sweep_progress(paces, {"running": 2, "queued": 2})
    assert waiting == JobProgress(fraction=0.25, at_least_s=90)
    last = sweep_progress(paces, {"running": 2, "succeeded": 2})
    assert last == JobProgress(fraction=0.75, ends_in_s=90)


@pytest.mark.parametrize(
    ("load", "cause"),
    [
        (Load(gpu_pct=6, cores=0.2, file_wait_share=0.9), "GPU probably waits for data"),
        (Load(cores=0.2, file_wait_share=0.9, fetch_wait_share=0.8), "host is still fetching"),
        (Load(gpu_pct=6, cores=1, runnable=1, busiest_share=1), "waits for one thread"),
        (Load(gpu_pct=6, cores=2, runnable=8, waiting_for_cores=6), "--cpu 8 gives"),
        (Load(gpu_pct=6, cores=2, runnable=2, busiest_share=1), "cores, which are all busy"),
        (Load(gpu_pct=6, cores=0.1), "neither cores nor files"),
        (Load(cores=0, killed_by=[11]), "SIGSEGV has killed 1 of its child processes"),
    ],
)
def test_the_load_names_a_cause(load, cause):
    assert cause in "\n".join(findings(load, 2, has_gpu=True, is_quiet=False))


def test_a_busy_gpu_is_fine_unless_the_steps_have_stopped():
    load = Load(gpu_pct=100, cores=1, runnable=1, busiest_share=1)
    assert findings(load, 1, has_gpu=True, is_quiet=False)[1:] == []
    assert "busy but does not step" in findings(load, 1, has_gpu=True, is_quiet=True)[1]


def test_a_refusal_names_the_kernels_setting(tmp_path, monkeypatch):
    monkeypatch.setattr(stacks, "YAMA", tmp_path / "scope")
    stacks.YAMA.write_text("3\n")
    assert "kernel.yama.ptrace_scope=3" in stacks.refusal_note()
