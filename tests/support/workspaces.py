"""One real host with two simulated GPUs and three people, and their workspaces."""

import os
import pty
import select
import shutil
import signal
import subprocess
import sys
import tempfile
import termios
from contextlib import ExitStack, contextmanager
from pathlib import Path
from types import SimpleNamespace

import hostd
from hostd.sdk.building import build_whole
from tests.cluster.lab import wait_for
from tests.daemon_process import DaemonProcess, free_port, shared_data_dir
from tests.fakes.simulated_driver import SimulatedDriver
from tests.unix_accounts import ADA, BOB, STAFF, person, with_accounts

ROLES = {"ada": "user", "bob": "user", "olga": "operator"}


@contextmanager
def workspace_lab(tmp_path_factory, *, make_daemon=None, **more_settings):
    top = Path(tempfile.mkdtemp(prefix="hostd-workspaces-"))
    for name, owner, group, mode in (
        ("", 0, 0, 0o755),
        ("home", 0, 0, 0o755),
        ("home/ada", ADA, ADA, 0o700),
        ("home/bob", BOB, BOB, 0o700),
        ("home/staff", 0, STAFF, 0o2770),
        ("home/other", 0, STAFF + 1, 0o2770),
    ):
        (top / name).mkdir(exist_ok=True)
        os.chown(top / name, owner, group)
        (top / name).chmod(mode)
    (top / "home/bob/notes").write_text("private\n")
    settings = {"api.listen": f"127.0.0.1:{free_port()}", "runtime.host_directories": top / "home"}
    settings |= more_settings
    daemon = make_daemon(settings) if make_daemon else DaemonProcess(shared_data_dir(), **settings)
    with ExitStack() as stack:
        stack.callback(shutil.rmtree, top)
        stack.callback(shutil.rmtree, daemon.data_dir / "workspaces", ignore_errors=True)
        driver = stack.enter_context(SimulatedDriver(tmp_path_factory.mktemp("gpus"), 2))
        # One mount namespace serves all starts of the daemon, so each finds the last one's mounts.
        hold = [*with_accounts(top), *driver.prefix, "sh", "-c", "echo; exec cat"]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        holder = stack.enter_context(subprocess.Popen(hold, **pipes))
        assert holder.stdout.readline()
        daemon.prefix = [
            "nsenter",
            f"--target={holder.pid}",
            "--mount",
            "--wd",
            *driver.prefix[-2:],
        ]
        stack.enter_context(daemon)
        people = {name: stack.enter_context(person(daemon, name, ROLES[name])) for name in ROLES}
        image = build_whole(daemon.client(), hostd.Image.debian_slim(), verbose=False)
        yield SimpleNamespace(host=daemon, homes=top / "home", image=image, **people)
        for each in daemon.client().request("GET", "/api/v1/workspaces?all=1")["items"]:
            assert each["state"] == "stopped"
        # The namespace began with a copy of all mounts, also those of other tests' workspaces.
        own, mounts = f"{daemon.run_dir}/rootfs/ct-w", Path(f"/proc/{holder.pid}/mountinfo")
        wait_for("no workspace is mounted", lambda: own not in mounts.read_text())


class Workspace:
    def __init__(self, who, name):
        self.who, self.name = who, name

    def ask(self, action):
        path = f"/api/v1/workspaces/{self.name}/{action}"
        return self.who.client.request("POST", path, timeout=280)

    def info(self):
        return self.who.ask("GET", f"/workspaces/{self.name}")

    def run(self, line):
        return self.who.run("exec", self.ask("start")["container_id"], "--", "sh", "-c", line)

    def sh(self, line):
        done = self.run(line)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout.strip()

    @contextmanager
    def terminal(self, *words):
        """Yield the master of a terminal in which the command runs, and a reader of its output."""
        master, slave = pty.openpty()
        termios.tcsetwinsize(master, (24, 200))
        command = [sys.executable, "-m", "hostd.cli", "exec", self.ask("start")["container_id"]]
        environ = self.who.daemon.environ | self.who.env
        client = subprocess.Popen(
            [*command, "--", *words], env=environ, stdin=slave, stdout=slave, stderr=slave
        )
        seen = bytearray()

        def expect(text):
            while text.encode() not in seen:
                assert select.select([master], [], [], 60)[0], (text, seen)
                seen.extend(os.read(master, 65_536))
            return seen.decode()

        try:
            yield SimpleNamespace(type=lambda keys: os.write(master, keys), expect=expect)
        finally:
            client.send_signal(signal.SIGHUP)  # The terminal is closed.
            client.wait(60)
            os.close(master)
            os.close(slave)


@contextmanager
def created(lab, who, name, *options, is_default_image=False):
    image = () if is_default_image else ("--image", lab.image)
    done = who.run("workspace", "create", name, *image, *options, timeout_s=900)
    assert done.returncode == 0, done.stderr
    try:
        yield Workspace(who, name)
    finally:
        who.run("workspace", "delete", name)
