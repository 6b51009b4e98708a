"""A job's log lasts as long as the job, and images that nobody uses give their space back."""

import asyncio
import fcntl
import hashlib
import itertools
import json
import os
import shutil
import sqlite3
import struct
import subprocess
import tempfile
from contextlib import closing, contextmanager, suppress
from pathlib import Path

import psutil
import pytest

import hostd
from hostd.fs import mounting
from hostd.fs.saving.linking import NOTED_AT_ONCE
from hostd.runtime.disk_guard import reserve_of
from hostd.runtime.saving.pending import UNDER_WAY
from hostd.sdk.building import build_whole
from tests.cluster.lab import give_base_image, wait_for
from tests.daemon_process import CACHE, DaemonProcess

pytestmark = pytest.mark.takes_turns

SHUTDOWN, WITHOUT_FLUSH = 0x8004587D, 2
"""ext4's ioctl after which nothing more reaches the disk, as in a power cut."""
RANDOM_LINES = "head -c {} /dev/urandom | base64; echo last line"


@pytest.fixture(scope="module")
def daemon():
    """It has a data directory of its own, since pruning would empty the one that tests share."""
    with tempfile.TemporaryDirectory(dir=CACHE) as top:
        asyncio.run(give_base_image(Path(top)))
        with DaemonProcess(Path(top)) as made:
            yield made


def ended_job(daemon, script, **options):
    job = hostd.Job.submit("sh", "-c", script, client=daemon.client(), no_files=True, **options)
    job.wait()
    return job.object_id


def log_of(daemon, ident, query="tail=1000000"):
    return [e["text"] for e in daemon.client().lines("GET", f"/api/v1/logs/{ident}?{query}")]


def drop_log_files(daemon):
    daemon.stop()
    shutil.rmtree(daemon.data_dir / "logs")
    daemon.start()


def test_logs_of_every_size_outlive_the_hosts_log_files(daemon):
    scripts = ["true", "echo one", RANDOM_LINES.format(3_000), RANDOM_LINES.format(500_000)]
    jobs = [ended_job(daemon, script) for script in scripts]
    jobs.append(ended_job(daemon, "echo task $HOSTD_ARRAY_INDEX", array="0-3"))
    before = [log_of(daemon, job) for job in jobs]
    assert [len(each) for each in before] == [0, 1, 54, 8_773, 4]
    drop_log_files(daemon)

    assert [log_of(daemon, job) for job in jobs] == before
    assert log_of(daemon, jobs[3], "tail=2") == before[3][-2:]
    assert log_of(daemon, jobs[3], "text=LAST+LINE") == ["last line"]
    assert log_of(daemon, jobs[4], "tail=2") == before[4][-2:]
    assert len(log_of(daemon, f"{jobs[4]}_2")) == 1
    assert daemon.hostctl("attach", jobs[1]).stdout == "one\n"


def test_the_saved_log_mends_a_file_that_ends_in_zeros_after_a_power_cut(daemon):
    """ext4 may write down a file's new size, and not the bytes that were appended."""
    job = ended_job(daemon, RANDOM_LINES.format(300))
    before = log_of(daemon, job)
    daemon.stop()
    path = next(daemon.data_dir.glob(f"logs/ap{job[2:]}/*.jsonl"))
    path.write_bytes(path.read_bytes()[:-300] + bytes(300))
    daemon.start()
    assert log_of(daemon, job) == before
    assert daemon.hostctl("attach", job).stdout.splitlines() == before


def test_logs_says_where_lines_are_gone_and_an_older_releases_files_are_saved(daemon):
    kept, gone, damaged = (ended_job(daemon, RANDOM_LINES.format(3_000)) for _ in range(3))
    daemon.stop()
    next(daemon.data_dir.glob(f"logs/ap{gone[2:]}/*.jsonl")).unlink()
    with closing(sqlite3.connect(daemon.data_dir / "state.db")) as db, db:
        of_job = "container_id IN (SELECT container_id FROM job_attempts WHERE job_id = ?)"
        db.executemany(f"DELETE FROM job_logs WHERE {of_job}", [(kept,), (gone,)])
        db.execute(
            f"UPDATE job_attempts SET ended_at_us = ended_at_us - 1e8 WHERE {of_job}", [gone]
        )
        db.execute(f"UPDATE job_logs SET blob = ? WHERE {of_job}", [f"blake3:{'0' * 64}", damaged])
    daemon.start()

    def is_saved():
        with closing(sqlite3.connect(daemon.data_dir / "state.db")) as db:
            return db.execute(f"SELECT 1 FROM job_logs WHERE {of_job}", [kept]).fetchone()

    wait_for("the file is saved", is_saved)
    drop_log_files(daemon)
    assert log_of(daemon, kept)[-1] == "last line"
    assert "its host has dropped them" in "".join(log_of(daemon, gone))
    assert "cannot be read" in "".join(log_of(daemon, damaged))
    with closing(sqlite3.connect(daemon.data_dir / "state.db")) as db, db:
        db.execute(f"DELETE FROM job_logs WHERE {of_job}", [damaged])


