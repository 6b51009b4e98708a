"""Runs programs under Debian's User-Mode Linux, a lab's kernel that is an ordinary process.

The guest has this machine's files read-only, an ext4 disk at /mnt, cgroup v2, NFS, and no network
device.
"""

import platform
import re
import shlex
import shutil
import subprocess
import sys
from functools import partial

import pytest

from tests import base_image, debian
from tests.daemon_process import ROOT
from tests.kept import kept

RELEASES = {"6.1": 12, "6.12": 13}
"""The release of Debian that has each kernel."""
PACKAGES = ("user-mode-linux", "libc6")
TIMEOUT_S = 800
NFT = """#!/bin/sh
case "$*" in
*-v*) echo "nftables v1.0.6" ;;
*-j*) echo '{"nftables": []}' ;;
*-f*) cat >/dev/null ;;
esac
"""
"""A daemon in the guest needs this stand-in, since the kernel has no nftables of the family inet."""

needs_x86 = pytest.mark.skipif(
    platform.machine() != "x86_64", reason="not here: User-Mode Linux needs x86-64"
)


def _unpack(linux, directory):
    debian.unpack(directory, RELEASES[linux], PACKAGES)
    # The kernel needs the C library of its own release. It executes itself again at its start, so
    # the loader's path is replaced in the file, by a relative one of the same length.
    libraries = next(directory.glob("**/libc.so.6")).parent
    (directory / "loader").symlink_to(libraries.relative_to(directory))
    kernel = directory / "usr/bin/linux.uml"
    kernel.write_bytes(kernel.read_bytes().replace(b"/lib64/ld-linux", b"loader/ld-linux", 1))
    (directory / "uml").mkdir()
    (directory / "uml/lib").symlink_to("../usr/lib/uml")


def run_script(directory, script, *, linux="6.1", files=None, timeout_s=TIMEOUT_S, gib=2):
    """Boot a guest that runs a shell script, and return all that its console has shown.

    Args:
        files: a directory with which the guest's disk begins.
    """
    system = kept(f"linux-{RELEASES[linux]}", PACKAGES, partial(_unpack, linux))
    kmod = kept("kmod", 12, lambda into: debian.unpack(into, 12, ["kmod"]))
    disk = directory / "disk"
    content = ["-d", files] if files else []
    subprocess.run(["mke2fs", "-q", "-t", "ext4", *content, disk, "12G"], check=True, timeout=600)
    (directory / "modprobe").symlink_to(kmod / "bin/kmod")
    programs = {
        "script": script,
        "load": f'exec {directory}/modprobe -d {system}/uml "$@"',
        "init": f"""
export PATH=/usr/sbin:/usr/bin:/sbin:/bin TMPDIR=/run LANG=C.UTF-8
mount -t proc proc /proc; mount -t sysfs sys /sys; mount -t tmpfs run /run
mount -t cgroup2 none /sys/fs/cgroup; mount -o noinit_itable,nobarrier /dev/ubda /mnt
mkdir -p /dev/shm /dev/pts; mount -t tmpfs shm /dev/shm; mount -t devpts pts /dev/pts
ln -s /proc/self/fd /dev/fd
echo {directory}/load >/proc/sys/kernel/modprobe
{directory}/load -a nfsd nfsv4 fuse loop overlay
mount -t fusectl none /sys/fs/fuse/connections
# The script must not see a terminal, and processes that it leaves would keep a pipe open.
{directory}/script </dev/null >/run/output 2>&1 &
tail -n +1 -F --pid=$! /run/output 2>/dev/null
echo o >/proc/sysrq-trigger; sleep 60
""",
    }
    for name, text in programs.items():
        (directory / name).write_text(f"#!/bin/sh\n{text}\n")
        (directory / name).chmod(0o755)
    command = [
        "unshare", "--net", "--pid", "--fork", "--kill-child", "timeout", "-k1", timeout_s,
        "setsid", "-w", "env", f"--chdir={system}", "LD_LIBRARY_PATH=loader", "TMPDIR=/dev/shm",
        "usr/bin/linux.uml", f"mem={gib}G", f"uml_dir={directory}", f"ubd0={disk}", "root=/dev/root",
        "rootfstype=hostfs", "ro", f"init={directory}/init", "con=null", "con0=null,fd:1", "quiet",
    ]  # fmt: skip
    line = f"{shlex.join(map(str, command))} 2>&1 </dev/null | cat >console"
    subprocess.run(["sh", "-c", line], cwd=directory, check=True, timeout=timeout_s + 30)
    disk.unlink()
    return (directory / "console").read_text(errors="replace")


def run_python(directory, *arguments, linux="6.1"):
    """Run Python in the checkout, as ``run_script`` does."""
    script = f"cd {shlex.quote(str(ROOT))} && {shlex.join([sys.executable, '-u', *arguments])}"
    return run_script(directory, script, linux=linux)


def run_tests(directory, *arguments, timeout_s=TIMEOUT_S):
    """Run pytest in a guest, whose labs can use NFS, and fail unless all selected tests pass."""
    files = directory / "files"
    (files / "cache").mkdir(parents=True)
    base_image.copy_small_image(files / "cache")
    (files / "nft").write_text(NFT)
    (files / "nft").chmod(0o755)
    pytest_ = [sys.executable, "-um", "pytest", "-xv", "--tb=short", "-p", "no:cacheprovider"]
    script = f"""
export PATH=/mnt:$PATH HOME=/mnt/home TMPDIR=/mnt/tmp HOSTD_TEST_CACHE=/mnt/cache
export HYPOTHESIS_STORAGE_DIRECTORY=/mnt/hypothesis
mount --make-rshared /
mount --bind /dev/null /usr/lib/*/libnftables.so.1
ip link set lo up
mkdir $HOME $TMPDIR
cd {shlex.quote(str(ROOT))} && {shlex.join([*pytest_, *arguments])}
"""
    console = run_script(directory, script, files=files, timeout_s=timeout_s, gib=3)
    shutil.rmtree(files)
    assert re.search(r"= \d+ passed(, \d+ (deselected|warnings?))* in ", console), console[-20_000:]
