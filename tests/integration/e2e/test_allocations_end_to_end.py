"""What sandboxes, build steps and shells hold of a host, and how they wait for it."""

import os
import pwd
from concurrent.futures import ThreadPoolExecutor

import psutil

import hostd
from tests.cluster.lab import wait_for

SETTINGS = {"limits.sandboxes_max": 3}
CORES = os.cpu_count()


def waiting(daemon):
    return daemon.client().request("GET", "/api/v1/waiting")["items"]


def test_cpu_of_a_sandbox_is_counted_and_builds_and_shells_start_all_the_same(daemon, tmp_path):
    me = pwd.getpwuid(os.getuid()).pw_name
    with ThreadPoolExecutor(1) as pool:
        with hostd.Sandbox.create(cpu=CORES, isolation="runc") as first:
            second = pool.submit(hostd.Sandbox.create, "true", cpu=1, name="next", isolation="runc")
            (entry,) = wait_for("it waits", lambda: waiting(daemon))
            assert (entry["kind"], entry["name"], entry["owner"]) == ("sandbox", "next", me)
            (tmp_path / "Dockerfile").write_text(f"FROM debian_slim\nRUN echo {first.object_id}\n")
            assert daemon.hostctl("build", str(tmp_path)).returncode == 0
            assert daemon.hostctl("shell", "-c", "echo in").stdout == "in\n"
            assert not second.done()
        assert second.result().wait() == 0
    assert second.result().object_id == entry["id"]
    assert daemon.client().request("GET", f"/api/v1/sandboxes/{entry['id']}")["owner"] == me


def test_a_sandbox_holds_what_it_asks_for_up_to_a_whole_host_and_not_its_limit(daemon):
    with hostd.Sandbox.create(memory=(64, 8_000_000), isolation="runc"):
        assert hostd.Sandbox.create("true", memory=64, isolation="runc").wait() == 0
    with ThreadPoolExecutor(1) as pool:
        with hostd.Sandbox.create(cpu=CORES + 1, memory=8_000_000, isolation="runc"):
            # It must not fit into what other programs happen to free meanwhile.
            quarter_mib = psutil.virtual_memory().total // 4 >> 20
            small = pool.submit(hostd.Sandbox.create, "true", memory=quarter_mib, isolation="runc")
            (entry,) = wait_for("it waits", lambda: waiting(daemon))
            assert "of memory" in entry["reason"]
        assert small.result().wait() == 0
