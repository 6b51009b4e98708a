"""numpy, scikit-learn, PyTorch and a small model of Hugging Face, kept in the tests' cache."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

from hostd.shared.default_image import DEBIAN_PYTHON
from tests.kept import kept
from tests.support.pythons import python_of_default_image

PACKAGES = ("torch==2.13.0", "scikit-learn", "transformers")
MODEL = "sentence-transformers/all-MiniLM-L6-v2"
_DOWNLOAD = """
import sys, huggingface_hub
files = ["config.json", "model.safetensors", "tokenizer.json", "tokenizer_config.json"]
huggingface_hub.snapshot_download(sys.argv[1], local_dir=sys.argv[2], allow_patterns=files)
"""


def ml_libraries() -> Path:
    """A directory with ``lib``, for the PYTHONPATH of this version of Python, and ``model``."""
    return _libraries("ml-libraries", PACKAGES, MODEL)


def trainer_libraries() -> Path:
    """The same with what Hugging Face's Trainer needs, and distilgpt2."""
    packages = (PACKAGES[0], "transformers", "accelerate")
    return _libraries("trainer-libraries", packages, "distilbert/distilgpt2")


def _libraries(name: str, packages: tuple[str, ...], model: str) -> Path:
    def make(top: Path) -> None:
        pip = [
            python_of_default_image(),
            "-m",
            "pip",
            "install",
            "--quiet",
            "--target",
            str(top / "lib"),
        ]
        subprocess.run([*pip, *packages], check=True, timeout=1_800)
        env = {**os.environ, "PYTHONPATH": str(top / "lib")}
        download = [python_of_default_image(), "-c", _DOWNLOAD, model, str(top / "model")]
        subprocess.run(download, env=env, check=True, timeout=600)

    return kept(name, (packages, model, DEBIAN_PYTHON), make)


def further_trainers() -> Path:
    """A directory for the PYTHONPATH that adds Lightning and Trainer's needs to ``ml_libraries``."""
    packages = ("pytorch-lightning", "lightning-utilities", "torchmetrics", "accelerate", "psutil")

    def make(top: Path) -> None:
        pip = [
            python_of_default_image(),
            "-m",
            "pip",
            "install",
            "--quiet",
            "--no-deps",
            "--target",
            str(top),
        ]
        subprocess.run([*pip, *packages], check=True, timeout=1_800)

    return kept("further-trainers", (packages, DEBIAN_PYTHON), make)


def data_libraries() -> Path:
    """A directory for the PYTHONPATH with the libraries of a data team."""
    packages = ("pyarrow", "duckdb", "deltalake", "huggingface_hub")

    def make(top: Path) -> None:
        pip = [python_of_default_image(), "-m", "pip", "install", "--quiet", "--target", str(top)]
        subprocess.run([*pip, *packages], check=True, timeout=1_800)

    return kept("data-libraries", (packages, DEBIAN_PYTHON), make)


def optuna_library() -> Path:
    """A directory for the PYTHONPATH with Optuna."""

    def make(top: Path) -> None:
        pip = [python_of_default_image(), "-m", "pip", "install", "--quiet", "--target", str(top)]
        subprocess.run([*pip, "optuna"], check=True, timeout=600)

    return kept("optuna", DEBIAN_PYTHON, make)
