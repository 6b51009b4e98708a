"""A host that runs short: of disk, on a small file system of its own; of memory, below a limit on
the control group that holds this daemon's containers and nothing else."""

import json
import os
import signal
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import pytest

import hostd
from hostd.errors import OutOfMemoryError, StorageFullError
from hostd.runtime.cgroup import CgroupTree
from hostd.runtime.naming import Names
from hostd.sdk.pythons.image_choice import OWN_PYTHON
from tests.cluster.jobs import WAITS, pids_of
from tests.daemon_process import DaemonProcess, shared_data_dir
from tests.fakes.webhook import webhook
from tests.integration.e2e.test_submit_end_to_end import until
from tests.small_rootfs import put_program

pytestmark = pytest.mark.long

DISK_MIB, RESERVE_MIB = 200, 20
FILL = "cat /dev/zero > {}; sleep 600"
SAID = "its host ran out of disk space"


@contextmanager
def small_daemon(folder: Path, *, shares_images: bool = False):
    image, point = folder / "ext4", folder / "point"
    point.mkdir()
    with image.open("wb") as file:
        file.truncate(DISK_MIB << 20)
    subprocess.run(["mkfs.ext4", "-q", "-m0", "-b4096", "-N8000", image], check=True)
    subprocess.run(["mount", "-o", "loop", image, point], check=True)
    try:
        (data := point / "data").mkdir()
        if shares_images:
            subprocess.run(["cp", shared_data_dir() / "state.db", data], check=True)
            for name in ("cas", "images"):
                (data / name).symlink_to(shared_data_dir() / name)
        settings = {"runtime.disk_reserve_mib": RESERVE_MIB, "api.callback_networks": "127.0.0.1"}
        with DaemonProcess(data, **settings) as daemon:
            yield daemon
    finally:
        subprocess.run(["umount", point], check=True)
        image.unlink()


@pytest.fixture(scope="module")
def small(tmp_path_factory):
    root = tmp_path_factory.mktemp("tools")
    for name in ("sh", "cat", "head", "sleep", "rm", "fallocate"):
        put_program(name, root)
    (root / "tmp").mkdir()
    with small_daemon(tmp_path_factory.mktemp("disk")) as daemon:
        assert daemon.hostctl("image", "import", str(root), "--name", "tools").returncode == 0
        daemon.image = daemon.client().request("GET", "/api/v1/images/tools")["id"]
        yield daemon


def ask(daemon, method, path, body=None):
    return daemon.client().request(method, f"/api/v1{path}", body)


def submit(daemon, script, **more):
    wanted = {"name": "j", "image_id": daemon.image, "cpu": 0.1, "command": ["sh", "-c", script]}
    return ask(daemon, "POST", "/jobs", wanted | more)["id"]


def ended(daemon, job):
    until(lambda: ask(daemon, "GET", f"/jobs/{job}")["state"] not in ("queued", "running"))
    return ask(daemon, "GET", f"/jobs/{job}")


def has_room(daemon):
    disk = os.statvfs(daemon.data_dir)
    return disk.f_bavail * disk.f_frsize > 4 * RESERVE_MIB << 20 and disk.f_favail > 4000


def events_of(daemon):
    return [each.get("text", "") for each in ask(daemon, "GET", "/events")["items"]]


@contextmanager
def state_is_written(daemon):
    """All the time, and no write may fail."""
    errors, is_over = [], threading.Event()
    entries = hostd.Dict.from_name("d", create_if_missing=True, client=daemon.client())

    def write():
        while not is_over.wait(0.02):
            try:
                entries["k"] = os.urandom(2000)
            except hostd.errors.Error as error:
                errors.append(error)

    (writer := threading.Thread(target=write)).start()
    try:
        yield
    finally:
        is_over.set()
        writer.join()
    assert errors == []


@pytest.mark.parametrize(
    "script",
    [
        FILL.format("/tmp/big"),
        FILL.format("$HOSTD_OUTPUT/big"),
        "exec 3> /tmp/big; rm /tmp/big; cat /dev/zero >&3; sleep 600",
        "i=0; while true > /tmp/$i; do i=$((i+1)); done; sleep 600",
        "cat /dev/zero > $HOSTD_OUTPUT/big",
    ],
    ids=["layer", "output", "deleted", "inodes", "ends by itself"],
)
def test_the_job_that_fills_the_disk_ends_and_is_told_and_the_others_go_on(small, script):
    modest = submit(small, "head -c 5M /dev/zero > /tmp/own; echo up; sleep 600")
    until(lambda: "up" in small.hostctl("logs", modest).stdout)
    with state_is_written(small):
        hog = submit(small, f"echo 42 > $HOSTD_OUTPUT/result; {script}")
        found = ended(small, hog)
    assert found["state"] == "failed"
    assert SAID in found["reason"]
    assert ("/big' was dropped" in found["reason"]) == ("OUTPUT" in script)
    until(lambda: has_room(small))
    assert not (small.data_dir / "unsaved").exists()
    assert "result" in [each["path"] for each in ask(small, "GET", f"/jobs/{hog}/files")["items"]]
    assert ask(small, "GET", f"/jobs/{modest}")["state"] == "running"
    if "/tmp/big; sleep" in script:
        for command in ("logs", "explain"):
            assert SAID in small.hostctl(command, hog).stdout
        assert any(SAID in text for text in events_of(small))
    ask(small, "POST", f"/jobs/{modest}/cancel", {})
    ended(small, modest)


