"""A cluster of two hosts with simulated drivers: 570 with two GPUs on the leader, and 580 with one."""

import json
import os
import shutil
import subprocess
import sys
from contextlib import ExitStack, contextmanager

from tests.base_image import copy_base_image
from tests.cluster.lab import Lab, wait_for
from tests.daemon_process import free_port, shared_data_dir
from tests.fakes.nvidia_host import LIBRARIES, set_gpu
from tests.fakes.simulated_driver import SimulatedDriver
from tests.support.programs import require


def failures(found):
    """Return the failed checks of ``doctor --lab`` with their remedies, which each must have."""
    failed = [each for each in found["items"] if each["status"] == "fail"]
    assert [each for each in failed if not each["fix"]] == []
    return "\n".join(f"{each['found']}: {each['fix']}" for each in failed)


class GPUHosts(Lab):
    """With ``installs``, the leader has this machine's network and the images of earlier runs."""

    def __init__(self, directory, *, installs=False):
        self._installs = installs
        super().__init__(2)
        self.old, self.new = self.hosts
        self.work = directory / "work"
        for name in ("work", "old", "new"):
            (directory / name).mkdir()
        self.drivers = [
            SimulatedDriver(directory / "old", 2, first=100),
            SimulatedDriver(directory / "new", 1, first=200, version="580.65"),
        ]
        set_gpu(directory / "new", "library", cuda=13_000)
        for host, driver in zip(self.hosts, self.drivers, strict=True):
            host.prefix = [*host.prefix, *driver.prefix]
        self.old.settings["web.listen"] = f"127.0.0.1:{free_port()}"
        self.new.settings["limits.build_steps_max"] = 0
        self._registry = f"127.0.0.1:{free_port()}"
        self.old.settings["build.registries"] = f'{{ "docker.io" = "{self._registry}" }}'
        if installs:
            self.old.data_dir = shared_data_dir()
            self.old.settings |= {"peer.listen": f"{self.address(1)}:7901", "api.listen": ""}
            self.old.settings["web.listen"] = f"{self.address(1)}:7902"  # It speaks TLS there.
        else:
            self.old.prefix += ["PIP_NO_INDEX=1"]
        copy_base_image(self.new.data_dir)

    def _inside(self, number):
        return [] if self._installs and number == 1 else super()._inside(number)[3:]

    def _connect(self):
        super()._connect()
        if self._installs:  # The link ends with the namespace of its other end.
            name = self._names[1]
            for line in (
                f"-n {name} link set eth0 down",
                f"-n {name} link set eth0 name {name} netns {os.getpid()}",
                f"addr add {self.address(1)}/24 dev {name}",
                f"link set {name} up",
            ):
                subprocess.run(["ip", *line.split()], check=True, timeout=30)

    def __enter__(self):
        with ExitStack() as stack:
            for each in self.drivers:
                stack.enter_context(each)
            if self._installs:
                stack.callback(super().__exit__)
                self._connect()
                for each in self.hosts:
                    each.start()
            else:
                super().__enter__()
                stack.callback(super().__exit__)
            self.old.prefix, self.new.prefix = self._inside(1), self._inside(2)
            self.join_all()
            wait_for("all GPUs", lambda: sum(bool(e["memory_mib"]) for e in self.get("gpus")) == 3)
            self.names = list(dict.fromkeys(each["host"] for each in self.get("gpus")))
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *_):
        if hasattr(self, "_stack"):
            self._stack.close()
        else:
            super().__exit__()

    def get(self, path):
        return self.old.client().request("GET", f"/api/v1/{path}", timeout=120)["items"]

    def command(self, *words):
        """Return the command line of a hostctl that runs on the leader's machine."""
        return [*self._inside(1), sys.executable, "-m", "hostd.cli", *map(str, words)]

    def run(self, *words, status=0, env=()):
        done = subprocess.run(
            self.command(*words),
            env={**self.old.environ, **dict(env)},
            cwd=self.work,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=3_000,
        )
        assert done.returncode == status, done.stdout + done.stderr
        return done

    def doctor(self, *options, status=0, env=()):
        """Run ``doctor --lab``, and return what it prints as JSON."""
        words = ("doctor", "--lab", "--json", "--report", "report.txt", *options)
        return json.loads(self.run(*words, status=status, env=env).stdout)

    def with_slurm(self):
        """Return an environment with srun. Its jobs see the simulated libcuda as it is now."""
        self.run("slurm", "install", self.work / "bin")
        shutil.copy(self.drivers[0].directory / "driver" / LIBRARIES / "libcuda.so.1", self.shared)
        return {
            "PATH": f"{self.work}/bin:{os.environ['PATH']}",
            "LD_LIBRARY_PATH": str(self.shared),
        }

    def leftovers(self):
        """Return the open work, and all else that ``doctor --lab`` makes and must remove."""
        paths = ("jobs", "workspaces", "objects?kind=volume", "models", "proxy-tokens")
        found = [each for path in paths for each in self.get(path) if "doctor" in str(each)]
        return found + [each for gpu in self.get("gpus") for each in gpu["holders"]]

    @property
    def report(self):
        return (self.work / "report.txt").read_text()

    @contextmanager
    def registry(self):
        """Run a registry that has busybox, in Docker Hub's place."""
        top = self.work.parent / "registry"
        (top / "root/bin").mkdir(parents=True)
        shutil.copy(require("busybox"), top / "root/bin/sh")
        storage = {"filesystem": {"rootdirectory": str(top / "storage")}}
        config = {"version": "0.1", "storage": storage, "http": {"addr": self._registry}}
        (top / "config.yml").write_text(json.dumps(config))
        command = [*self._inside(1), require("docker-registry"), "serve", top / "config.yml"]
        with (
            (top / "log").open("w") as log,
            subprocess.Popen(command, stdout=log, stderr=log) as it,
        ):
            try:
                wait_for("the registry", lambda: "listening on" in (top / "log").read_text())
                self.run("image", "import", top / "root", "--name", "box")
                self.run("image", "push", "box", f"{self._registry}/library/busybox:stable")
                yield
            finally:
                it.terminate()

    @contextmanager
    def dropping(self, match):
        """Let the second host's firewall drop the packets that match."""
        nft = [*self._inside(2), "nft"]
        chain = "add chain inet planted in { type filter hook input priority -500; }"
        rules = f"add table inet planted; {chain}; add rule inet planted in {match} drop"
        subprocess.run([*nft, rules], check=True, timeout=30)
        try:
            yield
        finally:
            subprocess.run([*nft, "delete table inet planted"], check=True, timeout=30)
