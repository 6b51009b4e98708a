"""Finds other people's programs, which not every system offers."""

import os
import shutil
import subprocess

import pytest

from hostd.installation import conda


def leave_out(reason):
    """Skip a test whose tool cannot be had. In CI, that skip is a failure (tests/conftest.py)."""
    pytest.skip(reason if os.environ.get("CI") else f"not here: {reason}")


def require(*names):
    """Return the path of the first of these programs that is installed, or leave the test out."""
    search_path = f"{os.environ['PATH']}:/usr/sbin:/opt/hostd-tests/bin"
    for name in names:
        if path := shutil.which(name, path=search_path):
            return path
    return leave_out(f"{names[0]} is not installed")


def micromamba():
    """Return the path of micromamba, which is fetched if the machine has none."""
    try:
        return conda.micromamba()
    except subprocess.SubprocessError:
        return leave_out("micromamba could not be fetched from conda-forge")
