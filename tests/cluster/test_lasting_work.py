"""The contract that every kind of lasting work keeps, on a member and on a guest.

A job, a sandbox, a shell and a workspace run side by side on one host, and each fault meets all.
They print rising numbers until the test sends them a signal. A new kind needs one class here.
"""

from __future__ import annotations

import json
import os
import signal
import sqlite3
import subprocess
import sys
from contextlib import ExitStack, closing, contextmanager, suppress

import psutil
import pytest

from hostd.cli.terminal import TEXT
from hostd.errors import ConflictError, Error, PermissionDeniedError
from hostd.ids import new_id
from hostd.sdk.client import Client
from tests.cluster.guests import lab_with_guests
from tests.cluster.jobs import host_id_of
from tests.cluster.lab import wait_for

pytestmark = [pytest.mark.cluster, pytest.mark.root]

COUNTER = """
import itertools, os, signal, time
signal.signal(signal.SIGUSR1, lambda *_: globals().update(is_over=True))
is_over, shell = False, os.environ.get("HOSTD_SHELL_ID")
for n in itertools.takewhile(lambda _: not is_over, itertools.count()):
    os.write(1, f"{n} {shell}\\n".encode())
    time.sleep(0.01)
os.write(1, f"last {n}\\n".encode())
raise SystemExit(3)
"""


class Work:
    """One counter. ``id`` is what ``logs`` and ``explain`` take."""

    ends_with_access = False
    explanation_at_end = "status 3"

    def __init__(self, site, environ):
        self.site, self.marker = site, new_id("ct")
        self.command = ["python3", "-c", COUNTER, self.marker]
        self.start(environ)

    def hostctl(self, environ, *args):
        done = subprocess.run(
            [sys.executable, "-m", "hostd.cli", *args], env=environ, capture_output=True, text=True
        )
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()

    def pids(self):
        found = psutil.process_iter(["cmdline"])
        return {each.pid for each in found if each.info["cmdline"] == self.command}

    def output(self):
        path = f"/api/v1/logs/{self.id}?tail=1000000"
        lines = self.site.entry.client().lines("GET", path)
        return [each["text"] for each in lines if each["stream"] == "stdout"]

    def explained(self):
        return self.site.ask("GET", f"/explain/{self.id}")["sentence"]

    def close(self):
        for pid in self.pids():
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)


class Job(Work):
    def start(self, environ):
        self.id = self.hostctl(
            environ, "submit", "-o", "id", "--no-files", "--cpu", "0.1", "--", *self.command
        )

    def exit_status(self):
        return self.site.ask("GET", f"/jobs/{self.id}")["exit_status"]

    def close(self):
        self.site.ask("POST", f"/jobs/{self.id}/cancel", {}) if self.pids() else None
        super().close()


class Sandbox(Work):
    def start(self, environ):
        request = {"image_id": self.site.image, "args": self.command, "isolation": "runc"}
        with closing(client_of(environ)) as client:
            self.id = client.request("POST", "/api/v1/sandboxes", request, timeout=180)["id"]

    def exit_status(self):
        return self.site.ask("GET", f"/sandboxes/{self.id}")["returncode"]


class Shell(Work):
    """Its log is what its client has received: what people see in a shell is not stored."""

    ends_with_access = True

    def start(self, environ):
        self.file = self.site.directory / self.marker
        text = f"exec python3 -c '{COUNTER}' {self.marker}"
        with self.file.open("wb") as output, self.file.with_suffix(".err").open("wb") as errors:
            self.client = subprocess.Popen(
                [sys.executable, "-m", "hostd.cli", "shell", self.site.image, "-c", text],
                env=environ, stdin=subprocess.DEVNULL, stdout=output, stderr=errors,
            )  # fmt: skip

    @property
    def id(self):
        return wait_for("the shell's first line", self.output)[0].split()[1]

    def output(self):
        return self.file.read_text().split("\n")[:-1]

    def exit_status(self):
        return self.client.poll()

    def close(self):
        self.client.terminate()  # A killed client would leave its shell waiting for it.
        self.client.wait()
        super().close()


class Workspace(Work):
    """Its counter writes to a file in its home, and it runs on after the counter's end."""

    explanation_at_end = "has run for"

    def start(self, environ):
        options = ("--json", "--image", self.site.image)
        made = json.loads(self.hostctl(environ, "workspace", "create", self.marker, *options))
        self.id, self.path = made["container_id"], f"/workspaces/{made['id']}"
        self.home = self.site.host.data_dir / f"workspaces/{made['id']}.0/home"
        script = """setsid sh -c '"$@" > out; echo $? > status' - "$@" </dev/null >&- 2>&- &"""
        self.hostctl(environ, "exec", self.id, "--", "sh", "-c", script, "-", *self.command)

    def output(self):
        return (self.home / "out").read_text().split("\n")[:-1]

    def exit_status(self):
        return int((self.home / "status").read_text() or 0)

    def close(self):
        super().close()
        with suppress(Error):  # A leader may just be elected.
            self.site.ask("DELETE", self.path)


