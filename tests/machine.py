"""A machine for tests of the installer: a container that boots systemd on an overlay.

Nothing that is installed in it outlives it. It has control groups of its own, in which hostd can
run containers, and ``/mnt`` is this checkout.
"""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path

from hostd.runtime.cgroup import CgroupTree
from tests import debian
from tests.daemon_process import ROOT
from tests.kept import kept
from tests.support.programs import require

BOOT_TIMEOUT_S = 120
COMMAND_TIMEOUT_S = 600
BARE_PACKAGES = ("systemd", "systemd-sysv", "dbus", "curl")
FIREWALLS = ("firewalld", "ufw", "nftables", "netfilter-persistent")
GONE = """
for gone in /opt/hostd /run/hostd /etc/systemd/system/hostd.service /etc/hostd \\
    /etc/systemd/system/hostd.service.d /usr/local/bin/hostctl /usr/local/bin/hostd \\
    /usr/bin/hostctl /usr/bin/hostd /etc/needrestart/conf.d/hostd.conf; do
    test ! -e "$gone" -a ! -L "$gone" || { echo "still there: $gone"; exit 1; }
done
if getent group hostd || ls /var/lib/hostd/* || grep -al 'hostd.agen[t]' /proc/[0-9]*/cmdline; then
    exit 1
fi
"""
"""A script that fails when something of hostd is left."""


def bare_debian_11() -> Path:
    """A root with systemd and curl, and without Python, a compiler, nft, ip or CA certificates."""

    def make(directory: Path) -> None:
        debian.bootstrap(directory / "root", 11, variant="minbase", packages=BARE_PACKAGES)

    return kept("debian-11", BARE_PACKAGES, make) / "root"


