"""Volumes and running work on a daemon that uses only what Linux 5.15 or 6.8 offers."""

import io
import subprocess

import psutil
import pytest

import hostd
from hostd.fs import mounting
from hostd.ids import new_id
from hostd.sdk.building import build_whole
from tests.cluster.lab import wait_for
from tests.daemon_process import DaemonProcess, shared_data_dir

SHARD = b"0123456789" * 5_000
TRAINER = """
echo "attempt $HOSTD_ATTEMPT finds $(cat checkpoint /data/checkpoint 2>/dev/null | xargs)"
[ "$HOSTD_ATTEMPT" = 1 ] || exit 0
mkfifo /tmp/end; echo own >checkpoint; echo shared >/data/checkpoint; echo ready
read status </tmp/end; cat /data/set/a >/dev/null && exit $status
"""


@pytest.fixture(scope="module", params=["5.15", "6.8"])
def daemon(request):
    process = DaemonProcess(shared_data_dir())
    process.kernel = request.param
    with process:
        yield process
    # Later modules get this store, and must not find that its added disk is missing.
    (process.data_dir / "cas" / "directories.json").unlink(missing_ok=True)


@pytest.fixture
def volume(daemon):
    made = hostd.Volume.from_name(new_id("data"), create_if_missing=True, client=daemon.client())
    with made.batch_upload() as batch:
        for name in ("set/a", "set/b", "other"):
            batch.put_file(io.BytesIO(SHARD), name)
    return made


def output(daemon, *words):
    done = daemon.hostctl("-qy", *words, stdin=subprocess.DEVNULL)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout.strip()


def submit(daemon, volume, *words):
    mount = f"{volume.name}:/data"
    return output(daemon, "submit", "--no-files", "--cpu", "0.1", "--volume", mount, *words)


@pytest.fixture
def job(daemon, volume):
    job = submit(daemon, volume, TRAINER)
    wait_for("the checkpoint", lambda: "ready" in output(daemon, "logs", job))
    return job


def finish(daemon, job, status=0):
    wait_for(
        "the adoption", lambda: not daemon.hostctl("exec", job, "--", "true", input="").returncode
    )
    script = f"echo {status} >/tmp/end"
    daemon.hostctl("exec", job, "--", "sh", "-c", script, stdin=subprocess.DEVNULL)


def last_start(daemon, job):
    """Wait until the job has succeeded, and return the first line of its last attempt."""
    output(daemon, "attach", job)
    return [line for line in output(daemon, "logs", job).splitlines() if " finds" in line][-1]


def server(daemon):
    return psutil.Process(int((daemon.run_dir / "fs.pid").read_text()))


def wait_ended(process):
    def has_ended():
        try:
            return process.status() == psutil.STATUS_ZOMBIE
        except psutil.NoSuchProcess:
            return True

    wait_for("the end of hostd-fs", has_ended)


def abort_connection(daemon):
    [entry] = mounting.mounts_below(daemon.run_dir / "fs")
    assert mounting.abort_fuse(entry.device)


def kill_daemon_and_server(daemon):
    old = server(daemon)
    daemon.kill9()
    old.kill()
    wait_ended(old)
    daemon.start()


@pytest.mark.parametrize("suffix", [":ro", ""])
def test_the_kernel_serves_a_volume(daemon, volume, suffix):
    job = ("submit", "--wait", "--no-files", "--volume", f"{volume.name}:/data{suffix}")
    script = "grep ' /data ' /proc/mounts; ls -A /data; tail -c 10 /data/other"
    mount, *seen = output(daemon, *job, script).splitlines()
    assert f"{daemon.run_dir}/images/im-" in mount
    assert seen == ["other", "set", "0123456789"]


def test_renamed_and_touched_files_are_committed_with_their_content(daemon, volume):
    script = "cd /data; mv set ab; chmod 600 ab/a; echo more >>ab/b; ln other link; mv other moved"
    submit(daemon, volume, "--wait", script)
    wanted = {"ab/a": SHARD, "ab/b": SHARD + b"more\n", "link": SHARD, "moved": SHARD}
    assert {each.path for each in volume.listdir("/", recursive=True)} == {"ab", *wanted}
    assert {path: b"".join(volume.read_file(path)) for path in wanted} == wanted


def test_a_job_outlives_an_added_disk(daemon, job, tmp_path_factory):
    old = server(daemon)
    daemon.kill9()
    daemon.settings["fs.directories"] = tmp_path_factory.mktemp("added")
    daemon.start()
    wait_ended(old)
    finish(daemon, job)
    assert last_start(daemon, job).startswith("attempt 1 ")


@pytest.mark.parametrize("lose_mounts", [abort_connection, kill_daemon_and_server])
def test_a_job_whose_mounts_are_lost_runs_again_with_its_files(daemon, job, lose_mounts):
    lose_mounts(daemon)
    if daemon.kernel == "6.8":  # There the job goes on until it fails by a read of absent content.
        finish(daemon, job, status=1)
    assert last_start(daemon, job) == "attempt 2 finds own shared"


@pytest.mark.parametrize("daemon", ["5.15"], indirect=True)
@pytest.mark.parametrize("lose_mounts", [abort_connection, kill_daemon_and_server])
def test_a_workspace_whose_mounts_are_lost_stops_with_its_files(daemon, volume, lose_mounts):
    name = new_id("dev")
    image = build_whole(daemon.client(), hostd.Image.debian_slim(), verbose=False)
    output(
        daemon, "workspace", "create", name, "--image", image, "--volume", f"{volume.name}:/data"
    )
    output(daemon, "ssh", name, "echo 1 >/opt/tool; echo 2 >~/note; echo 3 >/data/result")
    lose_mounts(daemon)
    path = f"/api/v1/workspaces/{name}"
    wait_for("its stop", lambda: daemon.client().request("GET", path)["state"] == "stopped")
    assert output(daemon, "ssh", name, "cat /opt/tool ~/note /data/result") == "1\n2\n3"
    output(daemon, "workspace", "delete", name)
