"""Shared, unused and failed GPUs on a host that does not lead; both daemons are killed."""

from __future__ import annotations

import os
import re

import pytest

import hostd
from tests.base_image import copy_base_image
from tests.cluster.lab import Lab, wait_for
from tests.daemon_process import ROOT
from tests.fakes.nvidia_host import gpu_uuid
from tests.fakes.simulated_driver import SimulatedDriver, take

pytestmark = [pytest.mark.own_python, pytest.mark.cluster, pytest.mark.root, pytest.mark.long]

GPU = gpu_uuid(400)


def submit(line, size):
    return hostd.Job.submit("sh", "-c", line, gpu_memory=size, cpu=0.1, grace=0, no_files=True)


def test_parts_limits_and_failures_outlast_the_daemons(tmp_path, monkeypatch):
    lab = Lab(2)
    leader, second = lab.hosts
    copy_base_image(second.data_dir)
    monkeypatch.setenv("HOSTD_SOCKET", str(leader.socket))
    leader.prefix = [*leader.prefix, "env", "HOSTD_LIMITS_GPU_IDLE_S=1"]

    def gpu():
        client = leader.client()
        return wait_for("the GPU", lambda: client.request("GET", "/api/v1/gpus")["items"])[0]

    with SimulatedDriver(tmp_path, 1, first=400) as driver:
        plain, second.prefix = second.prefix, [*second.prefix, *driver.prefix]
        with lab, open(f"/proc/{second.process.pid}/ns/mnt") as machine:
            enter = "nsenter", f"--mount=/proc/{os.getpid()}/fd/{machine.fileno()}"
            second.prefix = [*plain, *enter, "env", "-C", str(ROOT), driver.prefix[-1]]
            lab.join_all()
            wait_for("its memory", lambda: gpu()["memory_mib"])
            job = submit(f"{take(500, 0)}; sleep 600; :", "40G")
            wait_for(
                "it is told", lambda: any("has not used" in e.message for e in job.logs.tail())
            )
            sandbox = hostd.Sandbox.create(gpu_memory="30G", timeout=600)
            for each in (second, leader):
                each.kill9()
                each.start()
            wait_for(
                "both", lambda: [e["memory_mib"] for e in gpu()["holders"]] == [40_960, 30_720]
            )
            third = submit("true", "10G")
            wait_for("it waits", lambda: "at most 9 GiB" in third.info()["reason"])
            sandbox.exec("sh", "-c", f"{take(31_000, 5)}; sleep 600; :")
            assert third.wait(120)["state"] == "succeeded"
            assert not re.search("outside hostd|by hand", leader.hostctl("events").stdout)

            driver.facts[GPU]["ecc"] = 2
            wait_for("it has left the GPU", lambda: "1 out of use" in job.info()["reason"])
            assert gpu()["outage"]["reason"] == "ECC: 2 uncorrectable errors of its memory"
            assert leader.hostctl("gpu", "resume", "0", "--host", gpu()["host"]).returncode == 0
            wait_for("it runs again", lambda: job.state() == "running")
            job.cancel()


def test_a_call_waits_for_a_host_whose_driver_was_upgraded_a_moment_ago(tmp_path, monkeypatch):
    lab, app = Lab(2), hostd.App("upgrade")
    leader, second = lab.hosts
    copy_base_image(second.data_dir)
    monkeypatch.setenv("HOSTD_SOCKET", str(leader.socket))

    @app.function(gpu="any", serialized=True)
    def double(number):
        return 2 * number

    def gpus():
        return leader.client().request("GET", "/api/v1/gpus")["items"]

    with SimulatedDriver(tmp_path, 1, first=400) as driver:
        plain, second.prefix = second.prefix, [*second.prefix, *driver.prefix]
        with lab, open(f"/proc/{second.process.pid}/ns/mnt") as machine:
            enter = "nsenter", f"--mount=/proc/{os.getpid()}/fd/{machine.fileno()}"
            second.prefix = [*plain, *enter, "env", "-C", str(ROOT), driver.prefix[-1]]
            lab.join_all()
            wait_for("its memory", lambda: any(each["memory_mib"] for each in gpus()))
            with app.run():
                driver.load_module("570.09")
                call = double.spawn(21)
                assert "reboot" in wait_for("the outage", lambda: gpus()[0]["outage"])["fix"]
                assert "GPU 0 of" in leader.hostctl("doctor", timeout_s=280).stdout
                driver.load_module()
                assert call.get(120) == 42
