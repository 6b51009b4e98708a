"""Sessions and builds go on when the leader changes, stalls, dies or stays away.

The tests share one lab. The workspace and all other work run on its third host.
"""

import itertools
import os
import random
import signal
import sqlite3
import subprocess
import sys
import time
from contextlib import ExitStack, closing

import psutil
import pytest

from hostd.api.terminal_session import PING_S
from hostd.errors import ConnectionError
from tests.cluster.lab import wait_for
from tests.support.slow_disks import FOREVER_S, SlowSyncs
from tests.support.small_lab import SmallLab

pytestmark = [pytest.mark.cluster, pytest.mark.root]


@pytest.fixture(scope="module")
def lab():
    made = SmallLab(3, engine=os.environ.get("HOSTD_SOAK_ENGINE", "embedded"))
    made.syncs = SlowSyncs(made.work, made.hosts)
    with made:
        made.wait_safe()
        made.ctl("workspace", "create", "dev", "--image", "box", "--host", made.id(3))
        yield made


def lead(lab, number):
    def leads():
        asked = lab.host(number).client()
        if lab.leader() is lab.host(number):
            return True
        with closing(
            sqlite3.connect(f"file:{lab.host(number).data_dir}/state.db?mode=ro", uri=True)
        ) as db:
            (member,) = db.execute(
                "SELECT member FROM hosts WHERE id = ?", [lab.id(number)]
            ).fetchone()
        asked.request("PUT", "/api/v1/cluster/leader", {"member": member})
        return False

    wait_for(f"host {number} leads", leads)


class Command:
    """hostctl, with a pipe as its input and a file as its output."""

    def __init__(self, host, path, words, env):
        self._path = path
        command = [*host.prefix, sys.executable, "-m", "hostd.cli", *map(str, words)]
        env = {**host.environ, "HOME": str(path.parent), **env}
        with path.open("w") as file:
            self.process = subprocess.Popen(
                command, env=env, stdin=subprocess.PIPE, stdout=file, stderr=file, bufsize=0
            )

    @property
    def output(self):
        return self._path.read_text()

    def expect(self, text):
        wait_for(text, lambda: text in self.output or self.process.poll() is not None)
        assert text in self.output

    def echo(self, word):
        assert self.process.poll() is None, self.output
        self.process.stdin.write(f"{word}\n".encode())
        self.expect(word)

    def finish(self):
        self.process.stdin.close()
        assert self.process.wait(180) == 0, self.output
        return self.output


@pytest.fixture
def start(lab, tmp_path):
    numbers = itertools.count()
    with ExitStack() as stack:

        def started(number, *words, **env):
            command = Command(lab.host(number), tmp_path / f"said-{next(numbers)}", words, env)
            stack.enter_context(command.process)
            stack.callback(command.process.kill)
            return command

        yield started


def open_sessions(lab, start, number):
    sessions = [
        start(number, "-q", "exec", "dev", "--", "cat"),
        start(number, "-q", "ssh", "dev", "cat"),
        start(number, "-q", "shell", "box", "--host", lab.id(3), "-c", "cat"),
    ]
    for each in sessions:
        each.echo("before")
    return sessions


def check_unbroken(sessions):
    for each in sessions:
        each.echo("after")
        assert each.finish().endswith("before\nafter\n")


def start_build(start, number, directory):
    """Return a build whose first step runs until the returned process is ended."""
    seconds = str(random.randrange(10**8, 10**9))
    (directory / "context").mkdir()
    steps = (
        f"RUN echo first-$((6*7)); sleep {seconds}; touch /one\nRUN ls /one && echo second-$((6*7))"
    )
    (directory / "context/Dockerfile").write_text(f"FROM box\n{steps}\n")
    build = start(number, "build", directory / "context")
    build.expect("first-42")

    def sleepers():
        found = psutil.process_iter(["cmdline"])
        return [each for each in found if each.info["cmdline"] == ["sleep", seconds]]

    return build, wait_for("the step sleeps", sleepers)[0]


def check_built_once(build):
    output = build.finish()
    assert (output.count("first-42"), output.count("second-42")) == (1, 1), output


def open_work(lab, kind):
    return lab.host(3).client().request("GET", f"/api/v1/work?kind={kind}")["items"]


@pytest.mark.long
def test_a_session_outlasts_a_client_that_is_held_up(lab, start):
    sessions = [*open_sessions(lab, start, 3), *open_sessions(lab, start, 1)]
    for each in sessions:
        each.process.send_signal(signal.SIGSTOP)
    time.sleep(2 * PING_S)
    for each in sessions:
        each.process.send_signal(signal.SIGCONT)
    check_unbroken(sessions)


@pytest.mark.long
def test_a_session_outlasts_a_reader_that_pauses(lab):
    """While its client reads nothing, the host on the way cannot answer a ping either."""
    words = "-q", "exec", "dev", "--", "head", "-c", "50000000", "/dev/zero"
    with subprocess.Popen(
        [sys.executable, "-m", "hostd.cli", *words],
        env=lab.host(1).environ,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        bufsize=0,
    ) as client:
        first = client.stdout.read(1)
        time.sleep(2 * PING_S)
        rest, _ = client.communicate(timeout=180)
    assert (client.returncode, len(first + rest)) == (0, 50_000_000)


def test_a_leader_that_hands_over_keeps_its_sessions_and_its_build(lab, start, tmp_path):
    lead(lab, 1)
    sessions = open_sessions(lab, start, 1)
    build, sleeper = start_build(start, 3, tmp_path)
    lead(lab, 2)
    check_unbroken(sessions)
    (listed,) = wait_for("the new leader lists the build", lambda: open_work(lab, "build"))
    assert "first-42" in lab.ctl("logs", listed["id"])
    sleeper.kill()
    check_built_once(build)
    wait_for("the build is not listed as running", lambda: not open_work(lab, "build"))


