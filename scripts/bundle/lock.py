"""``make lock``: pins what a bundle contains, with hashes, so that a bundle can be built again.

``hostd/installation/locks.py`` describes the files.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterable, Mapping
from pathlib import Path

from hostd.errors import ConfigError
from hostd.installation.conda import micromamba
from hostd.installation.locks import (
    CONDA_PLATFORMS,
    PYTHON,
    REQUIREMENTS,
    RUNTIME_PACKAGES,
    conda_lock,
    conda_pins,
)
from hostd.runner.project.tool_versions import TESTED

HERE = Path(__file__).parent
GLIBC = "2.28"
"""The oldest that a host may have: Debian 10, Ubuntu 20.04, Rocky 8."""
CONDA_OPTIONS = ("--quiet", "--yes", "--override-channels", "--channel", "conda-forge")
_HEADER = "# Written by make lock (scripts/bundle/lock.py).\n"
_TIMEOUT_S = 900


def conda_specs(platform: str) -> dict[str, str]:
    """Return the exact spec of each locked package, by its name; ConfigError without a lock."""
    if not conda_lock(platform).exists():
        raise ConfigError(f"there is no lock file for {platform}", hint="make lock writes one")
    return {pin.name: f"{pin.name}=={pin.version}={pin.build}" for pin in conda_pins(platform)}


def check_conda(prefix: Path, platform: str) -> None:
    """Raise ConfigError unless an environment has exactly the locked packages and hashes."""
    installed = (json.loads(path.read_text()) for path in prefix.glob("conda-meta/*.json"))
    found, locked = _conda_text(installed), conda_lock(platform).read_text()
    if different := sorted(set(found.splitlines()) ^ set(locked.splitlines())):
        raise ConfigError(
            f"conda-forge's {different[0].split()[0]} is not what {conda_lock(platform).name} has",
            hint="check the mirror; make lock pins today's packages",
        )


def _conda_text(packages: Iterable[Mapping[str, str]]) -> str:
    rows = (f"{p['name']} {p['version']} {p['build']} {p['sha256']}\n" for p in packages)
    return _HEADER + "".join(sorted(rows))


def _output(*command: str | Path) -> str:
    done = subprocess.run(command, check=True, stdout=subprocess.PIPE, timeout=_TIMEOUT_S)
    return done.stdout.decode()


def main() -> None:
    """Pin the newest Python libraries that pyproject.toml allows, and this machine's conda lock."""
    # Newer releases of uv rename their options.
    _output(sys.executable, "-m", "pip", "install", "--quiet", f"uv=={TESTED['uv']}")
    target = f"x86_64-manylinux_{GLIBC.replace('.', '_')}"
    pins = _output(
        *(sys.executable, "-m", "uv", "pip", "compile", HERE.parents[1] / "pyproject.toml"),
        *("--extra", "host", "--generate-hashes", "--no-header", "--no-annotate", "--quiet"),
        *("--python-version", PYTHON, "--python-platform", target, "--system-certs"),
        *("--only-binary", ":all:", "--no-binary", "pyfuse3"),
    )
    REQUIREMENTS.write_text(_HEADER + pins)
    with tempfile.TemporaryDirectory() as scratch:
        plan = _output(
            *("env", f"CONDA_OVERRIDE_GLIBC={GLIBC}", micromamba(), "create", "--dry-run"),
            *("--json", *CONDA_OPTIONS, "--prefix", f"{scratch}/none", *RUNTIME_PACKAGES),
        )
    packages = json.loads(plan)["actions"]["LINK"]
    conda_lock(CONDA_PLATFORMS[os.uname().machine]).write_text(_conda_text(packages))


if __name__ == "__main__":
    main()
