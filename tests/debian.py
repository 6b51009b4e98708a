"""Stock Debian systems as directories, from the archive that this machine's apt uses."""

from __future__ import annotations

import subprocess
import tempfile
from collections.abc import Sequence
from pathlib import Path

from hostd.build import aptsources

SUITES = {11: "bullseye", 12: "bookworm", 13: "trixie"}


def _source_lines(suite: str) -> list[str]:
    sources = aptsources.for_suite(aptsources.read_sources(Path("/etc/apt")), suite)
    return [f"deb {each.uri} {suite} main" for each in sources if each.suite == suite][:1]


def unpack(root: Path, release: int, packages: Sequence[str]) -> None:
    """Write the files of a release's packages into a directory, without their dependencies."""
    with tempfile.TemporaryDirectory() as name:
        scratch = Path(name)
        (scratch / "lists/partial").mkdir(parents=True)
        (scratch / "sources").write_text("\n".join(_source_lines(SUITES[release])))
        apt = [
            "apt-get", "-qq", f"-oDir::Etc::sourcelist={scratch}/sources",
            "-oDir::Etc::sourceparts=-", f"-oDir::State::lists={scratch}/lists",
            "-oDir::State::status=/dev/null", f"-oDir::Cache={scratch}",
            "-oAcquire::Languages=none", "-oAPT::Sandbox::User=root",
        ]  # fmt: skip
        for words in (["update"], ["download", *packages]):
            subprocess.run([*apt, *words], cwd=scratch, check=True, timeout=600)
        for package in scratch.glob("*.deb"):
            subprocess.run(["dpkg", "-x", package, root], check=True, timeout=600)


def bootstrap(root: Path, release: int, *, variant: str, packages: Sequence[str]) -> None:
    """Install a release into a directory; where apt names no archive, from mmdebstrap's own."""
    suite = SUITES[release]
    subprocess.run(
        [
            "unshare", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc",
            "mmdebstrap", "--quiet", "--mode=root", f"--variant={variant}",
            f"--include={','.join(packages)}", '--aptopt=APT::Sandbox::User "root"',
            "--dpkgopt=force-unsafe-io", "--dpkgopt=path-exclude=/usr/share/locale/*",
            suite, str(root), *_source_lines(suite),
        ],
        check=True, stdin=subprocess.DEVNULL, timeout=1800, umask=0o022,
    )  # fmt: skip
