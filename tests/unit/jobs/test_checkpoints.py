"""Logs and tables of metrics are no checkpoints."""

import stat

import pytest

from hostd.fs import Node
from hostd.jobs.checkpoints import keeps_up_with_work, may_be_checkpoint

CHECKPOINTS = """
    best.pt out/checkpoint-20/model.safetensors lightning_logs/version_0/checkpoints/last.ckpt
    logs/model.pth state.json step step.txt ckpt/100/default/d/5f3a mlruns/1/a/artifacts/model.pkl
    results/weights.npy output.pt progress.db model.json .cache/chat/model.pt
"""
OTHERS = """
    train.log log log.txt log_rank0.txt nohup.out metrics.csv history.jsonl results.json
    checkpoints/hparams.yaml runs/events.out.tfevents.17.gpu1 wandb/run-1/run-a.wandb loss.png
    __pycache__/model.cpython-311.pyc mlruns/1/a/metrics/loss last.pt.tmp checkpoints/train.log
    results predictions.npy scores.pkl table.parquet study.db rows.csv.gz model_config.json .config/tool/id a.so
"""


@pytest.mark.parametrize("path", CHECKPOINTS.split())
def test_a_program_may_continue_from(path):
    assert may_be_checkpoint(f"/root/job/{path}".encode())


@pytest.mark.parametrize("path", OTHERS.split())
def test_no_program_continues_from(path):
    assert not may_be_checkpoint(f"/root/job/{path}".encode())


def test_a_temporary_file_counts_only_with_a_checkpoints_name():
    assert may_be_checkpoint(b"/tmp/run/checkpoint-20/optimizer.pt")
    assert not may_be_checkpoint(b"/tmp/tmp8f3a/scratch")


def keeps_up(minutes):
    """Judge an attempt whose files were last written so many minutes after its beginning."""
    files = [
        (f"/job/{path}".encode(), Node(mode=stat.S_IFREG, size=1, mtime_ns=(1 + at) * 60 * 10**9))
        for path, at in minutes.items()
    ]
    return keeps_up_with_work(files, began_ns=60 * 10**9)


@pytest.mark.parametrize(
    "minutes",
    [
        {"last.ckpt": 60, "train.log": 119, "metrics.csv": 119},
        {"scaler.joblib": 1, "state.json": 30, "predictions.txt": 31},
        {"agent.pkl": 60, "train.log": 70},
        {"done/1.npy": 1, "done/2.npy": 2, "rows.txt": 2},
    ],
)
def test_a_program_that_saves_as_it_goes_may_resume(minutes):
    assert keeps_up(minutes)


@pytest.mark.parametrize(
    "minutes",
    [
        {"scaler.joblib": 1, "out.csv": 20},
        {"scaler.joblib": 60, "predictions.txt": 61},
        {"model.pt": 5, "predictions.txt": 20},
        {"train.log": 0},
    ],
)
def test_a_file_that_the_work_has_left_behind_is_no_checkpoint(minutes):
    assert not keeps_up(minutes)
