"""Makes and restores full backups in a directory that has a file named ``passphrase``."""

import os
import subprocess
import sys
from contextlib import contextmanager

from tests.daemon_process import ROOT, DaemonProcess


def back_up(daemon, top, name, timeout_s=600):
    plan = ("backup", "set", str(top / name), "--passphrase-file", str(top / "passphrase"))
    for words in (plan, ("backup", "create")):
        done = daemon.hostctl(*words, timeout_s=timeout_s)
        assert done.returncode == 0, done.stderr


def restored_copy(top, name, timeout_s=600):
    """Return the daemon of a restored lab, which is paused."""
    data = top / f"from-{name}"
    places = ["--config", os.devnull, "--data-dir", data, "--run-dir", "/run/hostd-none"]
    command = [sys.executable, "-m", "hostd.daemon", "restore", top / name, *places]
    command += ["--passphrase-file", top / "passphrase"]
    subprocess.run(command, cwd=ROOT, env={}, check=True, timeout=timeout_s, capture_output=True)
    return DaemonProcess(data)


@contextmanager
def restored(top, name):
    """Run a restored lab that is resumed. It finds no destination, and leaves the backups alone."""
    with restored_copy(top, name) as daemon:
        away = (top / name).rename(top / f"{name}.away")
        try:
            done = daemon.hostctl("backup", "resume")
        finally:
            away.rename(top / name)
        assert "the lab is resumed, but its backups stay paused" in done.stderr, done.stderr
        yield daemon
