"""``hostctl job list`` as people see it."""

import time

import msgspec
import pytest

from hostd.cli import submit
from hostd.cli.group import run_command_line
from hostd.cli.jobs import job_view
from hostd.model.allocations import StartRange
from hostd.model.jobs import JobInfo, JobList
from hostd.sdk.submission.job_arguments import options_of
from tests.fakes.fake_records_api import FakeRecordsAPI

NOW_US = time.time_ns() // 1000
RUNNING = JobInfo(
    id="fc-01k0000000aaaaaaaaaaaaaaaa", name="finetune_a_large_model-k3f9", owner="margarethe",
    environment="main", command=["python", "train.py", "\x1b[2J\n"], state="running",
    reason="it runs on gpu01",
    remark="",
    cpu=16, memory_mib=65_536, gpu=["H100:2"], priority=0, work_class="normal",
    submitted_at_us=NOW_US, started_at_us=NOW_US, ended_at_us=None, time_s=259_200, run_s=5_400,
    left_s=253_800, hosts=["gpu01"],
)  # fmt: skip
WAITING = msgspec.structs.replace(
    RUNNING, id="fc-01k0000000bbbbbbbbbbbbbbbb", state="queued", hosts=[], place=1, run_s=None,
    left_s=None, reason="it needs 2 GPUs; gpu01 has 0 of 2 GPUs free",
    start=StartRange(earliest_us=NOW_US + 3_650 * 10**6, latest_us=NOW_US + 89_000 * 10**6 * 2),
)  # fmt: skip


@pytest.fixture
def hostctl(tmp_path, monkeypatch, capsys):
    monkeypatch.setattr(time, "time_ns", lambda: NOW_US * 1000)
    replies = {
        "GET /api/v1/jobs?limit=2": JobList(items=[RUNNING, WAITING], total=1_234),
    }
    with FakeRecordsAPI(replies, token="hd_secret") as api:
        monkeypatch.setenv("HOSTD_URL", api.url)
        monkeypatch.setenv("HOSTD_TOKEN", "hd_secret")

        def run(line):
            return run_command_line(line.split()), *capsys.readouterr()

        yield run


def test_in_a_pipe_each_job_is_one_line_and_a_cut_is_told(hostctl):
    status, out, err = hostctl("job list --limit 2")
    _, running, waiting = (" ".join(line.split()) for line in out.splitlines())
    assert running == (
        f"{RUNNING.id} margarethe {RUNNING.name} running gpu01 2xH100,16cpu,64G 1h30m 2d22h"
        r" python train.py '\x1b[2J\n'"
    )
    assert "queued place 1" in waiting
    assert waiting.endswith("GPUs free; starts in 1h to 2d1h")
    assert (status, err.startswith("the list is cut: 2 of 1,234 jobs")) == (0, True)


@pytest.mark.parametrize("width", [80, 100, 120, 200])
def test_on_a_terminal_all_is_there_within_its_width(hostctl, monkeypatch, width):
    monkeypatch.setattr(job_view, "is_terminal", lambda stream: True)
    monkeypatch.setenv("COLUMNS", str(width))
    out = hostctl("job list --limit 2")[1]
    assert max(map(len, out.splitlines())) <= width
    for part in (
        "fc-01k0000000a ",
        "k3f9",
        "2xH100",
        "train.py",
        "place 1",
        "0 of 2 GPUs",
        "2d22h",
    ):
        assert part in out
    assert "\x1b" not in out


def test_the_sdk_reads_every_option_of_submit_in_a_script():
    known = {each.name for each in submit.command.params if each.expose_value}
    assert set(options_of({}, None, print)[0]) == known - {"words", "dry_run", "slurm"}