def client_of(environ):
    if "HOSTD_URL" in environ:
        return Client(url=environ["HOSTD_URL"], token=environ["HOSTD_TOKEN"])
    return Client(socket_path=environ["HOSTD_SOCKET"])


class Site:
    """Three members and a guest: ``host`` runs the work, and clients talk to ``entry``."""

    def __init__(self, lab, place, directory):
        self.lab, self.directory = lab, directory
        self.leader, self.entry, member = lab.members
        self.host = member if place == "member" else lab.daemon
        self.host_id = host_id_of(member) if place == "member" else lab.guests["guest"].id
        self.image = lab.image
        self.kinds = [Job, Sandbox, Shell, *([Workspace] if place == "member" else [])]

    def ask(self, method, path, body=None):
        return self.entry.client().request(method, f"/api/v1{path}", body, timeout=60)

    def hosts(self):
        return {each["id"]: each for each in self.ask("GET", "/hosts")["items"]}

    def hand_lead_to(self, host):
        with closing(sqlite3.connect(f"file:{host.data_dir}/state.db?mode=ro", uri=True)) as db:
            [(member,)] = db.execute("SELECT identity FROM meta")
        self.ask("PUT", "/cluster/leader", {"member": member})

    def settle(self):
        """All hosts answer, the first member leads, and only ``host`` takes work."""
        wait_for("all hosts", lambda: all(e["is_connected"] for e in self.hosts().values()))
        votes = ["", "voter", "voter", "voter"]
        wait_for("three voters", lambda: sorted(e["vote"] for e in self.hosts().values()) == votes)
        leader_id = host_id_of(self.leader)

        def leads():
            if not self.hosts()[leader_id]["is_leader"]:
                self.hand_lead_to(self.leader)
            return self.hosts()[leader_id]["is_leader"]

        wait_for("the first member's lead", leads)
        for host_id, host in self.hosts().items():
            if host["state"] != (state := "active" if host_id == self.host_id else "cordoned"):
                self.ask("PATCH", f"/hosts/{host_id}", {"state": state})
        wait_for("the host's report", lambda: self.hosts()[self.host_id]["usage"])

    @contextmanager
    def running(self, environ=None):
        with ExitStack() as stack:
            works = [
                stack.enter_context(closing(kind(self, environ or self.entry.environ)))
                for kind in self.kinds
            ]
            for work in works:
                wait_for(f"the first line of the {type(work).__name__}", work.output)
                work.first_pids = work.pids()
                assert len(work.first_pids) == 1
            yield works

    @contextmanager
    def host_away(self):
        self.host.process.send_signal(signal.SIGSTOP)
        try:
            wait_for("the host's absence", lambda: not self.hosts()[self.host_id]["is_connected"])
            yield
        finally:
            self.host.process.send_signal(signal.SIGCONT)


@pytest.fixture(scope="module")
def lab():
    with lab_with_guests("guest", members=3, with_api=True) as made:
        recipe = {"steps": [{"op": "from", "image": "debian_slim"}]}

        def build():
            return list(
                made.members[0].client().lines("POST", "/api/v1/builds", {"recipe": recipe})
            )

        # The stream breaks if the new cluster changes its leader meanwhile.
        *_, last = wait_for("the image", build, deadline_s=400)
        made.image = last["image_id"]
        yield made


@pytest.fixture(params=["member", pytest.param("guest", marks=pytest.mark.long)])
def site(request, lab, tmp_path):
    made = Site(lab, request.param, tmp_path)
    made.settle()
    return made


def assert_go_on(works):
    for work in works:
        count = len(wait_for("its output", work.output))
        wait_for(f"more of the {type(work).__name__}", lambda w=work, n=count: len(w.output()) > n)
        assert work.pids() == work.first_pids


def assert_end_with_whole_logs(works):
    assert_go_on(works)
    for work in works:
        os.kill(*work.first_pids, signal.SIGUSR1)
    for work in works:
        wait_for(f"the end of the {type(work).__name__}", lambda w=work: w.exit_status() == 3)
        *counted, last = wait_for("its output", work.output)
        assert [int(each.split()[0]) for each in counted] == list(range(int(last.split()[1]) + 1))
        wait_for("its explanation", lambda w=work: w.explanation_at_end in w.explained())


