"""Laptops in a network namespace of their own, with a cable to one machine of the tests."""

from __future__ import annotations

import datetime
import os
import shlex
import signal
import subprocess
import sys
import venv
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path

from playwright.sync_api import Browser

from hostd.peer.trust import key_text, make_ca, new_key, sign_server
from tests.browser import chromium, open_browser
from tests.machine import Machine

ADDRESS, GATEWAY = "198.51.100.2", "198.51.100.1"


class Campus:
    """The laptops' network. It has a CA, and a certificate for a server at ``ADDRESS``."""

    def __init__(self, pid: int, folder: Path) -> None:
        self.prefix = ["nsenter", "-t", str(pid), "-n"]
        now, key = datetime.datetime.now(datetime.UTC), new_key()
        self.ca, ca_key = make_ca("campus", now)
        self.server_pem, self._wrapper = folder / "campus.pem", folder / "campus-browser"
        certificate = sign_server(self.ca, ca_key, key.public_key(), [ADDRESS], now)
        self.server_pem.write_text(key_text(key) + certificate)

    def browser(self) -> AbstractContextManager[Browser]:
        self._wrapper.write_text(f'#!/bin/sh\nexec {shlex.join([*self.prefix, chromium()])} "$@"\n')
        self._wrapper.chmod(0o755)
        return open_browser(self._wrapper)


@contextmanager
def campus(machine: Machine, folder: Path) -> Iterator[Campus]:
    # Without IPv6 no address appears later, which would make Chromium fail its requests.
    hold = "echo 1 > /proc/sys/net/ipv6/conf/default/disable_ipv6; echo ready; exec cat"
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen(["unshare", "--net", "sh", "-c", hold], **pipes) as holder:
        holder.stdout.readline()
        made = Campus(holder.pid, folder)
        for prefix, words in [
            (
                machine.in_network(),
                f"link add campus type veth peer name uplink netns {holder.pid}",
            ),
            (machine.in_network(), f"address add {GATEWAY}/24 dev campus"),
            (machine.in_network(), "link set campus up"),
            (made.prefix, f"address add {ADDRESS}/24 dev uplink"),
            (made.prefix, "link set lo up"),
            (made.prefix, "link set uplink up"),
            (made.prefix, f"route add default via {GATEWAY}"),
        ]:
            subprocess.run([*prefix, "ip", *words.split()], check=True, timeout=60)
        yield made


class Laptop:
    """A home with an active Python environment that has the client's dependencies, but no hostd."""

    def __init__(self, network: Campus, home: Path) -> None:
        self._network, self.home = network, home
        venv.create(home / "env", symlinks=True)
        site = next(home.glob("env/lib/python3*/site-packages"))
        (site / "tests.pth").write_text(next(p for p in sys.path if p.endswith("site-packages")))

    def start(self, script: str) -> subprocess.Popen[str]:
        environ = {"HOME": str(self.home), "VIRTUAL_ENV": f"{self.home}/env", "LANG": "C.UTF-8"}
        environ |= {"PATH": f"{self.home}/env/bin:/usr/bin:/bin", "BROWSER": "true"}
        return subprocess.Popen(
            [*self._network.prefix, "sh", "-ec", script],
            env=environ | {"PIP_NO_INDEX": "1"},
            cwd=self.home,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            start_new_session=True,
        )

    def run(self, script: str) -> str:
        """Return all that a script prints; it must succeed."""
        with self.start(script) as process:
            try:
                said, _ = process.communicate(timeout=900)
            except subprocess.TimeoutExpired:
                os.killpg(process.pid, signal.SIGKILL)
                raise
        assert process.returncode == 0, f"{script}\n{said[-4000:]}"
        return said
