"""What the Arm guest would download if it had a network: Python, its packages, and a base image."""

from __future__ import annotations

import shutil
import subprocess
import sys
import tarfile
from pathlib import Path

import zstandard

from hostd.installation import locks
from hostd.installation.locks import PYTHON
from scripts.bundle.lock import CONDA_OPTIONS
from tests import debian
from tests.kept import kept
from tests.support.programs import micromamba

PLATFORMS = [f"manylinux_2_{minor}_aarch64" for minor in range(17, 42)] + ["manylinux2014_aarch64"]
BUILD_TOOLS = ("hatchling", "setuptools", "setuptools-scm", "cython")
"""pip builds hostd and pyfuse3 with these."""
IMAGE_PACKAGES = ("python3", "python-is-python3")


def python_archive() -> Path:
    """Return a tar file with conda-forge's Python for aarch64, which belongs into /opt/python."""

    def make(directory: Path) -> None:
        place = ("--prefix", directory / "python", "--relocate-prefix", "/opt/python")
        create = [micromamba(), "create", *CONDA_OPTIONS, "--no-pyc", "--platform=linux-aarch64"]
        subprocess.run([*create, *place, f"python={PYTHON}", "pip"], check=True, timeout=900)
        subprocess.run(["tar", "-cf", "python.tar", "python"], cwd=directory, check=True)
        shutil.rmtree(directory / "python")

    return kept("arm-python", PYTHON, make) / "python.tar"


def python_packages() -> Path:
    """Return a directory with the locked libraries for aarch64, and the tools to build the rest."""
    pins = locks.python_pins()

    def make(directory: Path) -> None:
        def download(requirements: list[str], *options: str) -> None:
            pip = [sys.executable, "-m", "pip", "download", "--quiet", f"--dest={directory}"]
            command = [*pip, *options, "-r", "/dev/stdin"]
            subprocess.run(command, input="\n".join(requirements).encode(), check=True, timeout=900)

        for_guest = ["--only-binary=:all:", f"--python-version={PYTHON}"]
        for_guest += [f"--platform={each}" for each in PLATFORMS]
        download([pin for name, pin in pins.items() if name != "pyfuse3"], "--no-deps", *for_guest)
        download([pins["pyfuse3"]], "--no-deps", "--no-binary=pyfuse3")
        download(list(BUILD_TOOLS), *for_guest)

    return kept("arm-wheels", (pins, PYTHON, BUILD_TOOLS), make)


def base_image() -> Path:
    """Return an archive of Debian 12 with Python, in the form of a bundle's base image."""
    name = "base-image.tar.zst"

    def make(directory: Path) -> None:
        root = directory / "root"
        debian.bootstrap(root, 12, variant="essential", packages=IMAGE_PACKAGES, is_arm=True)
        with (
            zstandard.open(directory / name, "wb") as file,
            tarfile.open(fileobj=file, mode="w|") as archive,
        ):
            archive.add(root, ".")
        shutil.rmtree(root)

    return kept("arm-image", IMAGE_PACKAGES, make) / name
