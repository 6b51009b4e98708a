"""A user of Hydra: each run leaves a file in its own directory."""

import os
from pathlib import Path

import hydra
from hydra.core.hydra_config import HydraConfig


@hydra.main(version_base=None)
def train(config):
    text = f"rate {config.rate} in task {os.environ['SLURM_ARRAY_TASK_ID']}"
    Path(HydraConfig.get().runtime.output_dir, "result").write_text(text)


if __name__ == "__main__":
    train()
