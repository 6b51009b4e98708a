"""The leader learns what a container on another host uses, and where its input hangs."""

import os
import subprocess
import sys

import pytest

from tests.cluster.lab import DEADLINE_S, Lab

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.long]

PROGRAM = """
import os, sys, time, hostd
app = hostd.App("elsewhere")
THERE = {"hosts": [os.environ.get("OTHER_HOST", "any")], "startup_timeout": 170}
INPUTS = 4 * os.cpu_count() + 4

@app.function(**THERE)
def compute(number):
    while True:
        pass

@app.function(**THERE)
def wait(number):
    time.sleep(3600)

@app.function(timeout=12, **THERE)
def hang():
    time.sleep(3600)

def until(is_true):
    while not is_true():
        time.sleep(0.2)

if __name__ == "__main__":
    with app.run():
        if sys.argv[1] == "hang":
            hang.remote()
        elif sys.argv[1] == "wait":
            call = wait.spawn_map(range(INPUTS))
            until(lambda: wait.get_current_stats().num_running_inputs == INPUTS)
        else:
            call = compute.spawn_map(range(INPUTS))
            explain = f"{sys.executable} -m hostd.cli explain {call.object_id}"
            until(lambda: "no host has free cores" in os.popen(explain).read())
            print(INPUTS - compute.get_current_stats().num_total_runners)
        call.cancel()
"""


@pytest.fixture(scope="module")
def run(tmp_path_factory):
    program = tmp_path_factory.mktemp("elsewhere") / "elsewhere.py"
    program.write_text(PROGRAM)
    with Lab(2) as lab:
        lab.join_all()
        leader = lab.leader()
        other = next(each for each in lab.hosts if each is not leader)
        env = {**leader.environ, "OTHER_HOST": (other.data_dir / "host-id").read_text().strip()}
        yield lambda word: subprocess.run(
            [sys.executable, os.fspath(program), word], env=env, capture_output=True, text=True,
            timeout=2 * DEADLINE_S, check=False,
        )  # fmt: skip


def test_a_map_that_waits_gets_a_container_for_each_input(run):
    done = run("wait")
    assert done.returncode == 0, done.stderr


def test_a_map_that_computes_is_held_back(run):
    done = run("compute")
    assert done.returncode == 0, done.stderr
    assert int(done.stdout) > 0


def test_a_timeout_shows_the_stack(run):
    assert ", in hang\n" in run("hang").stderr
