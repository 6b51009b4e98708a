"""The source code of hostd's releases, with which tests make the data that users have."""

import subprocess
from pathlib import Path

from tests.daemon_process import ROOT

COMMITS = {
    "0.1.0": "4e35cd1",
    "0.2.0": "0b5babb",
    "0.3.0": "8f7409b",
    "0.4.0": "a2e313b",
    "0.5.0": "f1d1db2",
}
SCHEMAS = {"0.1.0": 2, "0.2.0": 3, "0.3.0": 4, "0.4.0": 5, "0.5.0": 6}
"""The schema of each release's state."""


def unpack_release(version: str, directory: Path, *paths: str) -> Path:
    """Write the files of a release, or only those below ``paths``, into a directory."""
    directory.mkdir(parents=True, exist_ok=True)
    files = subprocess.check_output(["git", "archive", COMMITS[version], *paths], cwd=ROOT)
    subprocess.run(["tar", "-xC", directory], input=files, check=True)
    return directory