class Machine:
    """A booted systemd, as a context manager; ``run`` executes shell scripts in it."""

    def __init__(
        self,
        files: Path,
        *,
        has_network: bool = False,
        on_disk: bool = False,
        timeout_s: float = COMMAND_TIMEOUT_S,
    ) -> None:
        """``files`` is its root, and stays as it is. Its network is this machine's, or none.

        Its data directory is on disk. Its other changes are in memory, which is quicker and the only
        way over ``/``: an overlay's upper directory cannot lie in a lower one.
        """
        self.top = Path(tempfile.mkdtemp(prefix="hostd-systemd-", dir="/tmp"))
        self.process: subprocess.Popen[bytes] | None = None
        self.init = 0
        self._files = files
        self._on_disk = on_disk
        self._timeout_s = timeout_s
        self._plain_directories = ("srv", "tmp", "var/tmp") if on_disk else ()
        self._has_network = has_network
        self._groups = [each.mount_point / self.top.name for each in CgroupTree.read().hierarchies]

    def __enter__(self) -> Machine:
        try:
            self._mount()
            self._boot()
        except BaseException:
            self.__exit__()
            raise
        return self

    def _mount(self) -> None:
        for name in ("files", "root", "data"):
            (self.top / name).mkdir()
        for name in self._plain_directories:
            (self.top / name).mkdir(parents=True)
            shutil.copymode(self._files / name, self.top / name)
        if not self._on_disk:
            _run("mount", "-t", "tmpfs", "tmpfs", self.top / "files")
        for name in ("upper", "work"):
            (self.top / "files" / name).mkdir()
        layers = (
            f"lowerdir={self._files},upperdir={self.top}/files/upper,workdir={self.top}/files/work"
        )
        _run("mount", "-t", "overlay", "overlay", "-o", layers, self.top / "root")

    def _boot(self) -> None:
        for group in self._groups:
            group.mkdir()
            for name in ("cpuset.cpus", "cpuset.mems"):
                if (group / name).exists() and (group.parent / name).exists():
                    (group / name).write_text((group.parent / name).read_text())
        joins = "".join(f"echo $$ >{group}/cgroup.procs; " for group in self._groups)
        is_unified = Path("/sys/fs/cgroup/cgroup.controllers").exists()
        with (self.top / "console").open("wb") as console:
            self.process = subprocess.Popen(
                [
                    "sh", "-ec", joins + 'exec "$@"', "sh",
                    require("systemd-nspawn"), "--quiet", "--boot", "--register=no", "--keep-unit",
                    "--link-journal=no", "--console=pipe", "--capability=all", "--bind=/dev/fuse",
                    f"--machine={self.top.name.replace('_', '0')}", f"--directory={self.top}/root",
                    f"--bind={self.top}/data:/var/lib/hostd", f"--bind-ro={ROOT}:/mnt",
                    # An overlay cannot have its upper directory on another overlay.
                    *(f"--bind={self.top}/{name}:/{name}" for name in self._plain_directories),
                    *([] if self._has_network else ["--private-network"]),
                    # None of this machine's services: above all no firewall, in a shared network.
                    "systemd.unit=basic.target", *(f"systemd.mask={name}.service" for name in FIREWALLS),
                ],
                stdin=subprocess.DEVNULL, stdout=console, stderr=console,
                env={
                    **os.environ, "SYSTEMD_NSPAWN_UNIFIED_HIERARCHY": str(int(is_unified)),
                    "SYSTEMD_SECCOMP": "0", "SYSTEMD_NSPAWN_API_VFS_WRITABLE": "network",
                },
            )  # fmt: skip
        deadline = time.monotonic() + BOOT_TIMEOUT_S
        while not self._is_up():
            assert time.monotonic() < deadline, (self.top / "console").read_text()
            time.sleep(0.1)
        self.run(
            "awk '$3 == \"cgroup\" {print $2}' /proc/mounts | xargs -rn1 mount -o remount,bind,rw"
        )

    def _is_up(self) -> bool:
        """Whether systemd takes commands; notes its pid."""
        assert self.process is not None
        assert self.process.poll() is None, (self.top / "console").read_text()
        children = Path(f"/proc/{self.process.pid}/task/{self.process.pid}/children").read_text()
        if not children.split():
            return False
        self.init = int(children.split()[0])
        state = self.run("systemctl is-system-running", check=False).stdout.strip()
        return state in ("running", "degraded")

    def command(self, script: str) -> list[str]:
        """What runs a script in the machine."""
        return ["nsenter", "-t", str(self.init), "-a", "sh", "-euc", "cd /mnt\n" + script]

    def run(self, script: str, *, check: bool = True) -> subprocess.CompletedProcess[str]:
        """Run a script as root. Only a machine with this one's network gets its variables."""
        bare = {"PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"}
        done = subprocess.run(
            self.command(script),
            env=os.environ | bare
            if self._has_network
            else {**bare, "HOME": "/root", "LANG": "C.UTF-8"},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=self._timeout_s,
            check=False,
            start_new_session=True,
        )
        if check and done.returncode:
            log = self.run("journalctl -u hostd -n 30 --no-pager -o cat", check=False).stdout
            raise AssertionError(f"{script}\n{done.stdout[-4000:]}{done.stderr[-4000:]}\n{log}")
        return done

    def in_network(self, *command: str | Path) -> list[str]:
        """What runs a program of this machine in that one's network."""
        return ["nsenter", "-t", str(self.init), "-n", *map(str, command)]

    def reboot(self) -> None:
        """Cut the power and boot again. The machine keeps its files, and loses its cables."""
        self._kill()
        self._remove_groups()
        self.init = 0
        self._boot()

    def __exit__(self, *_: object) -> None:
        self._kill()
        for name in ("root", "files"):
            if os.path.ismount(self.top / name):
                _run("umount", "-l", self.top / name)
        self._remove_groups()
        shutil.rmtree(self.top)

    def _kill(self) -> None:
        if self.process is not None:
            if self.init and self.process.poll() is None:
                os.kill(self.init, signal.SIGKILL)  # With it ends every process of the machine.
            try:
                self.process.wait(60)
            except subprocess.TimeoutExpired:
                self.process.kill()
                self.process.wait(10)

    def _remove_groups(self) -> None:
        for group in self._groups:
            for directory, _, _ in os.walk(group, topdown=False):
                os.rmdir(directory)


def connect(
    machines: Sequence[Machine], routes: Sequence[str] = ("default", "default")
) -> list[str]:
    """Put a cable between two machines; their addresses. Each reaches its route through it."""
    first, second = machines
    peer = ("peer", "name", "cable", "netns", str(second.init))
    _run(*first.in_network("ip", "link", "add", "cable", "type", "veth", *peer))
    addresses = ["192.0.2.1", "192.0.2.2"]
    for machine, address, other, route in zip(
        machines, addresses, reversed(addresses), routes, strict=True
    ):
        _run(*machine.in_network("ip", "address", "add", f"{address}/24", "dev", "cable"))
        _run(*machine.in_network("ip", "link", "set", "cable", "up"))
        _run(*machine.in_network("ip", "route", "add", route, "via", other))
    return addresses


def _run(*command: str | Path) -> None:
    subprocess.run(command, check=True, timeout=60)