def test_a_job_that_ends_on_a_disk_that_others_filled_waits_for_space_and_runs_once(small):
    marker, filler = f"marker-{os.getpid()}", small.data_dir.parent / "filler"
    job = submit(small, f'head -c 5000 /dev/zero > result; exec sh -c "{WAITS}" {marker}')
    until(lambda: "waiting" in small.hostctl("logs", job).stdout)
    disk = os.statvfs(small.data_dir)
    size = disk.f_bavail * disk.f_frsize - 2**22
    subprocess.run(["fallocate", "-l", str(size), filler], check=True)
    try:
        [pid] = pids_of(marker)
        os.kill(pid, signal.SIGUSR1)
        until(lambda: "not saved yet" in small.hostctl("logs", job).stdout)
    finally:
        filler.unlink()
    assert [each["outcome"] for each in ended(small, job)["attempts"]] == ["succeeded"]
    assert "result" in [each["path"] for each in ask(small, "GET", f"/jobs/{job}/files")["items"]]


@contextmanager
def filled_by_others(daemon):
    filler = daemon.data_dir.parent / "filler"

    def is_full():
        """The daemon frees what it can, so the disk is filled again for each look."""
        subprocess.run(["sh", "-c", f"cat /dev/zero >> {filler}"], capture_output=True, check=False)
        usages = filter(None, (each["usage"] for each in ask(daemon, "GET", "/hosts")["items"]))
        return any(each["disk_free_bytes"] < 2**20 for each in usages)

    try:
        until(is_full)
        yield
    finally:
        filler.unlink()


def test_jobs_and_sandboxes_do_not_start_on_a_full_disk_and_say_so(small):
    job = submit(small, "true", is_held=True)
    with ThreadPoolExecutor() as pool, filled_by_others(small):
        assert small.hostctl("job", "release", job).returncode == 0
        until(lambda: "is full" in ask(small, "GET", f"/jobs/{job}")["reason"])
        wanted = {"image_id": small.image, "isolation": "runc"}
        box = pool.submit(ask, small, "POST", "/sandboxes", wanted)
        until(lambda: reasons_of(small).count("is full") == 2)
    assert ended(small, job)["state"] == "succeeded"
    small.hostctl("sandbox", "stop", box.result()["id"], check=True)


def reasons_of(daemon):
    return " ".join(each["reason"] for each in ask(daemon, "GET", "/waiting")["items"])


def test_the_owner_of_a_sandbox_that_fills_it_is_notified(small):
    with webhook() as (url, posts):
        assert small.hostctl("notify", "set", url).returncode == 0
        wanted = {"image_id": small.image, "isolation": "runc", "name": "hog"}
        box = ask(small, "POST", "/sandboxes", wanted)["id"]
        command = {"args": ["sh", "-c", FILL.format("/tmp/big")]}
        ask(small, "POST", f"/sandboxes/{box}/processes", command)
        until(lambda: any(SAID in each["text"] and box in each["text"] for each in posts))
    until(lambda: has_room(small))


def test_a_sandbox_that_fills_it_through_a_volume_loses_nothing_that_was_committed(small):
    client = small.client()
    volume = hostd.Volume.from_name("v", create_if_missing=True, client=client)
    mounts = [{"kind": "volume", "path": "/v", "volume_id": volume.object_id}]
    wanted = {"image_id": small.image, "mounts": mounts, "isolation": "runc"}
    box = ask(small, "POST", "/sandboxes", wanted)["id"]

    def run(script):
        ask(small, "POST", f"/sandboxes/{box}/processes", {"args": ["sh", "-c", script]})

    run("echo one > /v/model; echo old > /v/old")
    until(lambda: [each.size for each in volume.listdir("/")] == [4, 4])
    refused = small.hostctl("-y", "volume", "delete", "v")
    assert (refused.returncode, box in refused.stderr) == (5, True)
    run(f"echo new > /v/new; fallocate -l {DISK_MIB * 2}M /v/big; sleep 600")
    assert SAID in until(lambda: ask(small, "GET", f"/sandboxes/{box}").get("reason"))
    until(lambda: has_room(small) and "new" in [each.path for each in volume.listdir("/")])
    assert {"model", "old"} <= {each.path for each in volume.listdir("/")}
    assert small.hostctl("-y", "volume", "delete", "v").returncode == 0


