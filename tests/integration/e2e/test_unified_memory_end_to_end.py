"""A real daemon and containers on a simulated DGX Spark, whose GPU uses the host's memory."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

import hostd
from hostd.errors import OutOfMemoryError
from tests.cluster.lab import wait_for
from tests.daemon_process import ROOT, DaemonProcess, shared_data_dir
from tests.fakes.simulated_driver import SimulatedSpark, take

MIB = 2**20


@pytest.fixture(scope="module")
def daemon(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DaemonProcess]:
    made = DaemonProcess(shared_data_dir(), **{"runtime.gpu_pause_s": "0"})
    with (
        SimulatedSpark(tmp_path_factory.mktemp("spark"), first=900) as driver,
        pytest.MonkeyPatch.context() as patch,
    ):
        made.prefix = driver.prefix
        patch.setenv("HOSTD_SOCKET", str(made.socket))
        with ExitStack() as mounts, made:
            # The next daemon runs in the same mount namespace, as on a real machine.
            machine = mounts.enter_context(Path(f"/proc/{made.process.pid}/ns/mnt").open())
            same = f"--mount=/proc/{os.getpid()}/fd/{machine.fileno()}"
            made.prefix = ["nsenter", same, f"--wdns={ROOT}", *driver.prefix[-2:]]
            yield made


@pytest.fixture(autouse=True)
def free_gpu(daemon: DaemonProcess) -> Iterator[None]:
    def is_free() -> bool:
        return any(e["use"] and not (e["holders"] or e["outage"]) for e in gpus(daemon))

    wait_for("the GPU is free", is_free, deadline_s=120)
    yield
    for job in hostd.Job.list():
        job.cancel()


def gpus(daemon: DaemonProcess) -> Any:
    return daemon.client().request("GET", "/api/v1/gpus")["items"]


def submit(taken_mib: int, **options: Any) -> hostd.Job:
    line = f"{take(taken_mib, 9)}; sleep 600 & wait"
    return hostd.Job.submit("sh", "-c", line, cpu=0.1, grace=0, no_files=True, **options)


def wait_seen(daemon: DaemonProcess, *taken_mib: int) -> None:
    def is_seen() -> bool:
        used = [each["memory_used_bytes"] for each in gpus(daemon)[0]["holders"]]
        return used == [mib * MIB for mib in taken_mib]

    wait_for("the memory on the GPU is seen", is_seen, deadline_s=120)


def test_jobs_share_it_by_memory_and_the_one_that_takes_more_is_ended(
    daemon: DaemonProcess,
) -> None:
    modest = submit(400, gpu="GB10", memory="512M")
    wait_seen(daemon, 400)
    end = submit(513, gpu=1, memory="512M").wait(120)
    assert end["outcome"] == "out_of_memory"
    assert "513 MiB of them through a GPU that uses the host's memory" in end["reason"]
    assert end["attempts"][-1]["peak_bytes"] >= 513 * MIB
    assert modest.state() == "running"
    assert "0.4 of 0.5 GiB, shared" in daemon.hostctl("gpu").stdout


def test_it_offers_the_memory_that_containers_may_have(daemon: DaemonProcess) -> None:
    total = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")
    (gpu,) = gpus(daemon)
    assert (gpu["is_unified"], gpu["memory_mib"]) == (True, int(total * 0.9) // MIB)
    assert f" of {total / 2**30:.0f} GiB of the host" in daemon.hostctl("gpu").stdout


def test_a_function_and_a_sandbox_share_it_with_a_job(daemon: DaemonProcess) -> None:
    job, app = submit(300, gpu_memory="512M", memory="64M"), hostd.App("unified")
    wait_seen(daemon, 300)

    @app.function(gpu="any", memory=(256, 512), serialized=True)
    def grow() -> None:
        import pathlib
        import time

        pathlib.Path("/proc/self/comm").write_text("gpu 600 5")
        time.sleep(200)

    with hostd.Sandbox.create(gpu="any", memory=256) as sandbox, app.run():
        assert sandbox.exec("printenv", "HOSTD_GPU_MEMORY_MIB").stdout.read() == "256\n"
        with pytest.raises(OutOfMemoryError, match="its limit is 512 MiB"):
            grow.remote()
    assert job.state() == "running"


def test_doctor_proves_that_it_is_shared(daemon: DaemonProcess) -> None:
    done = daemon.hostctl("doctor", "--gpu", timeout_s=280)
    assert done.returncode == 0, done
    assert "of its host's memory can be shared by --memory" in done.stdout
    assert "two jobs share a GPU; the one that took too much was ended" in done.stdout


def test_a_jobs_limit_holds_after_the_daemon_was_killed(daemon: DaemonProcess) -> None:
    line = f"echo ready; until [ -e /tmp/go ]; do sleep 0.1; done; {take(513, 9)}; sleep 600 & wait"
    job = hostd.Job.submit("sh", "-c", line, cpu=0.1, grace=0, no_files=True, gpu=1, memory="512M")
    wait_for("it runs", lambda: "ready" in daemon.hostctl("logs", job.object_id).stdout)
    daemon.kill9()
    daemon.start()
    daemon.hostctl("exec", job.object_id, "--", "touch", "/tmp/go", check=True)
    end = job.wait(120)
    assert (end["outcome"], len(end["attempts"])) == ("out_of_memory", 1)
    assert "its limit is 512 MiB" in end["reason"]
