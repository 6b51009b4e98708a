"""The order in which the processes of a job get a signal."""

import os
import signal
import subprocess
from types import SimpleNamespace

from hostd.jobs.signalling import Signalling


def test_a_parent_gets_the_signal_before_its_child(monkeypatch):
    sent = []
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child, monkeypatch.context() as patch:
        container = SimpleNamespace(others=lambda: [child.pid, os.getpid()], signal=lambda _: None)
        patch.setattr(os, "kill", lambda *arguments: sent.append(arguments))
        Signalling().send(container, "SIGTERM", is_for_script=False)
    assert sent == [(os.getpid(), signal.SIGTERM), (child.pid, signal.SIGTERM)]
