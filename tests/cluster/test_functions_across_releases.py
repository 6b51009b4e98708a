"""Functions work while hosts and clients have different releases."""

import subprocess
import sys
from functools import partial

import pytest

from tests.cluster.jobs import host_id_of
from tests.cluster.lab import Lab, installed, wait_for
from tests.daemon_process import ROOT
from tests.releases import COMMITS, unpack_release

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.long]

PROGRAM = """
import sys, hostd
app = hostd.App("mixed")
@app.function(max_containers=1)
def echo(value): return value
@app.function()
def frames(): yield from (bytes(2**20) for _ in range(80))
@app.function(max_containers=1)
def tired(number):
    if number % 20 == 19:
        hostd.stop_fetching_inputs()
    return number
if __name__ == "__main__":
    with app.run():
        assert list(echo.map(range(3000))) == list(range(3000))
        assert sum(map(len, echo.map(bytes(3_000_000) for _ in range(30)))) == 90_000_000
        assert sum(map(len, frames.remote_gen())) == 80 * 2**20
        assert echo.spawn(7).get(timeout=120) == 7
        if "retire" in sys.argv:
            assert list(tired.map(range(60))) == list(range(60))
"""


def run_program(host, directory, *words, source=ROOT):
    (directory / "mixed.py").write_text(PROGRAM)
    env = {**host.environ, "PYTHONPATH": str(source)}
    command = [sys.executable, "mixed.py", *words]
    done = subprocess.run(
        command, cwd=directory, env=env, capture_output=True, text=True, timeout=600, check=False
    )
    assert done.returncode == 0, done.stderr[-3_000:]


@pytest.mark.parametrize("upgraded", [0, 1], ids=["a new leader", "an old leader"])
def test_a_leader_runs_functions_on_a_host_of_another_release(tmp_path, monkeypatch, upgraded):
    monkeypatch.delenv("PYTHONPATH", raising=False)
    source = unpack_release("0.5.0", tmp_path / "release")
    with Lab(2, install=partial(installed, version="0.5.0", source=source)) as lab:
        lab.join_all()
        leader, new = lab.hosts[0], lab.hosts[upgraded]
        new.kill9()  # An orderly stop would hand the lead over.
        new.program = [sys.executable, "-m", "hostd.daemon"]
        new.start()
        wait_for("all hosts are back", lambda: all(map(lab.is_whole, lab.hosts)))
        assert lab.leader() is leader
        assert leader.hostctl("host", "cordon", host_id_of(leader)).returncode == 0
        run_program(leader, tmp_path, "plain" if new is leader else "retire")


def test_the_clients_of_all_releases_move_large_values(tmp_path):
    with Lab(1) as lab:
        for version in COMMITS:
            source = unpack_release(version, tmp_path / version, "hostd")
            run_program(lab.hosts[0], tmp_path, source=source)