def test_a_build_step_and_a_shell_that_fill_it_are_told(small, tmp_path):
    (tmp_path / "Dockerfile").write_text(f"FROM tools\nRUN {FILL.format('/big')}\n")
    for command in (("build", str(tmp_path)), ("shell", "tools", "-c", FILL.format("/big"))):
        done = small.hostctl(*command)
        assert done.returncode != 0
        assert SAID in done.stderr
        until(lambda: has_room(small))


def test_of_functions_the_one_most_over_its_ephemeral_disk_ends(tmp_path, monkeypatch):
    with DaemonProcess(shared_data_dir()) as large:  # The small disk has no room for this build.
        monkeypatch.setenv("HOSTD_SOCKET", str(large.socket))
        hostd.Image.debian_slim(OWN_PYTHON).build()
    with small_daemon(tmp_path, shares_images=True) as daemon:
        monkeypatch.setenv("HOSTD_SOCKET", str(daemon.socket))
        app = hostd.App("disk")

        def write(mib, wait_s):
            import os, time  # noqa: E401, I001

            with open("/tmp/big", "ab") as file:
                os.posix_fallocate(file.fileno(), 0, mib << 20)
            time.sleep(wait_s)
            return os.environ["HOSTNAME"] if "HOSTNAME" in os.environ else os.uname().nodename

        within = app.function(name="within", serialized=True, ephemeral_disk=110)(write)
        over = app.function(name="over", serialized=True)(write)
        with app.run():
            first = within.remote(100, 0)
            disk = os.statvfs(daemon.data_dir)
            with pytest.raises(StorageFullError, match=SAID) as raised:
                over.remote((disk.f_bavail * disk.f_frsize >> 20) - RESERVE_MIB // 2, 600)
            assert "ephemeral_disk" in raised.value.hint
            assert within.remote(100, 0) == first
        until(lambda: has_room(daemon))
        with app.run(), ThreadPoolExecutor() as pool:
            with filled_by_others(daemon):
                waiting = pool.submit(over.remote, 1, 0)
                until(lambda: "is full" in reasons_of(daemon))
            assert waiting.result(120)


def test_of_memory_the_one_most_over_its_request_ends_and_hears_that_the_host_ran_short(
    monkeypatch,
):
    with DaemonProcess(shared_data_dir()) as daemon:
        monkeypatch.setenv("HOSTD_SOCKET", str(daemon.socket))
        app = hostd.App("memory")

        def hold(mib):
            import builtins, os  # noqa: E401, I001

            builtins.__dict__.setdefault("held", []).append(b"x" * (mib << 20))
            with open("/proc/self/oom_score_adj") as file:
                return os.uname().nodename, int(file.read())

        within = app.function(name="within", serialized=True, memory=400)(hold)
        over = app.function(name="over", serialized=True, memory=(32, 1_000))(hold)
        with app.run():
            container, _ = within.remote(300)
            over.remote(100)
            limit_containers(daemon, 560 << 20)
            until(lambda: over.remote(0)[1] - within.remote(0)[1] > 500)
            with pytest.raises(OutOfMemoryError, match="its host ran out of memory") as raised:
                over.remote(170)
            assert "reserves" in raised.value.hint
            assert within.remote(0)[0] == container, "the largest one stays"
        until(lambda: any("its host ran out of memory" in text for text in events_of(daemon)))
        calls = json.loads(daemon.hostctl("calls", "list", "--state", "failed", "--json").stdout)
        explained = daemon.hostctl("explain", calls["items"][0]["id"]).stdout
        assert "its host ran out of memory" in explained


def limit_containers(daemon, size_bytes):
    """The group goes with the daemon."""
    paths = CgroupTree.read().everything(Names.of(daemon.run_dir).cgroup).paths
    files = [path / name for name in ("memory.limit_in_bytes", "memory.max") for path in paths]
    (limit,) = [file for file in files if file.exists()]
    limit.write_text(str(size_bytes))
    for name, value in (("memory.memsw.limit_in_bytes", size_bytes), ("memory.swap.max", 0)):
        if limit.with_name(name).exists():
            limit.with_name(name).write_text(str(value))