def test_a_shell_ends_when_its_client_leaves_a_follower(lab, start):
    lead(lab, 2)
    shell = start(1, "shell", "box", "--host", lab.id(3), "-c", "echo up-$((6*7)); sleep 999")
    shell.expect("up-42")
    shell.process.kill()
    wait_for("the shell has ended", lambda: not open_work(lab, "shell"))


def open_with_token(lab, start, name):
    """Return a token, and a session that it has opened at the third host."""
    lab.api("POST", "/users", {"name": name, "role": "admin"})
    token = lab.api("POST", "/tokens", {"user": name})
    env = {
        **lab.access(),
        "HOSTD_URL": f"https://{lab.address(3)}:7900",
        "HOSTD_TOKEN": token["token"],
    }
    wait_for("the token is known", lambda: start(3, "whoami", **env).process.wait(180) == 0)
    session = start(3, "exec", "root/dev", "--", "cat", **env)
    session.echo("inside")
    return token, session


def test_revocation_ends_a_session_on_a_host_whose_state_is_stalled(lab, start):
    lead(lab, 2)
    token, session = open_with_token(lab, start, "ada")
    with lab.syncs.taking(FOREVER_S, lab.host(3)):
        lab.api("POST", "/users", {"name": "stalls-the-third-host", "role": "viewer"})
        lab.api("DELETE", f"/tokens/{token['id']}")
        assert session.process.wait(180) == 125


@pytest.mark.long
@pytest.mark.parametrize("stalled", [(1,), (3,), (1, 2, 3)], ids=["leader", "follower", "all"])
def test_stalled_disks_fail_no_command(lab, start, tmp_path, stalled):
    lead(lab, 1)
    sessions = open_sessions(lab, start, 2)
    build, sleeper = start_build(start, 1, tmp_path)
    job = ("submit", "--wait", "--no-files", "--image", "box", "--cpu", "0.1", "--")
    commands = [start(1, *job, "sh", "-c", "echo up-$((6*7)); sleep 20")]
    commands[0].expect("up-42")
    volume = f"made-{len(stalled)}-{stalled[0]}"
    lab.ctl("volume", "create", volume)
    with lab.syncs.taking(FOREVER_S, *map(lab.host, stalled)):
        sleeper.kill()
        for number in (1, 3):
            commands.append(start(number, *job, "true"))
            commands.append(start(number, "volume", "put", volume, __file__, f"/{number}"))
            commands.append(start(number, "exec", "dev", "--", "true"))
            commands.append(start(number, "ssh", "dev", "true"))
        time.sleep(70)  # This is the fault.
    check_unbroken(sessions)
    check_built_once(build)
    for each in commands:
        each.finish()


def test_a_host_serves_its_own_work_when_the_leader_dies_and_none_follows(lab, start):
    lead(lab, 2)
    job = lab.job(3, "echo hello; until [ -e /tmp/end ]; do sleep 0.2; done; echo bye").split()[0]
    follower = start(3, "attach", job)
    follower.expect("hello")
    sessions = open_sessions(lab, start, 1)
    kept = start(3, "-q", "exec", "dev", "--", "cat")
    kept.echo("before")
    start(3, "exec", "dev", "--", "nc", "-l", "-p", "7000", "-e", "cat")
    path = f"/api/v1/containers/{lab.api('GET', '/workspaces/dev')['container_id']}/ports/7000"
    port = wait_for("the port", lambda: lab.host(1).client().websocket(path))
    lab.host(2).kill9()
    try:
        with closing(port):
            port.send([b"forwarded"])
            assert bytes(wait_for("the echo", port.receive)[1]) == b"forwarded"
        check_unbroken(sessions)
        wait_for("a leader", lambda: open_work(lab, "job"))
        lab.host(1).kill9()
        wait_for("the mark", lambda: "may be out of date" in lab.try_ctl("job", "list").stderr)
        with pytest.raises(ConnectionError, match="needs 1 of the hosts"):
            lab.api("POST", "/users", {"name": "bob"})
        assert job in lab.ctl("-o", "id", "job", "list")
        assert "dev" in lab.ctl("work")
        assert "hello" in lab.ctl("logs", job)
        assert "inside" in start(3, "ssh", "dev", "echo inside").finish()
        check_unbroken([kept])
        start(3, "exec", job, "--", "touch", "/tmp/end").process.wait(180)
        follower.expect("bye")
    finally:
        for host in lab.hosts:
            if not host.is_running:
                host.start()
    assert follower.finish().count("bye") == 1


@pytest.mark.long
def test_old_rights_outlast_a_restart_but_not_their_time(lab, start):
    lead(lab, 1)
    _, session = open_with_token(lab, start, "cleo")
    lab.ctl("cluster", "set", "api.leaderless_s", "25")
    time.sleep(5)  # Nothing shows when another host has read a setting.
    for number in (2, 1):
        lab.host(number).kill9()
    try:
        assert session.process.wait(180) == 125
        assert "reaches no leader" in lab.try_ctl("exec", "dev", "--", "true").stderr
        assert lab.try_ctl("job", "list").returncode == 6
        lab.host(3).kill9()
        lab.host(3).settings["api.leaderless_s"] = 3_600
        lab.host(3).start()
        assert "inside" in start(3, "exec", "dev", "--", "echo", "inside").finish()
    finally:
        for number in (1, 2):
            lab.host(number).start()
