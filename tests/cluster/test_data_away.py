"""Work whose data is on an absent host, or in a bucket that is down, waits and says for what."""

import contextlib
import hashlib
import os
import re
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.cluster.lab import wait_for
from tests.support.rude_bucket import ADDRESS, RudeBucket
from tests.support.slow_disks import FOREVER_S, SlowSyncs
from tests.support.small_lab import MIB, SmallLab

pytestmark = [pytest.mark.cluster, pytest.mark.root]
SIZES = {"small": 9_000, "other": 9_000, "big": 17 * MIB}


def put_data(lab):
    """Make a volume with all its copies, and return the contents of its files."""
    files = {name: os.urandom(size) for name, size in SIZES.items()}
    (lab.work / "set").mkdir()
    for name, content in files.items():
        (lab.work / "set" / name).write_bytes(content)
    lab.ctl("volume", "create", "data")
    lab.ctl("volume", "put", "data", "set", "/set")
    lab.wait_for_copies()
    return files


def drop_copies(lab, files):
    for content in files.values():
        lab.blob_path(1, content).unlink(missing_ok=True)


def job_of(lab, job):
    return lab.api("GET", f"/jobs/{job}")


def wait_state(lab, job, state):
    wait_for(f"the job is {state}", lambda: job_of(lab, job)["state"] in (state, "failed"))
    assert job_of(lab, job)["state"] == state, lab.ctl("logs", job)


def wait_log(lab, job, text):
    def is_logged():
        done = lab.try_ctl("logs", job)
        return text in done.stdout + done.stderr or time.sleep(1)

    wait_for(f"the log says {text}", is_logged)


def submit_reader(lab, name):
    """Submit a job that reads a file of the volume as soon as the file ``go`` exists."""
    script = f"echo begun; until [ -e /shared/go ]; do sleep 0.2; done; md5sum /data/set/{name}"
    mounts = "--volume", "data:/data", "--host-dir", f"{lab.shared}:/shared"
    return lab.job(1, script, *mounts).split()[0]


@contextlib.contextmanager
def second_host_away(lab, files):
    lab.host(2).kill9()
    drop_copies(lab, files)
    yield
    lab.host(2).start()


@contextlib.contextmanager
def first_disk_full(lab, files):
    """Let the readers go on when the host has lost its copies, and has no room for new ones."""
    with lab.full_disk(1):
        # Files that are set aside free no space, so that no repair can bring them back.
        for name, content in files.items():
            lab.blob_path(1, content).rename(lab.host(1).data_dir / f"set-aside-{name}")
        (lab.shared / "go").touch()
        yield


@pytest.mark.parametrize("mode", ["auto", pytest.param("fuse", marks=pytest.mark.long)])
def test_work_waits_for_a_host_that_is_away(mode):
    settings = {"fs.mode": mode, "fs.fetch_timeout_s": 3, "limits.data_wait_s": 0}
    with SmallLab(2, settings=settings) as lab:
        files = put_data(lab)
        readers = {name: submit_reader(lab, name) for name in files}
        bystander = lab.job(1, "echo begun; sleep 9999", "--volume", "data:/data").split()[0]
        for job in (*readers.values(), bystander):
            wait_log(lab, job, "begun")
        with second_host_away(lab, files):
            (lab.shared / "go").touch()
            for job in readers.values():
                wait_log(lab, job, "a read waits for its data: host ")
            cancelled = readers.pop("other")
            lab.ctl("-y", "job", "cancel", cancelled)
            wait_state(lab, cancelled, "cancelled")

            report = lab.api("GET", "/cluster/copies?fresh=1")
            (holder,) = report["away_holders"]
            assert report["lost"] == []
            assert "volume data" in [each["name"] for each in report["away"]]
            download = lab.try_ctl("volume", "get", "data", "set/small")
            assert f"{holder} does not answer" in download.stderr
            assert "unharmed" in lab.job(1, "echo unharmed", "--wait")

            lab.ctl("cluster", "set", "limits.read_wait_s", "10")
            for job in readers.values():
                wait_state(lab, job, "queued")
            why = f"volume data cannot be read while {holder} does not answer"
            wait_for(why, lambda: why in " ".join(lab.try_ctl("explain", job).stdout.split()))
            assert job_of(lab, bystander)["state"] == "running"
        for name, job in readers.items():
            wait_state(lab, job, "succeeded")
            wait_log(lab, job, hashlib.md5(files[name]).hexdigest())


