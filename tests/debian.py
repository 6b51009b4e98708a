"""Stock Debian systems as directories, from the archive that this machine's apt uses."""

from __future__ import annotations

import os
import subprocess
import tempfile
from collections.abc import Sequence
from pathlib import Path

from hostd.build import aptsources
from tests.kept import kept

SUITES = {11: "bullseye", 12: "bookworm", 13: "trixie"}
ARM_PROCESSOR = "neoverse-n1"
_ARM_ELF_HEADER = r"\x7fELF\x02\x01\x01" + r"\x00" * 9 + r"\x02\x00\xb7\x00"
_ARM_ELF_MASK = r"\xff" * 7 + r"\x00" + r"\xff" * 8 + r"\xfe\xff\xff\xff"
"""Together they match the 64-bit programs for Arm, of any ABI and at any address."""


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


def bootstrap(
    root: Path,
    release: int,
    *,
    variant: str,
    packages: Sequence[str],
    is_arm: bool = False,
    options: Sequence[str] = (),
) -> None:
    """Install a release into a directory; where apt names no archive, from mmdebstrap's own.

    Args:
        is_arm: install the packages for arm64, whose programs are emulated meanwhile.
        options: more options of mmdebstrap.
    """
    suite = SUITES[release]
    command = [
        "unshare", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc",
        "mmdebstrap", "--quiet", "--mode=root", f"--variant={variant}", *options,
        *(["--architectures=arm64", "--skip=check/qemu,chroot/mount/sys"] if is_arm else []),
        f"--include={','.join(packages)}", '--aptopt=APT::Sandbox::User "root"',
        "--dpkgopt=force-unsafe-io", "--dpkgopt=path-exclude=/usr/share/locale/*",
        suite, str(root), *_source_lines(suite),
    ]  # fmt: skip
    if is_arm:
        _run_with_arm_programs(command)
    else:
        subprocess.run(command, check=True, stdin=subprocess.DEVNULL, timeout=1800, umask=0o022)


def _run_with_arm_programs(command: Sequence[str]) -> None:
    """Run a command in a user namespace that maps every id to itself, and runs Arm programs.

    Since Linux 6.7 such a namespace can have its own binfmt_misc, so the machine's is not changed.
    """
    qemu = kept("qemu-user", 13, lambda into: unpack(into, 13, ["qemu-user"]))
    rule = f":arm64:M::{_ARM_ELF_HEADER}:{_ARM_ELF_MASK}:{qemu}/usr/bin/qemu-aarch64:F"
    register = """
mount -t binfmt_misc none /proc/sys/fs/binfmt_misc
printf %s "$0" >/proc/sys/fs/binfmt_misc/register
exec "$@" </dev/null"""
    # Only a process outside can write the maps, and only a program that starts later is root.
    await_maps = ["sh", "-c", 'echo; read -r _ && exec "$@" >&2', "sh"]
    with subprocess.Popen(
        ["unshare", "--user", "--mount", *await_maps, "sh", "-ec", register, rule, *command],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        # qemu's default processor authenticates pointers, which is slow to emulate.
        env={**os.environ, "QEMU_CPU": ARM_PROCESSOR},
        umask=0o022,
    ) as process:
        try:
            assert process.stdout is not None
            assert process.stdout.readline(), "no user namespace could be made"
            for name in ("uid_map", "gid_map"):
                Path(f"/proc/{process.pid}/{name}").write_text(f"0 0 {2**32 - 1}")
            process.communicate(b"\n", timeout=3600)
        finally:
            process.kill()
    assert process.returncode == 0, f"{command} has failed"
