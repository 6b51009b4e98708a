"""Sandboxes, build steps and functions share the GPUs of a host; the driver is its files only."""

import glob
import os
from concurrent.futures import ThreadPoolExecutor

import pytest

import hostd
from hostd.errors import NoCapacityError
from tests.cluster.lab import wait_for
from tests.daemon_process import ROOT, DaemonProcess, shared_data_dir
from tests.fakes.nvidia_host import add_gpus, with_driver

pytestmark = pytest.mark.takes_turns

LOOK = "import ctypes, glob; ctypes.CDLL('libcuda.so.1'); print(*glob.glob('/dev/nvidia[0-9]'))"
TRACES = "cat /seen; ls /usr/lib/*/libcuda* /etc/nvidia; ldconfig -p | grep libcuda"
BOTH = ["/dev/nvidia0", "/dev/nvidia1"]


def gpus_of(sandbox) -> list[str]:
    return sorted(sandbox.exec("python3", "-c", LOOK).stdout.read().split())


def holders(daemon) -> set[str]:
    return {gpu["container_id"] for gpu in daemon.client().request("GET", "/api/v1/gpus")["items"]}


def test_a_gpu_has_one_holder_and_idle_containers_make_way(tmp_path, monkeypatch):
    daemon = DaemonProcess(shared_data_dir())
    daemon.prefix = with_driver(tmp_path, ["NVIDIA L4"] * 2)
    monkeypatch.setenv("HOSTD_SOCKET", str(daemon.socket))
    app = hostd.App("gpus")

    @app.function(gpu="L4", serialized=True, scaledown_window=1_200)
    def look() -> list[str]:
        return glob.glob("/dev/nvidia[0-9]")

    with daemon, app.run(), ThreadPoolExecutor(1) as pool:
        with pytest.raises(NoCapacityError, match="2 x NVIDIA L4"):
            hostd.Sandbox.create(gpu="H100")
        with hostd.Sandbox.create(gpu="any") as one:
            assert sorted(gpus_of(one) + look.remote()) == BOTH
            waiting = pool.submit(hostd.Sandbox.create, gpu="L4:2")
            wait_for("the sandbox is shown", lambda: one.object_id in holders(daemon))
            assert not waiting.done()
        with waiting.result() as two:
            assert gpus_of(two) == BOTH
            call = pool.submit(look.remote)
            wait_for("it has both", lambda: holders(daemon) == {two.object_id})
            assert not call.done()
        assert len(call.result()) == 1
        step = f'python3 -c "{LOOK}" > /seen'
        image = hostd.Image.debian_slim().run_commands(step, gpu="L4:2", force_build=True)
        after = hostd.Sandbox.create("sh", "-c", TRACES, image=image)
        assert sorted(after.stdout.read().split()) == BOTH, "the driver stays out of the image"


def test_a_sandbox_keeps_its_gpu_when_the_daemon_is_killed(tmp_path, monkeypatch):
    daemon = DaemonProcess(shared_data_dir())
    daemon.prefix = with_driver(tmp_path, ["NVIDIA L4"] * 2)
    monkeypatch.setenv("HOSTD_SOCKET", str(daemon.socket))
    with (
        daemon,
        open(f"/proc/{daemon.process.pid}/ns/mnt") as machine,
        hostd.Sandbox.create(gpu="L4") as old,
    ):
        daemon.kill9()
        daemon.prefix = [
            "nsenter",
            f"--mount=/proc/{os.getpid()}/fd/{machine.fileno()}",
            "env",
            "-C",
            str(ROOT),
        ]
        daemon.start()
        with hostd.Sandbox.create(gpu="L4") as new:
            assert sorted(gpus_of(old) + gpus_of(new)) == BOTH


def test_a_driver_that_is_loaded_after_the_daemon_is_found(tmp_path, monkeypatch):
    daemon = DaemonProcess(shared_data_dir())
    daemon.prefix = with_driver(tmp_path, [])
    monkeypatch.setenv("HOSTD_SOCKET", str(daemon.socket))
    with daemon:
        with pytest.raises(NoCapacityError):
            hostd.Sandbox.create(gpu="L4")
        add_gpus(tmp_path, ["NVIDIA L4"])
        wait_for("the GPU is shown", lambda: holders(daemon))
        with hostd.Sandbox.create(gpu="L4") as sandbox:
            assert gpus_of(sandbox) == BOTH[:1]
            # As Triton finds libcuda and links with it; then as apt renews the cache.
            script = (
                "at=$(/sbin/ldconfig -p | awk '/libcuda.so.1/ {print $NF}');"
                " echo 'int major(); int main() { return major() - 500; }'"
                " | gcc -xc - -L$(dirname $at) -lcuda -o /tmp/a && ldconfig 2>&1 && /tmp/a; echo $?"
            )
            assert sandbox.exec("sh", "-c", script).stdout.read() == "70\n"
