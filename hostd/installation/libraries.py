"""Installs the locked libraries of a host into the environment of the Python that runs this."""

from __future__ import annotations

import importlib.metadata
import os
import re
import subprocess
import sys
import sysconfig
import tempfile
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from hostd.installation import locks

PIP_TIMEOUT_S = 1_800
"""pyfuse3 has no wheel, and a slow machine takes minutes to compile it."""
_NOT_OFFERED = re.compile(r"No matching distribution found.*|Cannot install .* conflicting.*")
"""pip says this if the index lacks a version, or if the site's constraints rule it out."""


def install_locked(pins: Mapping[str, str]) -> None:
    """Install each pinned library that is absent or has another version.

    Libraries that the site's index does not offer are left out with a warning, and pip chooses
    them when it installs hostd. A wrong hash is always an error.

    Raises:
        subprocess.SubprocessError: pip has failed, and its message has been printed.
    """
    wanted = {name: pin for name, pin in pins.items() if not _is_installed(name, pin)}
    pyfuse3 = wanted.pop("pyfuse3", None)
    if Path(sys.prefix, "share/hostd/bundle.tar").exists():
        pyfuse3 = None  # A bundle has no headers to compile it with, so it keeps its own.
    with tempfile.TemporaryDirectory() as name, ThreadPoolExecutor(1) as thread:
        scratch = Path(name)
        compiling = thread.submit(_compile_pyfuse3, pyfuse3, scratch) if pyfuse3 else None
        if wanted:
            (scratch / "wheels.txt").write_text("\n".join(wanted.values()))
            _pip("install", "--no-compile", "--require-hashes", "-r", scratch / "wheels.txt")
        if compiling is not None:
            compiling.result()
        for wheel in scratch.glob("*.whl"):
            _pip("install", wheel)


def _is_installed(name: str, pin: str) -> bool:
    try:
        return pin.split()[0] == f"{name}=={importlib.metadata.version(name)}"
    except importlib.metadata.PackageNotFoundError:
        return False


def _compile_pyfuse3(pin: str, directory: Path) -> None:
    (directory / "pyfuse3.txt").write_text(pin)
    # Debugging information only lengthens the compilation.
    env = {"CFLAGS": f"{sysconfig.get_config_var('CFLAGS')} -g0", **os.environ}
    options = ["--no-binary=pyfuse3", "--require-hashes", f"--wheel-dir={directory}"]
    own_libfuse = Path(sys.base_prefix, "lib/pkgconfig/fuse3.pc")
    if own_libfuse.exists():
        env["PKG_CONFIG_PATH"] = str(own_libfuse.parent)
        # A wheel in pip's cache may be linked with another libfuse.
        options.append("--no-cache-dir")
    _pip("wheel", *options, "-r", directory / "pyfuse3.txt", env=env)


def _pip(*words: str | Path, env: Mapping[str, str] | None = None) -> None:
    options = ("--quiet", "--disable-pip-version-check", "--no-input", "--no-deps")
    done = subprocess.run(
        [sys.executable, "-m", "pip", *words, *options],
        env=env,
        capture_output=True,
        text=True,
        timeout=PIP_TIMEOUT_S,
        check=False,
    )
    if done.returncode == 0:
        return
    if reason := _NOT_OFFERED.search(done.stderr):
        sys.stderr.write(
            f"warning: the versions of {locks.REQUIREMENTS.name} cannot be installed"
            f" ({reason[0]}), so this host gets others, which hostd was not tested with\n"
        )
        return
    sys.stderr.write(done.stdout + done.stderr)
    done.check_returncode()
