"""The parts of ``doctor --lab`` that need no lab: its options, its programs and its redaction."""

import json
import subprocess
import sys
from types import SimpleNamespace

import pytest

from hostd.cli.trials import model_step
from hostd.cli.trials.acceptance import STEPS, chosen_steps
from hostd.cli.trials.programs import all_reduce, disk, shared_counter
from hostd.cli.trials.report import Report, safe
from hostd.cli.trials.trial import FailedError, Finding, Timer, Trial, cause_in
from hostd.errors import InvalidError
from tests.daemon_process import ROOT

SECRET = "Zq7" * 14


def names(only=(), skip=(), image=None):
    return [each.name for each in chosen_steps(SimpleNamespace(only=only, skip=skip, image=image))]


def test_pytorch_is_installed_only_for_steps_that_need_it():
    assert names(["torch,disks"]) == ["disks", "install", "torch"]
    assert names(["torch"], image="own") == ["torch"]
    assert "install" not in names(skip=["torch", "extension", "reduce-cards,reduce-hosts"])


@pytest.mark.parametrize(("only", "skip"), [(["nccl"], []), ([], [""]), (["disks"], ["disks"])])
def test_a_wrong_choice_of_steps_is_refused(only, skip):
    with pytest.raises(InvalidError, match="no step"):
        names(only, skip)


def test_the_guide_has_each_step_with_its_time_limit():
    guide = (ROOT / "docs/reference/lab-test.md").read_text()
    assert [e.name for e in STEPS if f"| `{e.name}` | {e.minutes} min |" not in guide] == []


@pytest.mark.parametrize(
    "line",
    [
        "Looking in indexes: https://ada:p@{}@pypi.example/simple",
        "GET https://cdn.example/blob?X-Amz-Signature={}&b=1 failed",
        "Max retries exceeded with url: /simple/?auth={}",
        "https://conda.example/t/{}/channel",
        "Authorization: Bearer {}",
        "AWS_SECRET_ACCESS_KEY={}",
        '"password": "two {}"',
        "hf_{} is not valid",
        "hostd_{}",
        "the key wk-1.ws-{}",
        "x" * 580 + "https://a:{}@b",
    ],
)
def test_the_report_has_no_credential(line, tmp_path):
    options = SimpleNamespace(report=tmp_path / "report")
    report = Report(SimpleNamespace(options=options, all_hosts=[], caveats=list), ["install"])
    text = line.format(SECRET)
    printed = report.add("install", Finding("gpu1", "fail", text, text, [text]))
    assert "Zq7" not in report.path.read_text() + json.dumps(printed)


def test_a_credential_of_the_environment_is_hidden_in_any_form(monkeypatch):
    monkeypatch.setenv("WANDB_API_KEY", SECRET)
    assert (
        safe(f"refused {SECRET} at https://a.example/b")
        == "refused [hidden] at https://a.example/b"
    )


def test_the_transports_are_read_from_the_log_of_nccl():
    log = """a:1:2 [0] NCCL INFO Channel 00/02 : 0 1
a:1:2 [0] NCCL INFO Channel 00/0 : 0[0] -> 1[1] via P2P/CUMEM/read
a:1:2 [0] NCCL INFO Channel 01 : 0[0] -> 1[1] via SHM/direct
a:1:2 [0] NCCL INFO Channel 00/0 : 1[0] -> 0[0] [receive] via NET/IB/0/GDRDMA
"""
    assert all_reduce.nccl_transports(log) == ["NET/IB", "P2P/CUMEM", "SHM/direct"]


def test_the_cause_is_the_error_of_the_rank_and_not_of_torchrun():
    log = ["RuntimeError: no link", "E torch/distributed/elastic/api.py failed", "SomeError: x"]
    assert cause_in(log) == "RuntimeError: no link"


def test_a_disk_that_returns_other_data_fails(tmp_path):
    fault = "disk.BLOCKS = 2; read = os.preadv; os.preadv = lambda fd, to, at: read(fd, to, 0)"
    code = f"import os, {disk.__name__} as disk; os.chdir({str(tmp_path)!r}); {fault}; disk.main()"
    done = subprocess.run([sys.executable, "-c", code], cwd=ROOT, capture_output=True, text=True)
    assert "block 1 differs" in done.stderr


def test_a_volume_that_loses_the_writes_of_another_host_fails(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name in ("ready-1", "done-1"):
        (tmp_path / name).touch()
    with pytest.raises(SystemExit, match="is 50 after 100"):
        shared_counter.main(0, 2)


def test_a_model_that_answers_nonsense_fails(monkeypatch):
    reply = json.dumps({"choices": [{"message": {"content": "!!!!"}}]})
    monkeypatch.setattr(model_step, "_post", lambda *_: (200, reply))
    with pytest.raises(FailedError, match="!!!!"):
        list(model_step._ask(None, Trial(None, "", Timer()), "", ""))


@pytest.mark.parametrize(
    "reply", ['{"error": {"message": "no engine; hostctl logs"}}', "no engine"]
)
def test_the_error_of_a_model_is_quoted(monkeypatch, reply):
    monkeypatch.setattr(model_step, "_post", lambda *_: (502, reply))
    with pytest.raises(FailedError, match="answers with status 502: no engine$"):
        list(model_step._ask(None, Trial(None, "", Timer()), "", ""))
