"""Other versions of Python, from conda-forge, kept in the tests' cache."""

import subprocess

from hostd.shared.default_image import DEBIAN_PYTHON
from scripts.bundle.lock import CONDA_OPTIONS
from tests.kept import kept
from tests.support.programs import micromamba

OLDEST_IN_IMAGES, OLDEST_CLIENT, NEWEST = "3.8", "3.9", "3.15"


def python_of(version):
    """Return the path of an interpreter that has only the standard library and pip."""

    def make(directory):
        options = (*CONDA_OPTIONS, "--no-pyc", "--prefix", directory / "env")
        packages = (f"python={version}", "pip")
        subprocess.run([micromamba(), "create", *options, *packages], check=True, timeout=900)

    return str(kept(f"python-{version.replace('.', '-')}", version, make) / "env/bin/python")


def python_of_default_image():
    """Return an interpreter whose pip fetches packages that containers can import."""
    return python_of(DEBIAN_PYTHON)