@contextmanager
def ext4_disk():
    with tempfile.TemporaryDirectory(dir=CACHE) as top:
        image, place = Path(top, "disk"), Path(top, "data")
        with image.open("wb") as file:
            file.truncate(2 * 2**30)
        place.mkdir()
        subprocess.run(["mkfs.ext4", "-q", image], check=True)

        def cut_power():
            fd = os.open(place, os.O_RDONLY)
            fcntl.ioctl(fd, SHUTDOWN, struct.pack("I", WITHOUT_FLUSH))
            os.close(fd)

        def boot():
            """With a copy of the disk: mounts of the killed daemon may still hold the original."""
            subprocess.run(["umount", "-l", place], check=True)
            subprocess.run(["cp", "--sparse=always", image, f"{image}.new"], check=True)
            Path(f"{image}.new").replace(image)
            subprocess.run(["mount", "-o", "loop", image, place], check=True)

        subprocess.run(["mount", "-o", "loop", image, place], check=True)
        try:
            yield place, cut_power, boot
        finally:
            subprocess.run(["umount", "-l", place], check=False)


@contextmanager
def daemon_on_own_disk():
    """Yield a daemon, and a function that cuts the power of its disk and starts it again."""
    with ext4_disk() as (place, cut_power, boot):
        asyncio.run(give_base_image(linked := place.with_name("linked")))
        subprocess.run(["cp", "-a", f"{linked}/.", place], check=True)
        os.sync()
        with DaemonProcess(place, **{"runtime.outlive_s": 0}) as daemon:

            def power_cycle():
                helpers = psutil.Process(daemon.process.pid).children(recursive=True)
                cut_power()
                daemon.kill9()
                for helper in helpers:
                    with suppress(psutil.NoSuchProcess):
                        helper.kill()
                # No mount outlasts a real cut. The next daemon would go on with those of images,
                # which fail as soon as the kernel reads them again from the disk that is off.
                for name in ("rootfs", "images"):
                    mounting.sweep(daemon.run_dir / name)
                boot()
                daemon.start()

            yield daemon, power_cycle


@pytest.mark.long
def test_the_logs_of_ended_jobs_survive_power_cuts():
    with daemon_on_own_disk() as (daemon, power_cycle):
        logs = {}
        for _ in range(3):
            for size in (30, 3_000) * 4:
                job = ended_job(daemon, RANDOM_LINES.format(size))
                logs[job] = log_of(daemon, job)
            power_cycle()
            assert {job: log_of(daemon, job) for job in logs} == logs
            assert all(lines[-1] == "last line" for lines in logs.values())


def written_by_job(daemon, directory, sizes):
    """Run a job that writes files of these sizes and logs their hashes; its id."""
    script = f"""cd {directory}; for size in {" ".join(map(str, sizes))}; do
        head -c $size /dev/urandom > $size; chmod 751 $size
        echo $size $(sha256sum < $size)
    done"""
    volume = ("--volume", "kept:/kept")
    done = daemon.hostctl("-q", "submit", "--no-files", *volume, "sh", "-c", script)
    job = done.stdout.strip()
    ended = daemon.client().request("GET", f"/api/v1/jobs/{job}?wait_s=55", timeout=60)
    assert ended["state"] == "succeeded", ended["reason"]
    return job


def leave_room(daemon, size):
    room = reserve_of(daemon.data_dir, 0) + size
    filled = shutil.disk_usage(daemon.data_dir).free - room
    subprocess.run(["fallocate", "-l", str(filled), daemon.data_dir / "filler"], check=True)


def assert_whole(daemon, job, directory, place):
    """The job's files come back as it wrote them."""
    words = ("job", "get", job, "--to") if directory == "." else ("volume", "get", "kept", "/")

    def get():
        # A power cut can bring back a layer that was saved, and the daemon then saves it again.
        done = daemon.hostctl(*words, str(place))
        assert done.returncode == 0 or UNDER_WAY in done.stderr, done.stderr
        return done.returncode == 0

    wait_for("the download is complete", get)
    # A job that outlasts a background commit on a full disk has a notice in its log.
    lines = [line for line in log_of(daemon, job) if not line.startswith("volume kept: ")]
    for name, sha256, _ in map(str.split, lines):
        assert hashlib.sha256((place / name).read_bytes()).hexdigest() == sha256
        assert (place / name).stat().st_mode & 0o777 == 0o751
    assert lines


@pytest.mark.long
def test_the_linked_files_of_ended_jobs_survive_power_cuts(tmp_path):
    few, many = [5_000, 20_000_000], range(30_000, 30_040)  # Synced one by one, and together.
    very_many = range(2_000, 2_000 + NOTED_AT_ONCE + 3)  # All but 3 are linked by another process.
    with daemon_on_own_disk() as (daemon, power_cycle):
        assert daemon.hostctl("volume", "create", "kept").returncode == 0
        for directory, sizes in itertools.product([".", "/kept"], [few, many, very_many]):
            job = written_by_job(daemon, directory, sizes)
            power_cycle()
            assert_whole(daemon, job, directory, tmp_path / job)
            assert len(log_of(daemon, job)) == len(sizes)


