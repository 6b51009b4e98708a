"""PyTorch's CPU build with the usual trainers and launchers, kept in the tests' cache.

PyTorch comes from conda-forge, because its build on PyPI brings several gigabytes of CUDA.
"""

import os
import subprocess

from scripts.bundle.lock import CONDA_OPTIONS
from tests.kept import kept
from tests.support.programs import micromamba

FROM_CONDA = ("python=3.11", "pip", "numpy", "setuptools", "pytorch=2.13.0=cpu_generic*")
FROM_PYPI = ("transformers==5.27.1", "accelerate==1.16.0", "lightning==2.6.6", "deepspeed==0.20.4")
TARGET = "/training"
TIMEOUT_S = 1_800


def _install(directory):
    prefix = directory / "env"
    create = [micromamba(), "create", *CONDA_OPTIONS, "--prefix", prefix, *FROM_CONDA]
    subprocess.run(create, check=True, timeout=TIMEOUT_S)
    python = prefix / "bin/python"
    # DeepSpeed's build imports PyTorch, and would install another if it were isolated.
    pip = [python, "-m", "pip", "install", "-q", "--no-build-isolation", "torch==2.13.0"]
    env = {**os.environ, "DS_ACCELERATOR": "cpu", "DS_BUILD_OPS": "0"}
    subprocess.run([*pip, *FROM_PYPI], check=True, timeout=TIMEOUT_S, env=env)
    for name in ("torchrun", "accelerate", "deepspeed", "fabric"):
        _, _, code = (prefix / "bin" / name).read_text().partition("\n")
        (prefix / "bin" / name).unlink()  # It may be a hard link into conda's cache.
        (prefix / "bin" / name).write_text(f"#!{TARGET}/bin/python\n{code}")
        (prefix / "bin" / name).chmod(0o755)


def training_environment():
    """Return the directory of the environment, which a host must allow its jobs to mount."""
    return kept("training", (FROM_CONDA, FROM_PYPI, TARGET), _install) / "env"


def training_options():
    """Return the options of ``submit`` that give a job this environment, and no use of the hub."""
    return (
        f"--host-dir={training_environment()}:{TARGET}:ro",
        f"--env=PATH={TARGET}/bin:/usr/local/bin:/usr/bin:/bin",
        "--env=HF_HUB_OFFLINE=1",
        "--env=HF_HUB_DISABLE_TELEMETRY=1",
    )
