"""Logs and tables of metrics are no checkpoints."""

import pytest

from hostd.jobs.checkpoints import may_be_checkpoint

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