@pytest.mark.parametrize("mode", ["auto", pytest.param("fuse", marks=pytest.mark.long)])
def test_jobs_wait_for_room_when_another_program_has_filled_the_disk(mode):
    settings = {"fs.mode": mode, "limits.data_wait_s": 0}
    with SmallLab(2, disks={1: 1_000}, settings=settings) as lab:
        files = put_data(lab)
        readers = {name: submit_reader(lab, name) for name in files}
        for job in readers.values():
            wait_log(lab, job, "begun")
        with first_disk_full(lab, files):
            for job in readers.values():
                wait_log(lab, job, "a read waits for up to ")
            cancelled = readers.pop("other")
            lab.ctl("-y", "job", "cancel", cancelled)
            wait_state(lab, cancelled, "cancelled")
        for name, job in readers.items():
            wait_state(lab, job, "succeeded")
            wait_log(lab, job, hashlib.md5(files[name]).hexdigest())


@pytest.mark.long
def test_a_read_on_a_full_disk_fails_soon_in_a_workspace_and_at_the_limit_in_a_job():
    with SmallLab(2, disks={1: 1_000}, settings={"limits.data_wait_s": 0}) as lab:
        files = put_data(lab)
        place = "--image", "box", "--host", lab.id(1), "--volume", "data:/data"
        lab.ctl("workspace", "create", "dev", *place)
        lab.ctl("workspace", "start", "dev")
        job = submit_reader(lab, "small")
        wait_log(lab, job, "begun")
        with first_disk_full(lab, files):
            done = lab.try_ctl("exec", "dev", "--", "md5sum", "/data/set/other")
            assert "Input/output error" in done.stderr
            wait_log(lab, "dev", "a read fails, because its file must be fetched")
            assert job_of(lab, job)["state"] == "running"

            lab.ctl("cluster", "set", "limits.read_wait_s", "10")
            wait_log(lab, job, "Input/output error")
        wait_state(lab, job, "failed")


@pytest.mark.long
def test_a_moved_workspace_waits_for_its_saved_home():
    with SmallLab(2) as lab, ThreadPoolExecutor() as pool:
        lab.ctl("workspace", "create", "dev", "--image", "box", "--host", lab.id(2))
        thesis = lab.ctl("exec", "dev", "--", "sh", "-c", "seq 9999 | tee ~/thesis")
        lab.ctl("workspace", "stop", "dev")
        lab.api("POST", "/workspaces/dev/move", {"host": lab.id(1)})
        lab.wait_for_copies()
        with second_host_away(lab, {"thesis": thesis.encode()}):
            (holder,) = wait_for(
                "the count", lambda: lab.api("GET", "/cluster/copies?fresh=1")["away_holders"]
            )
            start = pool.submit(lab.ctl, "workspace", "start", "dev")
            why = f"its saved files cannot be read while {holder} does not answer"
            wait_for(why, lambda: why in lab.api("GET", "/workspaces/dev")["reason"])
        start.result()
        assert lab.ctl("exec", "dev", "--", "sh", "-c", "cat ~/thesis") == thesis


READING_APP = """
import hashlib, hostd
app = hostd.App("reader")

@app.function(volumes={"/data": hostd.Volume.from_name("data")}, hosts=[HOST], retries=0)
def digest():
    return hashlib.md5(open("/data/set/small", "rb").read()).hexdigest()

@app.local_entrypoint()
def main():
    print(digest.remote())
"""


@pytest.mark.long
@pytest.mark.timeout(400)
def test_a_call_waits_in_the_queue_for_its_volume():
    with SmallLab(2, has_base_image=True) as lab, ThreadPoolExecutor() as pool:
        files = put_data(lab)
        (lab.work / "reader.py").write_text(READING_APP.replace("HOST", repr(lab.id(1))))
        with second_host_away(lab, files):
            wait_for("the count", lambda: lab.api("GET", "/cluster/copies?fresh=1")["away"])
            run = pool.submit(lab.ctl, "run", "reader.py")
            why = "volume data cannot be read while host"
            wait_for(
                why, lambda: run.done() or why in " ".join(lab.try_ctl("queue").stdout.split())
            )
            assert not run.done(), run.result()
        assert hashlib.md5(files["small"]).hexdigest() in run.result()