def test_commands_and_files_reach_every_kind_in_the_same_way(site):
    with site.running() as works:
        for work in works:
            script = f"echo {work.marker} > /tmp/note; cat /proc/*/cmdline"
            assert work.marker + "\0" in work.hostctl(
                site.entry.environ, "exec", work.id, "--", "sh", "-c", script
            )
            path = f"/api/v1/containers/{work.id}/file?path=/tmp/note"
            assert site.entry.client().request_bytes("GET", path).decode().strip() == work.marker


def test_work_goes_on_when_the_daemon_of_its_host_is_killed(site):
    with site.running() as works:
        for _ in range(2):
            site.host.kill9()
            site.host.start()
            assert_go_on(works)
        assert_end_with_whole_logs(works)


def test_work_goes_on_when_the_leader_changes(site):
    with site.running() as works:
        site.hand_lead_to(site.entry)
        assert_go_on(works)
        site.settle()
        site.leader.kill9()
        assert_go_on(works)
        site.leader.start()
        assert_end_with_whole_logs(works)


def test_work_goes_on_when_the_host_that_its_client_uses_is_killed(site):
    with site.running() as works:
        site.entry.kill9()
        site.entry.start()
        assert_end_with_whole_logs(works)


def test_work_is_waited_for_while_its_host_is_away(site):
    with site.running() as works:
        with site.host_away():
            for work in works:
                wait_for("the wait in its explanation", lambda w=work: "wait" in w.explained())
        assert_end_with_whole_logs(works)


def test_a_host_that_was_declared_lost_ends_its_work_when_it_is_back(site):
    with site.running() as works:
        with site.host_away():
            site.ask("POST", f"/hosts/{site.host_id}/lost", {})
            for work in works[1:]:
                assert "its host was declared lost" in work.explained()
                assert work.pids() == work.first_pids
            # A program that drives the sandbox does not wait for that host.
            with pytest.raises(ConflictError, match="its host was declared lost"):
                site.ask("POST", f"/sandboxes/{works[1].id}/processes", {"args": ["true"]})
            assert site.ask("POST", f"/sandboxes/{works[1].id}/terminate")["state"] == "stopped"
        for work in works:
            wait_for("the end of the first process", lambda w=work: not w.pids() & w.first_pids)
        assert wait_for("the end of the shell's client", works[2].exit_status) == 125
        wait_for("the job's next attempt", works[0].pids)
        assert not works[1].pids()


def assert_private(site, sandbox, shell):
    name = f"bob-{sandbox.marker[-8:]}"
    site.ask("POST", "/users", {"name": name, "role": "user"})
    token = site.ask("POST", "/tokens", {"user": name, "valid_s": 900})["token"]
    url = f"http://{site.entry.settings['api.listen']}"
    with closing(Client(url=url, token=token)) as other:
        wait_for("the token", lambda: other.request("GET", "/api/v1/session"))
        for path in (f"/logs/{sandbox.id[:20]}", f"/containers/{shell.id}/processes"):
            with pytest.raises(PermissionDeniedError, match="ada"):
                other.request_bytes("GET", f"/api/v1{path}")
        with closing(other.websocket("/api/v1/shell?resume=1")) as socket:
            socket.send([json.dumps({"id": shell.id, "key": "0" * 64}).encode()], kind=TEXT)
            assert "not the key" in bytes(socket.receive()[1]).decode()


def test_streams_and_shells_end_with_their_owners_access(site):
    site.ask("PATCH", "/cluster/policy", {"ownership": True})
    name = f"ada-{site.host_id[:2]}-{site.host_id[-4:]}"
    site.ask("POST", "/users", {"name": name, "role": "user"})
    token = site.ask("POST", "/tokens", {"user": name, "valid_s": 900})
    environ = {key: value for key, value in site.entry.environ.items() if key != "HOSTD_SOCKET"}
    environ["HOSTD_URL"] = f"http://{site.entry.settings['api.listen']}"
    environ["HOSTD_TOKEN"] = token["token"]
    with closing(client_of(environ)) as client, ExitStack() as stack:
        wait_for("the token", lambda: client.request("GET", "/api/v1/session"))
        works = stack.enter_context(site.running(environ))
        followed = [client.lines("GET", f"/api/v1/logs/{e.id}?follow=1") for e in works[:2]]
        assert all(next(each)["text"] for each in followed)
        assert_private(site, *works[1:3])
        site.ask("DELETE", f"/tokens/{token['id']}")
        for lines in followed:
            with pytest.raises(Error):
                list(lines)
        for work in works:
            if work.ends_with_access:
                wait_for("the end of its process", lambda w=work: not w.pids(), deadline_s=60)
                assert wait_for("the end of its client", work.exit_status) == 125
        assert_end_with_whole_logs([each for each in works if not each.ends_with_access])
