"""Faults of the host: processes killed, clients gone, damaged and absent content, full disks."""

import asyncio
import json
import os
import shutil
import signal
import subprocess
import sys
import time
from pathlib import Path

import psutil
import pytest

import hostd
from hostd.ids import hex_of
from tests.cluster.jobs import WAITS, pids_of
from tests.cluster.lab import give_base_image
from tests.daemon_process import DaemonProcess, shared_data_dir

pytestmark = [pytest.mark.takes_turns, pytest.mark.real_start]

SLEEPER = """
import hostd, time
app = hostd.App("sleeper")

@app.function(image=hostd.Image.debian_slim(), max_containers=2)
def nap(n: int) -> int:
    print("napping", n, flush=True)
    time.sleep(120 if n < 0 else 0.2)
    return n

@app.local_entrypoint()
def many() -> None:
    print("sum", sum(nap.map(range(60))))
"""


def wait_for(condition, what, timeout_s=60.0):
    deadline = time.monotonic() + timeout_s
    while not (value := condition()):
        assert time.monotonic() < deadline, what
        time.sleep(0.02)
    return value


def start(daemon, *args):
    return subprocess.Popen([sys.executable, "-m", "hostd.cli", *args], env=daemon.environ,
                            stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)  # fmt: skip


def busy(daemon):
    rows = daemon.client().request("GET", "/api/v1/containers")["items"]
    return [row for row in rows if row["state"] == "busy"]


def alive(pid):
    """Whether the process runs; one that ended and waits to be collected does not."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except OSError:
        return False


@pytest.fixture
def own_daemon():
    with DaemonProcess(shared_data_dir()) as process:
        yield process


def test_client_killed_in_the_middle_of_a_call_frees_its_container(own_daemon, program):
    run = start(own_daemon, "run", f"{program(SLEEPER)}::nap", "--", "-1")
    (row,) = wait_for(lambda: busy(own_daemon), "no container became busy")
    run.kill()
    run.communicate()
    wait_for(lambda: not alive(row["pid"]), "the container outlived its client")
    client = own_daemon.client()

    def states():
        apps = client.request("GET", "/api/v1/apps")["items"]
        return {app["state"] for app in apps if app["kind"] != "deployed"}

    wait_for(lambda: states() == {"stopped"}, "the client's app was not stopped")


def test_ctrl_c_cancels_remotely_and_exits_130(own_daemon, program):
    run = start(own_daemon, "run", f"{program(SLEEPER)}::nap", "--", "-1")
    (row,) = wait_for(lambda: busy(own_daemon), "no container became busy")
    run.send_signal(signal.SIGINT)
    _, errors = run.communicate(timeout=30)
    assert run.returncode == 130, errors
    assert "Traceback" not in errors
    wait_for(lambda: not alive(row["pid"]), "the container went on after Ctrl-C")


def test_a_map_goes_on_when_its_daemon_was_killed(own_daemon, program):
    run = start(own_daemon, "run", str(program(SLEEPER)))
    wait_for(lambda: busy(own_daemon), "no container became busy")
    server = fs_server_pids(own_daemon)
    own_daemon.kill9()
    own_daemon.start()
    assert fs_server_pids(own_daemon) == server
    out, errors = run.communicate(timeout=60)
    assert run.returncode == 0, errors
    assert "sum 1770" in out


@pytest.mark.long
def test_a_daemon_with_other_data_sweeps_what_a_killed_one_left(own_daemon, program, tmp_path):
    run = start(own_daemon, "run", str(program(SLEEPER)))
    rows = wait_for(lambda: busy(own_daemon), "no container became busy")
    own_daemon.kill9()
    run.kill()
    run.communicate()
    data_dir, own_daemon.data_dir = own_daemon.data_dir, tmp_path / "data"
    own_daemon.start()
    assert not [row["pid"] for row in rows if alive(row["pid"])]
    assert own_daemon.client().request("GET", "/api/v1/containers")["items"] == []
    assert "overlay" not in mounts_below(own_daemon.run_dir, data_dir)
    own_daemon.stop()
    own_daemon.data_dir = data_dir
    own_daemon.start()
    done = own_daemon.hostctl("run", f"{program(SLEEPER)}::nap", "3")
    assert done.returncode == 0, done.stderr


@pytest.mark.long
def test_daemon_killed_during_a_build_leaves_nothing_and_the_build_goes_on(own_daemon, tmp_path):
    (tmp_path / "Dockerfile").write_text(
        f"FROM debian:bookworm-slim\nRUN echo {os.getpid()} {time.monotonic_ns()}; sleep 3; echo made > /made\n"
    )
    build = start(own_daemon, "build", str(tmp_path))
    wait_for(
        lambda: "overlay" in mounts_below(own_daemon.run_dir, own_daemon.data_dir),
        "no build step began",
    )
    build.send_signal(signal.SIGSTOP)  # Or it would begin again before anybody has looked.
    try:
        own_daemon.kill9()
        own_daemon.start()
        assert "overlay" not in mounts_below(own_daemon.run_dir, own_daemon.data_dir)
    finally:
        build.send_signal(signal.SIGCONT)
        _, errors = build.communicate(timeout=120)
    assert build.returncode == 0, errors


def test_what_was_acknowledged_survives_kill_9(own_daemon):
    client = own_daemon.client()
    volume = hostd.Volume.from_name("kept", create_if_missing=True, client=client)
    kept = hostd.Dict.from_name("kept", create_if_missing=True, client=client)
    with volume.batch_upload(force=True) as batch:
        batch.put_file(__file__, "file")
    kept["a"] = 1
    own_daemon.kill9()
    own_daemon.start()
    assert b"".join(volume.read_file("file")) == Path(__file__).read_bytes()
    assert kept["a"] == 1


def mounts_below(*folders):
    lines = Path("/proc/self/mountinfo").read_text().splitlines()
    rows = [line.split() for line in lines]
    return {
        row[row.index("-") + 1] for row in rows if any(row[4].startswith(str(f)) for f in folders)
    }


@pytest.mark.long
@pytest.mark.parametrize("mode", ["erofs", "fuse"])
def test_hostd_fs_killed_under_a_running_container_is_replaced(mode, program):
    with DaemonProcess(shared_data_dir(), **{"fs.mode": mode}) as daemon:
        run = start(daemon, "run", str(program(SLEEPER)))
        wait_for(lambda: busy(daemon), "no container became busy")
        (pid,) = fs_server_pids(daemon)
        os.kill(pid, signal.SIGKILL)
        out, errors = run.communicate(timeout=90)
        if mode == "erofs":
            assert run.returncode == 0, errors
            assert "sum 1770" in out
        wait_for(
            lambda: fs_server_pids(daemon) not in ([], [pid]), "hostd-fs was not started again"
        )
        done = daemon.hostctl("run", f"{program(SLEEPER)}::nap", "3")
        assert done.returncode == 0, done.stderr
        dead = [
            line
            for line in Path("/proc/self/mountinfo").read_text().splitlines()
            if f"{daemon.run_dir}/fs " in line
        ]
        assert len(dead) == 1


FAULTY = """
import asyncio, os, sys
from hostd import daemon
from hostd.control.apps.custom_domains import CustomDomains