@pytest.mark.long
def test_a_job_that_waits_behind_the_read_of_another_can_be_cancelled():
    with SmallLab(2) as lab:
        files = put_data(lab)
        first = submit_reader(lab, "small")
        second = submit_reader(lab, "none; sleep 3; cat /data/set/small")
        for job in (first, second):
            wait_log(lab, job, "begun")
        with second_host_away(lab, files):
            (lab.shared / "go").touch()
            wait_log(lab, second, "a read waits")
            lab.ctl("-y", "job", "cancel", second)
            wait_state(lab, second, "cancelled")
        wait_state(lab, first, "succeeded")


@pytest.mark.long
@pytest.mark.timeout(400)
def test_work_waits_for_a_silent_bucket_and_admins_are_told():
    with SmallLab(1) as lab, RudeBucket.beside(lab) as bucket:
        host = lab.host(1)
        host.stop()
        bucket.give_to([host])
        host.time_scale = 0.2
        host.start()
        files = put_data(lab)
        wait_for(
            "the bucket has all", lambda: " are in " in lab.api("GET", "/cluster/copies")["summary"]
        )
        running = submit_reader(lab, "big")
        wait_log(lab, running, "begun")
        drop_copies(lab, files)
        with bucket.being("silent"):
            (lab.shared / "go").touch()
            download = lab.try_ctl("volume", "get", "data", "set/small")
            assert f"bucket {ADDRESS} does not answer" in download.stderr
            wait_for("the count", lambda: lab.api("GET", "/cluster/copies")["away"])
            assert f"bucket {ADDRESS} is away" in lab.try_ctl("status").stdout
            metrics = b"".join(host.client().chunks("GET", "/metrics")).decode()
            assert f'hostd_content_holder_away{{holder="bucket {ADDRESS}"}} 1' in metrics
            assert "hostd_content_lost_bytes 0" in metrics
            # It says that the host cannot use the bucket if the count still waits for its listing.
            warned = rf"copies: [^']*(bucket {ADDRESS} is away|cannot use {ADDRESS})"
            wait_for("the alert", lambda: re.search(warned, str(lab.api("GET", "/events"))))
            queued = submit_reader(lab, "small")
            wait_for("the reason", lambda: ADDRESS in lab.try_ctl("explain", queued).stdout)
        for job in (running, queued):
            wait_state(lab, job, "succeeded")


@pytest.mark.long
def test_a_start_waits_for_the_index_of_its_volume():
    with SmallLab(1) as lab, RudeBucket.beside(lab) as bucket:
        host = lab.host(1)
        host.stop()
        bucket.give_to([host])
        host.start()
        before = set(host.data_dir.glob("cas/objects/*/*"))
        put_data(lab)
        wait_for(
            "the bucket has all", lambda: " are in " in lab.api("GET", "/cluster/copies")["summary"]
        )
        (lab.shared / "go").touch()
        with bucket.being("cutting"):
            for path in set(host.data_dir.glob("cas/objects/*/*")) - before:
                path.unlink()
            job = submit_reader(lab, "small")
            wait_log(lab, job, "the start waits for its data")
        wait_state(lab, job, "succeeded")


@pytest.mark.long
@pytest.mark.timeout(400)
@pytest.mark.parametrize("count", [1, 3])
def test_uploads_and_saves_outlast_a_stall_of_all_disks(tmp_path, count):
    lab = SmallLab(count)
    syncs = SlowSyncs(tmp_path, lab.hosts)
    with lab, ThreadPoolExecutor() as pool:
        lab.ctl("volume", "create", "data")
        data = lab.data_set("set", [9_000] * 20 + [2 * MIB])
        job = submit_reader(lab, "none; seq 9999 >result")
        wait_log(lab, job, "begun")
        with syncs.taking(FOREVER_S, *lab.hosts):
            (lab.shared / "go").touch()
            upload = pool.submit(lab.ctl, "volume", "put", "data", data)
            time.sleep(70)
        upload.result()
        wait_state(lab, job, "succeeded")
        for path in data.iterdir():
            assert len(lab.holders(path.read_bytes())) >= min(count, 2)
