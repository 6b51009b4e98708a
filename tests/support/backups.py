"""Makes and restores full backups in a directory that has a file named ``passphrase``."""

import os
import subprocess
import sys

from tests.daemon_process import ROOT, DaemonProcess


def back_up(daemon, top, name):
    plan = ("backup", "set", str(top / name), "--passphrase-file", str(top / "passphrase"))
    for words in (plan, ("backup", "create")):
        done = daemon.hostctl(*words, timeout_s=600)
        assert done.returncode == 0, done.stderr


def restored(top, name):
    data = top / f"from-{name}"
    places = ["--config", os.devnull, "--data-dir", data, "--run-dir", "/run/hostd-none"]
    command = [sys.executable, "-m", "hostd.daemon", "restore", top / name, *places]
    command += ["--passphrase-file", top / "passphrase"]
    subprocess.run(command, cwd=ROOT, env={}, check=True, timeout=600, capture_output=True)
    return DaemonProcess(data)
