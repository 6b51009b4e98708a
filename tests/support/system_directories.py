"""Keeps the tests, which run as root, from changing the machine's /etc and /usr.

The test run gets a mount namespace in which /usr is read-only and /etc is a copy in memory.
Everything that it starts inherits that namespace.
"""

import os
import subprocess
import tempfile
from pathlib import Path

from hostd.fs import mounting
from hostd.linux import libc
from tests.daemon_process import ROOT

CLONE_NEWNS = 0x20000
ETC_SOURCE = "etc-of-tests"


def protect():
    """Enter the namespace, unless this process has inherited it. Call it before threads start."""
    if os.geteuid() != 0 or any(each.source == ETC_SOURCE for each in mounting.mount_entries()):
        return
    was_shared = "shared" in _run("findmnt", "--noheadings", "--output=PROPAGATION", "/")
    if libc.c.unshare(CLONE_NEWNS) != 0:
        raise PermissionError("the tests need a mount namespace; run them as a user without root")
    _run("mount", "--make-rslave", "/")
    with tempfile.TemporaryDirectory() as copy:
        _run("mount", "-t", "tmpfs", ETC_SOURCE, copy)
        _run("cp", "-a", "/etc/.", copy)
        # The tests' daemons must not take the settings and disks of a hostd that is installed here.
        _run("rm", "-rf", f"{copy}/hostd")
        _run("mount", "--move", copy, "/etc")
    _run("mount", "--rbind", "/usr", "/usr")
    for each in mounting.mounts_below(Path("/usr")):
        _run("mount", "-o", "remount,bind,ro", each.path)
    if ROOT.is_relative_to("/usr"):
        _run("mount", "--bind", ROOT, ROOT)
        _run("mount", "-o", "remount,bind,rw", ROOT)
    if was_shared:  # The daemons meet the same propagation as on this machine, among themselves.
        _run("mount", "--make-rshared", "/")


def _run(*command):
    return subprocess.check_output(command, text=True, timeout=120)
