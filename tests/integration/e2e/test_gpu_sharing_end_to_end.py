"""A real daemon and containers on a simulated driver: shared, unused and failed GPUs."""

import json
import os
import signal
import subprocess
import sys
from contextlib import closing

import pytest

import hostd
from hostd.cli.terminal import TEXT
from hostd.errors import OutOfMemoryError
from hostd.sdk.building import build_whole
from tests.cluster.lab import wait_for
from tests.daemon_process import DaemonProcess, shared_data_dir
from tests.fakes.nvidia_host import gpu_uuid
from tests.fakes.simulated_driver import SimulatedDriver, take
from tests.fakes.webhook import webhook
from tests.integration.e2e.test_hostctl_end_to_end import JUPYTER

pytestmark = pytest.mark.long
FIRST, SECOND = gpu_uuid(300), gpu_uuid(301)
SETTINGS = {
    "runtime.gpu_pause_s": "0",
    "limits.gpu_idle_s": "3",
    "limits.gpu_reclaim_s": "4",
    "api.callback_networks": "127.0.0.1",
}


class Lab:
    def __init__(self, daemon, driver):
        self.daemon, self.driver = daemon, driver

    def hostctl(self, *words, status=0):
        done = self.daemon.hostctl(*words, timeout_s=280)
        assert done.returncode == status, done
        return done.stdout + done.stderr

    def submit(self, mib, percent, **options):
        line = f"{take(mib, percent)}; sleep 600 & wait"
        return hostd.Job.submit("sh", "-c", line, cpu=0.1, grace=0, no_files=True, **options)

    def gpus(self):
        return self.daemon.client().request("GET", "/api/v1/gpus")["items"]

    def until(self, what, condition):
        return wait_for(what, condition, deadline_s=120)

    def running(self, job):
        """Its GPUs."""
        self.until("it runs", lambda: job.state() == "running")
        return job.info()["attempts"][-1]["gpus"]


@pytest.fixture(scope="module")
def host(tmp_path_factory):
    daemon = DaemonProcess(shared_data_dir(), **SETTINGS)
    with (
        SimulatedDriver(tmp_path_factory.mktemp("gpus"), 2, first=300) as driver,
        pytest.MonkeyPatch.context() as patch,
    ):
        daemon.prefix = driver.prefix
        patch.setenv("HOSTD_SOCKET", str(daemon.socket))
        try:
            with daemon:
                yield Lab(daemon, driver)
        finally:
            (shared_data_dir() / "gpu-failures.json").unlink(missing_ok=True)


@pytest.fixture
def lab(host):
    yield host
    for job in hostd.Job.list():
        job.cancel()
    host.until("all are free", lambda: not any(e["holders"] or e["outage"] for e in host.gpus()))


