"""Installs packages of conda-forge on a machine that has no conda.

It runs the same program as the conda steps of an image, with py-rattler from the Python index.
``CONDA_CHANNEL_ALIAS`` names a site's mirror, as it does for those steps.
"""

from __future__ import annotations

import fcntl
import hashlib
import os
import platform
import shutil
import ssl
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

from hostd.installation import locks
from hostd.runner.project.tool_versions import NEWEST_TESTED, TESTED

CONDA_STEP = locks.HERE.parent / "sdk/conda_step.py"
STEP_TIMEOUT_S = 1_800
"""The runtime is a download of about 60 MB, so this is enough for a very slow link."""
_FINISHED = ".finished"


def install(prefix: Path, specs: Sequence[str]) -> None:
    """Add packages to a conda prefix, which is created if it does not exist.

    Raises:
        subprocess.SubprocessError: a step has failed, and has printed the reason.
    """
    prefix.parent.mkdir(parents=True, exist_ok=True)
    # This directory lies beside the prefix, because /tmp may be small or mounted noexec.
    with tempfile.TemporaryDirectory(prefix=".conda-", dir=prefix.parent) as scratch:
        env = {**os.environ, "RATTLER_CACHE_DIR": f"{scratch}/cache"}
        if authorities := _system_authorities():
            env.setdefault("SSL_CERT_FILE", authorities)
        python = f"{scratch}/bin/python"
        rattler = f"py-rattler<={NEWEST_TESTED['py-rattler']}"
        pip = [python, "-m", "pip", "install", "--quiet", "--disable-pip-version-check"]
        for command in (
            [sys.executable, "-m", "venv", scratch],
            [*pip, "--only-binary=:all:", rattler],
            [python, "-I", str(CONDA_STEP), str(prefix), "", "", *specs],
        ):
            subprocess.run(
                command, env=env, stdout=subprocess.DEVNULL, check=True, timeout=STEP_TIMEOUT_S
            )


def locked_runtime(parent: Path) -> Path:
    """Return a prefix below ``parent`` that has the bundle's Python, SQLite, libfuse and runc."""
    machine = platform.machine()
    pins = locks.conda_pins(locks.CONDA_PLATFORMS.get(machine, machine))
    specs = [f"{pin.name} =={pin.version} {pin.build}[sha256={pin.sha256}]" for pin in pins]
    if not specs:
        sys.stderr.write(f"warning: {machine} has no lock file, so it gets the newest runtime\n")
    return _installed_once(parent, specs or locks.RUNTIME_PACKAGES)


def micromamba() -> str:
    """Return the path of the machine's micromamba, or of one in this Python's environment."""
    if found := shutil.which("micromamba"):
        return found
    return str(tool(f"micromamba=={TESTED['micromamba']}") / "bin/micromamba")


def tool(spec: str) -> Path:
    """Return a prefix in this Python's environment that has a package, installing it once."""
    return _installed_once(Path(sys.prefix, "tools"), [spec])


def _installed_once(parent: Path, specs: Sequence[str]) -> Path:
    """Return a prefix that is named after its packages, and install it unless it is complete.

    A conda prefix cannot be renamed, so a file in it marks the end of its installation.
    """
    prefix = parent / hashlib.sha256("\n".join(specs).encode()).hexdigest()[:12]
    parent.mkdir(parents=True, exist_ok=True)
    with (parent / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (prefix / _FINISHED).exists():
            shutil.rmtree(prefix, ignore_errors=True)
            install(prefix, specs)
            _trust_system_authorities(prefix)
            subprocess.run(["sync", "-f", prefix], check=True, timeout=STEP_TIMEOUT_S)
            (prefix / _FINISHED).touch()
    return prefix


def _system_authorities() -> str | None:
    path = ssl.get_default_verify_paths().openssl_cafile
    # Debian 11 has only OpenSSL's directory of certificates, with a bundle inside it.
    for each in ("/etc/ssl/certs/ca-certificates.crt", path):
        if os.path.exists(each):
            return os.path.realpath(each)
    return None


def _trust_system_authorities(prefix: Path) -> None:
    """Let conda's OpenSSL trust what the machine trusts, which includes the site's own CA."""
    own = prefix / "ssl/cert.pem"
    if own.exists() and (authorities := _system_authorities()):
        own.unlink()
        own.symlink_to(authorities)
