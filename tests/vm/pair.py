"""Two guests with a link between them, which form a cluster and are steered from a test.

hostctl runs outside the guests, where it is fast, and reaches the first one's socket by a port.
"""

import itertools
import json
import os
import shutil
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

from tests.bundle import write_bundle
from tests.cluster.lab import wait_for
from tests.daemon_process import ROOT, free_port
from tests.vm import guest

LIMIT_S = 1_800
INSTALL = """mkdir /etc/hostd; cat >/etc/hostd/hostd.toml <<END
peer.advertise = "{}:7901"
runtime.host_directories = "/usr"
END
install_hostd --yes; kill $server
"""
IMAGE = ("--image", "links", "--host-dir", "/usr:/usr:ro")
"""Containers use their guest's programs, since emulated hosts take half an hour to copy Debian."""
SCENARIO = """
echo {name} >/etc/hostname; hostname {name}; echo 127.0.0.1 localhost {name} >/etc/hosts
ip address add {address}/24 dev eth1; ip link set eth1 up
systemd-socket-activate -l 7000 /lib/systemd/systemd-socket-proxyd /run/hostd/hostd.sock >/dev/null 2>&1 &
exec python3 -c '
import glob, os, time
while not time.sleep(0.3):
    for path in glob.glob("/share/*.todo"):
        os.rename(path, path + ".sh")
        os.system(f"sh -e {{path}}.sh >{{path}}.out 2>&1; echo $? >{{path}}.status")
'
"""


class Machine:
    """One guest. Its disk outlives a power cut."""

    def __init__(self, directory, number, link_ports):
        self.name, self.address = f"vm{number}", f"10.9.0.{number}"
        self.directory, self.port = directory / self.name, free_port()
        self.share, self._numbers, self._stack = (
            self.directory / "share",
            itertools.count(),
            ExitStack(),
        )
        self.qemu = None
        self.share.mkdir(parents=True)
        (self.share / "scenario.sh").write_text(SCENARIO.format(**vars(self)))
        shutil.copy(Path(__file__).with_name("steps.sh"), self.share)
        link = "socket,udp=127.0.0.1:{},localaddr=127.0.0.1:{}".format(*link_ports)
        self._options = (
            "-smp",
            "1",
            "-m",
            "1536M",
            "-nic",
            f"{link},model=virtio-net-pci,mac=52:54:00:09:00:0{number}",
        )

    def boot(self):
        forward = f",hostfwd=tcp:127.0.0.1:{self.port}-:7000"
        booting = guest.booted(12, self.directory, *self._options, network=forward)
        is_restart = self.qemu is not None
        self.qemu = self._stack.enter_context(booting)
        if is_restart:
            guest.restarted.add(self.qemu)
            self._stack.callback(guest.restarted.remove, self.qemu)

    def cut_power(self):
        self._stack.close()

    def begin(self, script):
        """Start a script as root, and return a function that waits for its output."""
        path = self.share / f"{next(self._numbers)}.todo"
        path.with_suffix(".new").write_text(f". /share/steps.sh\n{script}\n")
        path.with_suffix(".new").rename(path)

        def output():
            status = Path(f"{path}.status")
            wait_for(script, lambda: status.exists() and status.read_text(), deadline_s=LIMIT_S)
            text = Path(f"{path}.out").read_text(errors="replace")
            assert status.read_text() == "0\n", text
            return text.strip()

        return output

    def sh(self, script):
        return self.begin(script)()


class Pair:
    """``first`` leads, and goes on without ``second``."""

    def __init__(self, directory):
        ports = free_port(), free_port()
        self.first, self.second = Machine(directory, 1, ports), Machine(directory, 2, ports[::-1])
        self.machines = self.first, self.second
        self.hostctl = [sys.executable, "-m", "hostd.cli"]
        url = f"http://127.0.0.1:{self.first.port}"
        self.environ = os.environ | {"HOSTD_URL": url, "PYTHONPATH": str(ROOT)}

    def install(self):
        for each in self.machines:
            each.boot()
        write_bundle(dist := self.first.share / "dist")
        shutil.copytree(dist, self.second.share / "dist", copy_function=os.link)
        for wait in [each.begin(INSTALL.format(each.address)) for each in self.machines]:
            wait()
        token = self.ctl("host", "token", "-o", "json")
        self.second.sh(
            f"hostd join --discard-state {self.first.address}:7901 {json.loads(token)['token']}"
        )

    def import_image(self):
        root = self.first.directory / "image"
        for name in ("etc", "root", "tmp", "usr"):
            (root / name).mkdir(parents=True)
        for name in ("bin", "lib", "lib64"):
            (root / name).symlink_to(f"usr/{name}")
        self.ctl("image", "import", root, "--name", "links")

    def run(self, *words, **options):
        command = [*self.hostctl, *map(str, words)]
        options |= {"env": self.environ, "stdin": subprocess.DEVNULL, "timeout": LIMIT_S}
        return subprocess.run(command, capture_output=True, text=True, check=False, **options)

    def ctl(self, *words, **options):
        done = self.run("-q", *words, **options)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout.strip()