def test_warm_jobs_have_their_own_gpus_unless_an_import_begins_cuda(lab, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    seen = "print(glob.glob('/dev/nvidia[0-9]'), os.environ['NVIDIA_VISIBLE_DEVICES'])"
    site = "$(python -c 'import site; print(site.getsitepackages()[0])')"
    step = f"echo \"open('/dev/nvidiactl').close()\" > {site}/eager.py"
    image = build_whole(
        lab.daemon.client(), hostd.Image.debian_slim().run_commands(step), verbose=False
    )

    def run(package):
        options = ("--warm", "--wait", "--gpus", "1", "--cpu", "0.1", "--image", image)
        return lab.hostctl(
            "submit", *options, "python", "-c", f"import glob, os, {package}; {seen}"
        )

    def check(said, start):
        assert start in said
        assert said.startswith((f"['/dev/nvidia0'] {FIRST}", f"['/dev/nvidia1'] {SECOND}"))
        return said.partition("\n")[0]

    first = check(run("pip"), "the job starts with pip imported")
    lab.running(lab.submit(100, 90, gpu=1))
    assert check(run("pip"), "the job starts with pip imported") != first
    check(run("eager"), "the ordinary way: its imports begin to use CUDA")


def test_all_kinds_share_one_gpu_and_what_takes_too_much_is_ended_and_told(lab, tmp_path):
    (tmp_path / "a.sh").write_text(
        f"#HOSTD --gpu-memory 10G --cpu 0.1\n{take(11_000, 9)}; sleep 600"
    )
    modest, app = lab.submit(10_240, 90, gpu_memory="10G"), hostd.App("shared")
    assert lab.running(modest) == [FIRST]

    @app.function(gpu_memory="1G", serialized=True)
    def grow():
        import time

        with open("/proc/self/comm", "w") as file:
            file.write("gpu 2000 5")
        time.sleep(200)

    with hostd.Sandbox.create(gpu="H100", gpu_memory=512) as sandbox, app.run():
        told = sandbox.exec("printenv", "NVIDIA_VISIBLE_DEVICES", "HOSTD_GPU_MEMORY_MIB")
        assert told.stdout.read().split() == [FIRST, "512"]
        assert lab.running(lab.submit(70_000, 90, gpu=1)) == [SECOND]
        greedy = hostd.Job(lab.daemon.hostctl("submit", "a.sh", cwd=tmp_path).stdout.strip())
        with pytest.raises(OutOfMemoryError, match="took 2000 MiB of a shared GPU"):
            grow.remote()
        end = greedy.wait(120)
    assert end["outcome"] == "out_of_memory"
    assert "took 11000 MiB of a shared GPU's memory, and had asked for 10240" in end["reason"]
    said = lab.hostctl(
        "shell", "--gpu-memory", "1G", "-c", f"{take(1025, 0)}; sleep 200; :", status=125
    )
    assert "raise --gpu-memory" in said
    assert modest.state() == "running"
    assert "10.0 of 10 GiB, shared" in lab.hostctl("gpu")
    assert "1gpu@10G" in lab.hostctl("job", "list")
    assert "79 GiB of NVIDIA H100" in lab.hostctl(
        "submit", "--no-files", "--gpu-memory", "80G", "true", status=8
    )


def test_unused_gpus_are_shown_and_told_of_and_go_to_who_waits(lab):
    sleeper = lab.submit(500, 0, gpu=1)
    with hostd.Sandbox.create(gpu="any", timeout=600) as notebook:
        told = "it has not used its GPU for"
        lab.until("its owner is told", lambda: any(told in e.message for e in sleeper.logs.tail()))
        lab.until("both are shown", lambda: lab.hostctl("gpu").count("unused for") == 2)
        assert "has left a GPU unused for" in sleeper.info()["reason"]
        assert (sleeper.state(), notebook.poll()) == ("running", None), "nobody waits"
        assert lab.running(lab.submit(500, 90, gpu=2, name="taker")) == [FIRST, SECOND]
        assert notebook.poll() is not None
    (attempt,) = sleeper.info()["attempts"]
    assert (attempt["outcome"], sleeper.state()) == ("preempted", "queued")
    assert '"taker": it had not used its GPU for 4s' in attempt["reason"]
    assert '"taker" waited' in lab.hostctl("events")


def test_a_gang_is_reclaimed_whole_and_only_when_no_rank_computes(lab):
    line = f"if [ $NODE_RANK = 0 ]; then {take(500, 90)}; else {take(500, 0)}; fi; sleep 600 & wait"
    options = {"nodes": 2, "gpu": 1, "cpu": 0.1, "grace": 0, "no_files": True}
    working = hostd.Job.submit("sh", "-c", line, **options)
    lab.running(working)
    taker = lab.submit(500, 90, gpu=1, name="taker")

    def unused_s():
        holders = [hold for gpu in lab.gpus() for hold in gpu["holders"]]
        return max((hold["idle_s"] or 0 for hold in holders), default=0)

    lab.until("rank 1 is unused for long", lambda: unused_s() > 12)
    assert (working.state(), taker.state()) == ("running", "queued")
    for each in (taker, working):
        each.cancel()
    sleeping = lab.submit(500, 0, gpu=1, nodes=2)
    lab.running(sleeping)
    lab.running(lab.submit(500, 90, gpu=1, name="taker"))
    lab.until("it waits again", lambda: sleeping.state() == "queued")
    assert [each["outcome"] for each in sleeping.info()["attempts"]] == ["preempted"] * 2


def test_all_ranks_count_for_a_cap_and_in_the_usage(lab):
    def held_s():
        rows = json.loads(lab.hostctl("usage", "--by", "kind", "--json"))["items"]
        return 3600 * sum(each["gpu_hours_held"] for each in rows)

    lab.hostctl("share", "set", "root", "--max-gpus", "1")
    try:
        with pytest.raises(hostd.errors.Error, match="2 GPUs"):
            lab.submit(500, 90, gpu=1, nodes=2)
    finally:
        lab.hostctl("share", "unset", "root", "max-gpus")
    before = held_s()
    gang = hostd.Job.submit("sleep", "5", nodes=2, gpu=1, cpu=0.1, no_files=True)
    assert gang.wait(120)["state"] == "succeeded"
    lab.until("both ranks are counted", lambda: held_s() - before >= 2 * 5)


def test_a_notebook_gets_its_gpu_or_a_part_of_one(lab, tmp_path, forwards):
    (tmp_path / "lab.py").write_text(JUPYTER)
    lab.hostctl("build", f"{tmp_path / 'lab.py'}::lab", "--name", "lab")
    for name, wish in (("whole", "--gpu=any"), ("part", "--gpu-memory=1G")):
        box = json.loads(lab.daemon.hostctl("jupyter", name, "--image=lab", wish, "--json").stdout)
        [hold] = [hold for gpu in lab.gpus() for hold in gpu["holders"]]
        assert hold["memory_mib"] == (1024 if name == "part" else 0)
        lab.hostctl("sandbox", "stop", box["id"])
        lab.until("it is free", lambda: not any(gpu["holders"] for gpu in lab.gpus()))
        lab.until("its port is closed", lambda: not list(forwards.iterdir()))


def test_the_owner_of_an_unused_shell_reads_it_there_and_is_notified(lab):
    image = lab.submit(0, 0, hold=True).info()["image_id"]
    request = {"image_id": image, "args": ["sleep", "100"], "gpu": ["ANY:1"], "tty": True}
    with webhook() as (url, posts):
        lab.hostctl("notify", "set", url)
        job = lab.submit(500, 0, gpu_memory="1G", name="forgotten")
        with closing(lab.daemon.client().websocket("/api/v1/shell")) as socket:
            socket.send([json.dumps(request).encode()], kind=TEXT)
            seen = b""
            while b"after 4s it is ended when somebody waits" not in seen:
                seen += bytes(socket.receive()[1])
        told = f"({job.object_id}) leaves a GPU unused: it has not used its GPU"
        lab.until("the notification", lambda: any(told in each["text"] for each in posts))


def test_a_failed_gpu_and_one_that_a_stranger_uses_are_given_to_nobody(lab):
    job = lab.submit(500, 90, gpu=1)
    assert lab.running(job) == [FIRST]
    env = {**os.environ, "CUDA_VISIBLE_DEVICES": SECOND}
    line = f"{take(100, 10)}; read line"
    with subprocess.Popen(["sh", "-c", line], env=env, stdin=subprocess.PIPE) as stranger:
        (lab.driver.directory / "xids").write_text(f"{SECOND} 31\n")
        lab.until("it is seen", lambda: f"pid {stranger.pid}" in lab.hostctl("gpu"))
        (lab.driver.directory / "xids").write_text(f"{SECOND} 31\n{FIRST} 79\n")
        lab.until("it waits", lambda: "by hand by root, and 1 out" in job.info()["reason"])
        assert "out of use: Xid 79: it has fallen off the bus" in lab.hostctl("gpu")
    assert lab.running(job) == [SECOND]
    assert job.info()["attempts"][0]["outcome"] == "interrupted"
    assert "hostctl gpu resume" in lab.hostctl("doctor", "--gpu", status=1)
    lab.hostctl("gpu", "resume", FIRST)
    assert lab.gpus()[0]["outage"] is None


def test_doctor_proves_the_gpus(lab):
    found = json.loads(lab.daemon.hostctl("doctor", "--gpu", "--json", timeout_s=280).stdout)
    assert [each["status"] for each in found["items"]] == ["ok"] * 5, found
    lab.until("its jobs end", lambda: not hostd.Job.list())


def test_ctrl_c_of_doctor_leaves_no_job(lab):
    command = [sys.executable, "-m", "hostd.cli", "doctor", "--gpu"]
    with subprocess.Popen(command, env=lab.daemon.environ, stdout=subprocess.DEVNULL) as doctor:
        lab.until("its job holds a GPU", lambda: any(gpu["holders"] for gpu in lab.gpus()))
        doctor.send_signal(signal.SIGINT)
        assert doctor.wait(120) == 130
    lab.until("its jobs end", lambda: not hostd.Job.list())
