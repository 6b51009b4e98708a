"""Published libraries that are built on Modal, in virtual environments in the tests' cache."""

from __future__ import annotations

import subprocess
from pathlib import Path

from tests.kept import kept
from tests.support.programs import micromamba
from tests.support.pythons import python_of_default_image

OF_DEFAULT_PYTHON = (
    "dagster-modal==0.0.5",
    "hydra-modal-launcher==0.3.0",
    "joblib-modal==0.1.1",
    "joblib==1.4.2",  # From 1.5 on it does not call joblib-modal, and runs the work locally.
    "langchain-modal==0.0.7",
    "openai-agents[modal]==0.30.0",
    "smolagents[modal]==1.26.0",
    "swe-rex[modal]==1.4.0",
)
OF_PYTHON_3_12 = (
    "harbor[modal]==0.26.0",
    "inspect-sandboxes==0.6.1",
    "daytona<2",  # inspect-sandboxes cannot be imported with later ones.
)
"""These do not run on Python 3.11."""
WITHOUT_DEPENDENCIES = ("tinker-cookbook==0.8.1", "chz==0.4.0")
"""Its sandboxes need only chz of its dependencies, which include PyTorch."""
INSTALL_TIMEOUT_S = 1_800


def libraries() -> Path:
    """Return the environment with the libraries for the default image's Python. Some lack 3.15."""

    def make(top: Path) -> None:
        _install(python_of_default_image(), top / "venv", OF_DEFAULT_PYTHON)
        _pip(top / "venv", "install", "--no-deps", *WITHOUT_DEPENDENCIES)

    recipe = (OF_DEFAULT_PYTHON, WITHOUT_DEPENDENCIES, python_of_default_image())
    return kept("modal-libraries", recipe, make) / "venv"


def libraries_of_python_3_12() -> Path:
    """Return the environment with the other libraries, on conda-forge's Python 3.12."""

    def make(top: Path) -> None:
        create = [micromamba(), "create", "-qy", "-c", "conda-forge", "-p", str(top / "venv")]
        subprocess.run([*create, "python=3.12", "pip"], check=True, timeout=INSTALL_TIMEOUT_S)
        _install(None, top / "venv", OF_PYTHON_3_12)

    return kept("modal-libraries-3.12", OF_PYTHON_3_12, make) / "venv"


def _install(python: str | None, home: Path, packages: tuple[str, ...]) -> None:
    if python is not None:
        subprocess.run([python, "-m", "venv", str(home)], check=True, timeout=INSTALL_TIMEOUT_S)
    _pip(home, "install", "--no-compile", "cloudpickle", "click", *packages)
    # Without Modal's client, no fault of ours can make a test address Modal's cloud.
    _pip(home, "uninstall", "--yes", "modal")


def _pip(home: Path, *words: str) -> None:
    command = [str(home / "bin/python"), "-m", "pip", "--quiet", *words]
    done = subprocess.run(command, capture_output=True, text=True, timeout=INSTALL_TIMEOUT_S)
    assert done.returncode == 0, done.stderr[-4_000:]
