"""Reads the lock files, which ``make lock`` writes.

    requirements.lock     the Python libraries of a host, in pip's format
    conda-PLATFORM.lock   Python, libfuse, runc and their C libraries: name, version, build, SHA-256

Neither file names a server. Packages come from where the machine is set up to find them.
"""

from __future__ import annotations

import re
from pathlib import Path
from typing import NamedTuple

HERE = Path(__file__).parent
REQUIREMENTS = HERE / "requirements.lock"
PYTHON = "3.15"
"""The version that the daemon needs, and that a bundle brings."""
CONDA_PLATFORMS = {"x86_64": "linux-64", "aarch64": "linux-aarch64"}
RUNTIME_PACKAGES = (f"python={PYTHON}", "pip", "libfuse3", "runc")
"""A conda lock has these packages and their dependencies."""


class CondaPin(NamedTuple):
    """One line of a conda lock."""

    name: str
    version: str
    build: str
    sha256: str


def python_pins() -> dict[str, str]:
    """Return the lines of ``requirements.lock`` for each library, by its name."""
    entries = re.findall(r"(?m)^(([\w.-]+)==.*(?:\n +--hash.*)+)", REQUIREMENTS.read_text())
    return {name: entry for entry, name in entries}


def conda_lock(platform: str) -> Path:
    """Return the lock file of a conda platform, such as ``linux-64``."""
    return HERE / f"conda-{platform}.lock"


def conda_pins(platform: str) -> list[CondaPin]:
    """Return the locked packages of a platform, or an empty list if it has no lock file."""
    if not conda_lock(platform).exists():
        return []
    return [CondaPin(*line.split()) for line in conda_lock(platform).read_text().splitlines()[1:]]
