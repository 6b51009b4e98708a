"""The queue as people meet it: order, places and reasons, in hostctl, a pipe and the browser."""

import os
import subprocess
import sys
import time
from contextlib import ExitStack

import pytest
from playwright.sync_api import expect

from tests.browser import Tab, open_browser
from tests.daemon_process import free_port
from tests.quiet_network import QuietNetwork

SETTINGS = {"api.listen": f"127.0.0.1:{free_port()}"}
CORES = os.cpu_count()
TIMEOUT_S = 90


def until(look):
    deadline = time.monotonic() + TIMEOUT_S
    while not (found := look()):
        assert time.monotonic() < deadline
        time.sleep(0.05)
    return found


class Jobs:
    def __init__(self, daemon):
        self.daemon = daemon
        self.ids = []

    def get(self, path):
        return self.daemon.client().request("GET", f"/api/v1/{path}")

    def submit(self, name, cpu):
        done = self.daemon.hostctl(
            "-q", "submit", "--no-files", "--name", name, "--cpu", str(cpu), "--", "sleep", "600"
        )
        assert done.returncode == 0, done.stderr
        self.ids.append(done.stdout.strip())
        return self.ids[-1]

    def wait_running(self, job):
        until(lambda: self.get(f"calls/{job}")["state"] == "running")

    def why(self, job):
        return until(
            lambda: "next pass" not in (text := self.get(f"explain/{job}")["sentence"]) and text
        )

    def stop(self, job):
        self.ids.remove(job)
        assert self.daemon.hostctl("-y", "-q", "stop", job).returncode == 0


@pytest.fixture
def jobs(daemon):
    made = Jobs(daemon)
    yield made
    for job in made.ids[::-1]:
        made.stop(job)
    until(lambda: not made.get("containers")["items"])


def test_a_large_job_is_not_overtaken_and_everybody_sees_why(daemon, jobs, program):
    first = jobs.submit("first", 0.25)
    jobs.wait_running(first)
    large, small = jobs.submit("large", CORES), jobs.submit("small", 0.25)
    assert f"(1st in the queue): it needs {CORES} core" in jobs.why(large)
    assert 'after root\'s job "first"' in jobs.why(large)
    assert "(2nd in the queue): it needs 0.25 cores" in jobs.why(small)
    assert 'reserved for root\'s job "large"' in jobs.why(small)

    path = program(
        "import hostd\napp = hostd.App('late')\n@app.function(cpu=1, timeout=86_400)\ndef f(): return 7"
    )
    with subprocess.Popen(
        [sys.executable, "-m", "hostd.cli", "run", path],
        env=daemon.environ,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    ) as run:
        try:
            said = next(line for line in run.stderr if "waits" in line)
            assert said.startswith("late.f waits at place 3 of the queue: it needs 1 core;")
            with QuietNetwork() as network, ExitStack() as stack:
                network.reach(int(jobs.get("status")["listen"].rpartition(":")[2]))
                with network.entered():
                    browser = stack.enter_context(open_browser())
                tab = Tab(browser, daemon)
                row = tab.open("/").get_by_role("row").filter(has_text="job small")
                expect(row).to_contain_text('reserved for root\'s job "large"')
                expect(row.get_by_role("cell").first).to_have_text("2")
                assert tab.wrong == []
            jobs.stop(first)
            jobs.wait_running(large)
            assert jobs.get(f"calls/{small}")["state"] == "queued"
            jobs.stop(small)
            jobs.stop(large)
            assert run.communicate(timeout=TIMEOUT_S)[0] == "7\n"
        finally:
            run.kill()


def test_a_cordon_is_named_with_its_reason_and_its_end_starts_the_job(daemon, jobs):
    (host,) = jobs.get("hosts")["items"]
    assert daemon.hostctl("-q", "submit", "--no-files", "--wait", "--", "true").returncode == 0
    assert daemon.hostctl("host", "cordon", host["id"], "--reason", "fan swap").returncode == 0
    try:
        job = jobs.submit("held", 0.25)
        assert jobs.why(job).endswith(f"waiting for a host; {host['name']} is cordoned (fan swap)")
    finally:
        assert daemon.hostctl("host", "uncordon", host["id"]).returncode == 0
    jobs.wait_running(job)
