"""Maps and generators pause for a client that sleeps, also on another host than the leader's."""

import signal
import subprocess
import sys
import time

import psutil
import pytest

import hostd
from tests.cluster.jobs import host_id_of
from tests.cluster.lab import wait_for

pytestmark = [pytest.mark.own_python, pytest.mark.cluster, pytest.mark.root, pytest.mark.long]

PROGRAM = """
import itertools, os, signal, sys, uuid, hostd
app = hostd.App("sleeping")
run, runs = uuid.uuid4().hex, itertools.count()
@app.function(max_containers=1)
def render(seed):
    return run, next(runs), bytes(2**20)
@app.function()
def frames():
    for number in range(200):
        yield run, number, bytes(2**20)
@app.local_entrypoint()
def mapped():
    for where, number, _ in render.map(range(200)):
        print("value", where, number, flush=True)
        if number == 0:
            os.kill(os.getpid(), signal.SIGSTOP)
@app.local_entrypoint()
def generated():
    for where, number, _ in frames.remote_gen():
        print("value", where, number, flush=True)
        if number == 0:
            sys.stdin.readline()
"""


@pytest.mark.parametrize("entrypoint", ["mapped", "generated"])
def test_a_paused_call_gives_each_value_once(lab, tmp_path, entrypoint):
    """The map's laptop sleeps. The generator's loop is slow, and outlasts its leader."""
    lab.wait_safe()
    leader = lab.leader()
    home = next(each for each in lab.hosts if each is not leader)
    listed = home.client().request("GET", "/api/v1/hosts")["items"]
    [leading] = [each["id"] for each in listed if each["is_leader"]]
    assert home.hostctl("host", "cordon", leading).returncode == 0
    program, said = tmp_path / "sleeping.py", tmp_path / "said"
    program.write_text(PROGRAM)

    def paused():
        calls = home.client().request("GET", "/api/v1/calls")["items"]
        return next((each for each in calls if "is paused" in each["why"]), None)

    command = [sys.executable, "-m", "hostd.cli", "run", f"{program}::{entrypoint}"]
    with (
        said.open("w") as file,
        subprocess.Popen(
            command, env=home.environ, stdin=subprocess.PIPE, stdout=file, stderr=file
        ) as run,
    ):
        try:
            wait_for("the first value", lambda: "value" in said.read_text())
            assert wait_for("the call is paused", paused)["inputs_done"] < 100
            if entrypoint == "generated":
                home.client().request("PUT", "/api/v1/cluster/leader", {"member": ""})
                wait_for("another leader", lambda: lab.leader() is not leader)
                wait_for("the call is paused again", paused)
            else:
                wait_for("it sleeps", lambda: psutil.Process(run.pid).status() == "stopped")
                run.send_signal(signal.SIGCONT)
            run.communicate(b"\n", timeout=300)
        finally:
            run.kill()
            home.hostctl("host", "uncordon", leading)
    assert run.returncode == 0, said.read_text()[-2_000:]
    found = [line.split()[1:] for line in said.read_text().splitlines() if line.startswith("value")]
    assert found == [[found[0][0], str(number)] for number in range(200)]


def test_quick_inputs_run_once_although_their_hosts_daemon_stalls(lab):
    leader = lab.leader()
    followers = [each.process for each in lab.hosts if each is not leader]
    app, runs = hostd.App("stalled"), []

    @app.function(serialized=True, max_containers=1)
    def count(number):
        runs.append(number)
        if number % 500 == 250:
            time.sleep(0.2)  # The inputs behind this one are really withdrawn.
        return len(runs)

    def numbers():
        for number in range(6_000):
            if number % 500 == 499:
                for each in followers:
                    each.send_signal(signal.SIGSTOP)
                time.sleep(0.15)
                for each in followers:
                    each.send_signal(signal.SIGCONT)
            yield number

    leader.hostctl("host", "cordon", host_id_of(leader))
    try:
        with app.run(client=leader.client()):
            counts = list(count.map(numbers()))
    finally:
        leader.hostctl("host", "uncordon", host_id_of(leader))
    assert max(counts) == 6_000
