"""A real daemon on a workstation with a simulated driver, where somebody also works by hand."""

import os
import re
import signal
import subprocess
import time
from contextlib import ExitStack, contextmanager
from pathlib import Path

import psutil
import pytest

import hostd
from hostd.errors import NoCapacityError
from hostd.runtime.cgroup import CgroupTree
from hostd.sdk.api import API, routes
from tests.cluster.lab import wait_for
from tests.daemon_process import DaemonProcess, free_port, shared_data_dir
from tests.fakes.nvidia_host import gpu_uuid
from tests.fakes.simulated_driver import SimulatedDriver, take
from tests.support.job_users import User
from tests.unix_accounts import LOVELACE, with_accounts

FIRST = 940
"""The simulated drivers of other tests see the same processes, so this GPU has its own UUID."""
DESKTOP_MIB = 1_024
SETTINGS = {
    "runtime.gpu_pause_s": "2",
    "runtime.desktop_cpu": "1",
    "runtime.desktop_memory_mib": str(DESKTOP_MIB),
}


class Workstation:
    def __init__(self, daemon, directory):
        self.daemon = daemon
        self.api = API(daemon.client())
        self.users = {}
        for name in ("ada", "bob"):
            self.api.call(routes.add_user(body={"name": name, "role": "user"}))
            self.users[name] = User(daemon, name, directory / name)
        self.api.call(routes.add_user(body={"name": "cleo", "role": "user"}))
        self.api.call(routes.change_user("cleo", body={"unix": "alovelace"}))

    def submit(self, owner, script, **options):
        options = {"cpu": 0.1, "grace": 0, "no_files": True, **options}
        return hostd.Job.submit("sh", "-c", script, client=self.users[owner].client, **options)

    def gpu(self):
        return self.api.call(routes.list_gpus())["items"][0]

    def held_s(self):
        rows = self.daemon.client().request("GET", "/api/v1/usage")["items"]
        return {row["user"]: row["gpu_hours_held"] * 3_600 for row in rows}


@pytest.fixture(scope="module")
def host(tmp_path_factory):
    listen = {"api.listen": f"127.0.0.1:{free_port()}"}
    daemon = DaemonProcess(shared_data_dir(), **SETTINGS, **listen)
    with SimulatedDriver(tmp_path_factory.mktemp("gpus"), 1, first=FIRST) as driver:
        daemon.prefix = [*with_accounts(tmp_path_factory.mktemp("etc")), *driver.prefix]
        with daemon:
            made = Workstation(daemon, tmp_path_factory.mktemp("users"))
            yield made
            for each in made.users.values():
                each.client.close()


@pytest.fixture
def lab(host):
    yield host
    for name in host.users:
        host.api.call(routes.cancel_jobs(body={"owner": name}))


@contextmanager
def by_hand(mib):
    """Run a program on the GPU under Cleo's Unix account. It must live to the end of the block."""
    command = ["/bin/sh", "-c", f"{take(mib, 99)}; read line"]
    env = {"GPU": gpu_uuid(FIRST)}
    with subprocess.Popen(command, user=LOVELACE, env=env, stdin=subprocess.PIPE) as process:
        yield
        assert process.poll() is None


def log_of(job):
    return "\n".join(each.text for each in job.logs.fetch())


def test_a_scavenger_makes_way_and_a_job_is_told_who_has_crowded_it_out(lab):
    script = f"trap 'echo RuntimeError: CUDA out of memory >&2; exit 1' USR1; {take(501, 0)}"
    job = lab.submit("ada", f"{script}; sleep 600 & wait", gpu_memory="1G")
    scavenger = lab.submit("bob", "sleep 600", gpu_memory="1G", work_class="scavenger")
    program = wait_for("the job's program", lambda: process_named("gpu 501 0"))
    wait_for("the scavenger runs", lambda: scavenger.state() == "running")
    with by_hand(79_000):
        wait_for("the scavenger waits", lambda: "by hand by cleo" in scavenger.info()["reason"])
        wait_for("the job is told", lambda: "runs on its GPU outside hostd" in log_of(job))
        assert re.search(r"cleo +by hand: gpu 79000", lab.daemon.hostctl("gpu").stdout)
        program.send_signal(signal.SIGUSR1)
        (cause,) = job.wait(120)["causes"]
        assert cause["code"] == "gpu_taken"
        assert "cleo's 'gpu 79000 99'" in cause["reason"]
        wait_for("her usage", lambda: lab.held_s().get("cleo"))
    wait_for("the scavenger runs again", lambda: scavenger.state() == "running")


def process_named(name):
    return next((e for e in psutil.process_iter(["name"]) if e.info["name"] == name), None)


def test_no_work_gets_the_cores_and_the_memory_of_the_desktop(lab):
    most_mib = int(psutil.virtual_memory().total * 0.9) // 2**20 - DESKTOP_MIB
    for too_much in ({"cpu": os.cpu_count()}, {"memory": most_mib + 1}):
        with pytest.raises(NoCapacityError):
            lab.submit("ada", "true", **too_much)
    lab.submit("ada", f"{take(502, 0)}; sleep 600 & wait")
    pid = wait_for("the job's program", lambda: process_named("gpu 502 0")).pid
    parent = re.search(r"/([^/\n]+)/ct-", Path(f"/proc/{pid}/cgroup").read_text())[1]
    limits = CgroupTree.read().of_process(pid, parent).limits_above()
    assert most_mib in [each // 2**20 for each in limits]


@pytest.mark.long
def test_the_usage_of_a_day_of_short_hours_adds_up_to_the_held_time(lab):
    """Cleo comes while Ada's job runs. Bob's job waits for her, and the evening is idle."""
    hour_s = 5
    wait_for("a free GPU", lambda: not (lab.gpu()["holders"] or lab.gpu()["by_hand"]))
    before = lab.held_s()
    held_s = 0
    was_held = False
    sampled_s = time.monotonic()
    with ExitStack() as cleo:
        plan = {
            0: lambda: lab.submit("ada", f"{take(9_000, 80)}; sleep {8 * hour_s}; :", gpu=1),
            4: lambda: cleo.enter_context(by_hand(60_000)),
            6: lambda: lab.submit("bob", f"{take(9_000, 80)}; sleep {6 * hour_s}; :", gpu=1),
            14: cleo.close,
        }
        for tenth in range(240):
            plan.get(tenth / 10, lambda: None)()
            gpu = lab.gpu()
            now_s = time.monotonic()
            # An interval counts as it began, because the GPU is free during the first submission.
            held_s += now_s - sampled_s if was_held else 0
            was_held = bool(gpu["holders"] or gpu["by_hand"])
            sampled_s = now_s
            time.sleep(hour_s / 10)
    counted = {name: seconds - before.get(name, 0) for name, seconds in lab.held_s().items()}
    assert min(counted[name] for name in ("ada", "bob", "cleo")) > 4 * hour_s
    assert sum(counted.values()) == pytest.approx(held_s, rel=0.05)