@pytest.mark.long
@pytest.mark.parametrize("directory", [".", "/kept"])
def test_a_file_is_saved_although_its_copy_would_not_fit_the_disk(directory, tmp_path):
    with daemon_on_own_disk() as (daemon, _):
        assert daemon.hostctl("volume", "create", "kept").returncode == 0
        leave_room(daemon, 150_000_000)
        job = written_by_job(daemon, directory, [100_000_000])
        assert_whole(daemon, job, directory, tmp_path)


@pytest.mark.long
def test_a_job_is_told_which_volume_has_no_room_for_a_background_commit():
    with daemon_on_own_disk() as (daemon, _):
        assert daemon.hostctl("volume", "create", "kept").returncode == 0
        leave_room(daemon, 150_000_000)
        script = "head -c 100000000 /dev/urandom > /kept/file; sleep 600"
        words = ("--no-files", "--volume", "kept:/kept", "sh", "-c", script)
        job = daemon.hostctl("-q", "submit", *words).stdout.strip()
        notice = "volume kept: the last changes cannot be committed: the disk has no space"
        wait_for("the notice", lambda: notice in "".join(log_of(daemon, job)))


def built(daemon, *sizes, name=None):
    """An image with a step for each size, which writes a random file of so many bytes."""
    image = hostd.Image.debian_slim()
    for size in sizes:
        image = image.run_commands(f"head -c {size} /dev/urandom > /file{size}")
    made = build_whole(daemon.client(), image, verbose=False)
    if name:
        with tempfile.TemporaryDirectory() as context:
            Path(context, "Dockerfile").write_text(f"FROM {made}\n")
            assert daemon.hostctl("build", "--name", name, context).returncode == 0
    return made


def stored(daemon, *sizes):
    found = {each.stat().st_size for each in daemon.data_dir.glob("cas/objects/*/*")}
    return [size in found for size in sizes]


def test_prune_frees_what_nothing_needs_and_disk_says_whose_the_rest_is(daemon):
    client = daemon.client()
    unused = built(daemon, 2_000_001, 2_000_002)
    named, of_job = built(daemon, 2_000_003, 2_000_004, name="kept"), built(daemon, 2_000_005)
    ended_job(daemon, RANDOM_LINES.format(90_000), image=hostd.Image.from_id(of_job))
    with hostd.Sandbox.create(client=client) as box:
        box.exec("sh", "-c", "head -c 2000006 /dev/urandom > /file").wait()
        snapshot = box.snapshot_filesystem().object_id
        box.exec("sh", "-c", "head -c 3000000 /dev/urandom > /scratch").wait()
        items = client.request("GET", "/api/v1/disk")["items"]
    sizes = {(each["kind"], each["name"], each["owner"]): each["bytes"] for each in items}
    assert sizes["image", "kept", "root"] > 4_000_000
    assert sizes["unused images and build steps", "", "root"] > 4_000_000
    assert sizes["jobs' files and logs", "", "root"] > 90_000
    assert sizes["running sandbox", box.object_id, "root"] > 3_000_000
    assert "by owner: root" in daemon.hostctl("disk").stdout

    def prune(*options):
        return json.loads(daemon.hostctl("--json", "image", "prune", *options).stdout)

    assert unused not in prune("--unused", "2d")["images"]
    assert unused in prune("--dry-run")["images"]
    assert stored(daemon, 2_000_001, 2_000_002) == [True, True]
    assert sum(prune()["freed_bytes"].values()) > 4_000_000
    assert stored(daemon, *range(2_000_001, 2_000_007)) == [False] * 2 + [True] * 4
    listed = {each["id"] for each in client.request("GET", "/api/v1/images")["items"]}
    assert listed & {unused, named, of_job, snapshot} == {named, of_job, snapshot}
    assert (prune()["images"], prune()["steps"]) == ([], 0)
    assert built(daemon, 2_000_003, 2_000_004) == named, "its steps are still cached"
    assert built(daemon, 2_000_001, 2_000_002) != unused


def test_deleting_an_image_drops_the_steps_that_lead_to_no_other(daemon):
    deleted, sibling = built(daemon, 11_001, 11_002, 11_003), built(daemon, 11_001, 11_004)
    assert daemon.hostctl("image", "delete", deleted).returncode == 0
    assert daemon.hostctl("image", "delete", sibling).returncode == 0
    other = built(daemon, 11_001, 11_004)
    assert other != sibling, "the shared step went with the last image that needed it"
    assert daemon.hostctl("image", "delete", built(daemon, 11_001, 11_005)).returncode == 0
    assert built(daemon, 11_001, 11_004) == other
