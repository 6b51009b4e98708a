"""Stock Debian systems as directories, from the archive that this machine's apt uses."""

from __future__ import annotations

import subprocess
from collections.abc import Sequence
from pathlib import Path

from hostd.build import aptsources

SUITES = {11: "bullseye", 12: "bookworm"}


def bootstrap(root: Path, release: int, *, variant: str, packages: Sequence[str]) -> None:
    """Install a release into a directory; where apt names no archive, from mmdebstrap's own."""
    suite = SUITES[release]
    sources = aptsources.for_suite(aptsources.read_sources(Path("/etc/apt")), suite)
    mirrors = [f"deb {each.uri} {suite} main" for each in sources if each.suite == suite][:1]
    subprocess.run(
        [
            "unshare", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc",
            "mmdebstrap", "--quiet", "--mode=root", f"--variant={variant}",
            f"--include={','.join(packages)}", '--aptopt=APT::Sandbox::User "root"',
            "--dpkgopt=force-unsafe-io", "--dpkgopt=path-exclude=/usr/share/locale/*",
            suite, str(root), *mirrors,
        ],
        check=True, stdin=subprocess.DEVNULL, timeout=1800, umask=0o022,
    )  # fmt: skip
