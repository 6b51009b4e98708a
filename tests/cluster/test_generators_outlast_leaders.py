"""A generator's client gets every value once, whatever becomes of the leader."""

import subprocess
import sys

import pytest

from tests.cluster.lab import wait_for

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.long]

PROGRAM = """
import itertools, os, time, uuid, hostd
app = hostd.App("counting")
@app.function(timeout=900)
def count():
    run = uuid.uuid4().hex
    for number in itertools.count():
        yield run, number
        time.sleep(0.02)
@app.local_entrypoint()
def main():
    for run, number in count.remote_gen():
        print("value", run, number, flush=True)
"""


def test_a_generator_goes_on_after_a_handover_and_after_a_crash(lab, tmp_path):
    lab.wait_safe()
    home = lab.leader()
    for each in home.client().request("GET", "/api/v1/hosts")["items"]:
        if not each["is_leader"]:
            assert home.hostctl("host", "cordon", each["id"]).returncode == 0
    program, said = tmp_path / "counting.py", tmp_path / "said"
    program.write_text(PROGRAM)

    def values():
        lines = said.read_text().split("\n")[:-1]
        return [line.split()[1:] for line in lines if line.startswith("value")]

    def wait_for_more():
        count = len(values())
        wait_for("values", lambda: len(values()) > count + 100 or run.poll() is not None)
        assert run.poll() is None, said.read_text()[-2_000:]

    command = [sys.executable, "-m", "hostd.cli", "run", program]
    with (
        said.open("w") as file,
        subprocess.Popen(command, env=home.environ, stdout=file, stderr=file) as run,
    ):
        try:
            wait_for_more()
            home.client().request("PUT", "/api/v1/cluster/leader", {"member": ""})
            wait_for_more()
            (second := lab.leader()).kill9()
            wait_for_more()
            second.start()
        finally:
            run.kill()
    found = values()
    assert found == [[found[0][0], str(number)] for number in range(len(found))]
