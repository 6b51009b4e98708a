"""Debian 13's gVisor, for snapshots of memory: unpacked once per machine, and never installed."""

from __future__ import annotations

import subprocess
import tempfile
from pathlib import Path

from hostd.build.aptsources import for_suite
from tests.base_image import site_of_this_machine
from tests.daemon_process import CACHE

SUITE = "trixie"


def newer_gvisor() -> Path:
    """A directory for PATH that has ``runsc``; it comes from the mirror that this machine's apt uses."""
    directory = CACHE / f"runsc-{SUITE}"
    if not (directory / "runsc").exists():
        directory.mkdir(parents=True, exist_ok=True)
        site = site_of_this_machine()
        source = next(each for each in for_suite(site.sources, SUITE) if each.suite == SUITE)
        proxies = [
            f'--aptopt={key} "{value}";' for key, value in site.apt_options if "Proxy" in key
        ]
        with tempfile.TemporaryDirectory(dir=CACHE) as root:
            command = ["mmdebstrap", "--variant=extract", "--include=runsc", *proxies, SUITE, root]
            subprocess.run([*command, source.line(source.signed_by)], check=True, timeout=600)
            Path(root, "usr/bin/runsc").rename(directory / "runsc")
    return directory