async def faulty(self):
    while not os.path.exists(trigger := self.config.data_dir / "bug"):
        await asyncio.sleep(0.05)
    os.unlink(trigger)
    raise KeyError("planted")

CustomDomains.keep_certificates = faulty
sys.exit(daemon.main())
"""


def test_a_bug_in_the_daemon_ends_no_job():
    daemon, marker = DaemonProcess(shared_data_dir()), f"marker-{os.getpid()}"
    daemon.program = [sys.executable, "-c", FAULTY]
    with daemon:
        job = daemon.hostctl("submit", "--no-files", "--", "sh", "-c", WAITS, marker).stdout.strip()
        wait_for(lambda: "waiting" in daemon.hostctl("logs", job).stdout, "the job did not start")
        [pid] = pids_of(marker)
        (daemon.data_dir / "bug").touch()
        assert daemon.process.wait(60) == os.EX_SOFTWARE
        assert "planted" in daemon.log()
        daemon.start()
        os.kill(pid, signal.SIGUSR1)
        info = hostd.Job.from_id(job, daemon.client()).wait(120)
        assert [each["outcome"] for each in info["attempts"]] == ["succeeded"]


def fs_server_pids(daemon):
    found = []
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        try:
            command = path.read_bytes().split(b"\0")
        except OSError:
            continue
        if b"hostd.fs.server" in command and str(daemon.run_dir).encode() in b" ".join(command):
            found.append(int(path.parent.name))
    return found


def damage(data_dir):
    """Flip a bit in each of the largest files of images: those of Python are among them.

    Not in an index: without one the image is built anew.
    """
    manifests = (data_dir / "images").glob("*.json")
    indexes = {hex_of(json.loads(path.read_text())["index"]) for path in manifests}
    objects = (data_dir / "cas" / "objects").glob("*/*")
    files = [path for path in objects if path.parent.name + path.name not in indexes]
    for blob in sorted(files, key=lambda path: path.stat().st_size)[-40:]:
        flip_bit(blob)


def flip_bit(path):
    content = bytearray(path.read_bytes())
    content[len(content) // 2] ^= 1
    mode = path.stat().st_mode
    path.unlink()
    path.write_bytes(content)
    path.chmod(mode)


@pytest.mark.long
@pytest.mark.parametrize("mode", ["erofs", "fuse"])
def test_a_flipped_bit_in_a_blob_is_never_served(mode, program):
    data_dir = shared_data_dir().parent / f"damaged-{os.getpid()}"
    shutil.rmtree(data_dir, ignore_errors=True)
    asyncio.run(give_base_image(data_dir))
    healthy = shared_data_dir() / "cas" / "objects"
    try:
        damage(data_dir)
        with DaemonProcess(data_dir, **{"fs.mode": mode, "fs.source_dir": healthy}) as daemon:
            done = daemon.hostctl("run", f"{program(SLEEPER)}::nap", "3")
            assert done.returncode == 0, done.stderr
        damage(data_dir)
        with DaemonProcess(data_dir, **{"fs.mode": mode}) as daemon:
            done = daemon.hostctl("run", f"{program(SLEEPER)}::nap", "3")
            assert done.returncode not in (0, 130), done.stdout
            assert "blob" in done.stderr
    finally:
        shutil.rmtree(data_dir)


def test_a_full_data_directory_is_a_typed_error_and_the_store_stays_intact(program, tmp_path):
    folder = Path(f"/run/hostd-full-{os.getpid()}")
    folder.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=64m", "tmpfs", str(folder)], check=True)
    try:
        with DaemonProcess(folder / "data") as daemon:
            (tmp_path / "Dockerfile").write_text("FROM scratch\nCOPY big /big\n")
            (tmp_path / "big").write_bytes(os.urandom(100 * 2**20))
            done = daemon.hostctl("build", str(tmp_path))
            assert done.returncode != 0
            assert "space" in done.stderr
            assert "Traceback" not in done.stderr
            (tmp_path / "big").write_bytes(b"small now")
            again = daemon.hostctl("build", str(tmp_path), "--name", "fits")
            assert again.returncode == 0, again.stderr
            names = json.loads(daemon.hostctl("image", "show", "fits", "--json").stdout)["names"]
            assert names == ["fits"]
    finally:
        subprocess.run(["umount", str(folder)], check=True)
        folder.rmdir()


def test_a_second_daemon_on_the_same_directories_is_refused(own_daemon):
    second = subprocess.run(
        [sys.executable, "-m", "hostd.daemon", "agent", "--data-dir", str(own_daemon.data_dir),
         "--run-dir", str(own_daemon.run_dir) + "x", "--api-listen", ""],
        env=own_daemon.environ, capture_output=True, text=True, timeout=60,
    )  # fmt: skip
    assert second.returncode == 5
    assert "in use" in second.stderr


def test_a_clean_stop_leaves_nothing_behind(program):
    with DaemonProcess(shared_data_dir()) as daemon:
        run = start(daemon, "run", f"{program(SLEEPER)}::nap", "--", "-1")
        (row,) = wait_for(lambda: busy(daemon), "no container became busy")
        assert daemon.stop() == 0
        _, errors = run.communicate(timeout=30)
        assert run.returncode == 6, errors
        assert not alive(row["pid"])
        assert mounts_below(daemon.run_dir, daemon.data_dir) == set()
        assert fs_server_pids(daemon) == []


@pytest.mark.long
def test_sandboxes_that_lost_their_daemon_and_its_shim_have_ended_and_leave_nothing(own_daemon):
    client = own_daemon.client()
    kinds = ["runc", "gvisor"] if shutil.which("runsc") else ["runc"]
    lost = [
        hostd.Sandbox.create("sleep", "600", name=kind, isolation=kind, client=client)
        for kind in kinds
    ]
    for sandbox in lost:
        sandbox.mount_image("/mnt/work", hostd.Image.from_scratch())
    children = psutil.Process(own_daemon.process.pid).children()
    living = (each for each in children if each.status() != psutil.STATUS_ZOMBIE)
    (shim,) = (each for each in living if "shim_program" in str(each.cmdline()))
    own_daemon.kill9()
    shim.kill()
    own_daemon.start()
    commands = [str(each.info["cmdline"]) for each in psutil.process_iter(["cmdline"])]
    for sandbox in lost:
        found = hostd.Sandbox.from_id(sandbox.object_id, client=client)
        with pytest.raises(hostd.exception.SandboxTerminatedError, match="hostd was restarted"):
            found.wait()
        assert found.poll() == 137
        assert not [text for text in commands if sandbox.object_id in text]
        assert sandbox.object_id not in Path("/proc/mounts").read_text()
    # Its name is free again.
    assert hostd.Sandbox.create("true", name="runc", isolation="runc", client=client).wait() == 0


@pytest.mark.long
def test_a_stop_counts_while_the_daemon_starts_again(tmp_path):
    """As after another host has taken the lead: the restart must not swallow the signal."""
    with DaemonProcess(tmp_path / "data") as daemon:
        state = daemon.client().read("/api/v1/cluster/backup")
        assert b"".join(daemon.client().chunks("POST", "/api/v1/cluster/backup/restore", state))
        wait_for(lambda: "stopping" in daemon.log(), "it did not begin to start again")
        assert daemon.stop() in (0, -signal.SIGTERM)
