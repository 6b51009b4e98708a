"""Transfers and replays keep their version while running jobs replace it."""

import asyncio
import os
import shutil
import subprocess
import tempfile
from contextlib import contextmanager, suppress
from pathlib import Path
from unittest import mock

import pytest

import hostd
from hostd.errors import NotFoundError, StorageFullError
from hostd.ids import new_id
from hostd.sdk.submission import job_files
from hostd.sdk.transfer import volume_download
from tests.base_image import copy_base_image
from tests.cluster.lab import wait_for
from tests.daemon_process import CACHE, DaemonProcess, record_layers
from tests.support.volume_history import (
    collect_old_garbage,
    commit_often,
    put,
    retire_earlier_versions,
)

pytestmark = pytest.mark.takes_turns

MIB = 1 << 20


@pytest.fixture
def volume(daemon):
    return hostd.Volume.from_name(new_id("vo")[-12:], create_if_missing=True).hydrate()


def submit(script, volume, **options):
    mounts = {"/data": volume}
    return hostd.Job.submit("sh", "-c", script, volumes=mounts, cpu=0.1, no_files=True, **options)


def output(daemon, *words):
    done = daemon.hostctl("-qy", *words, stdin=subprocess.DEVNULL)
    assert done.returncode == 0, done.stderr
    return done.stdout


@contextmanager
def writer(daemon, volume):
    """Yield a function with which a running job fills three files with a letter, as a draft."""
    job = submit("echo up; exec sleep 900", volume)
    wait_for("its start", lambda: "up" in output(daemon, "logs", job.object_id))

    def write(letter):
        fill = f"head -c {9 * MIB} /dev/zero | tr '\\0' {letter}"
        script = f"mkdir -p /data/d; {fill} | tee /data/d/1 /data/d/2 >/data/d/3"
        output(daemon, "exec", job.object_id, "--", "sh", "-c", script)
        for name in "123":
            wait_for(
                "its draft",
                lambda name=name: volume.read_range(f"d/{name}", 9 * MIB - 1, 1) == letter.encode(),
            )

    try:
        yield write
    finally:
        job.cancel()
        job.wait(120)


def restart_and_collect(daemon):
    daemon.kill9()  # A daemon spares the blobs that it has used lately.
    daemon.start()
    collect_old_garbage(daemon)


def test_transfers_of_a_draft_survive_commits_a_prune_a_restart_and_a_collection(
    daemon, volume, tmp_path, monkeypatch
):
    monkeypatch.setattr(volume_download, "PAGE_FILES", 1)
    with writer(daemon, volume) as write:
        write("a")
        pieces = volume.read_file("d/1")
        first = next(pieces)

        def disturb(_transfer):
            observer.transferring.side_effect = None
            write("b")
            commit_often(volume)
            output(daemon, "volume", "prune", volume.name)
            restart_and_collect(daemon)

        observer = mock.Mock(**{"transferring.side_effect": disturb})
        volume_download.download(volume, "d", str(tmp_path), force=False, observer=observer)
    letters = {each.name: set(each.read_text()) for each in (tmp_path / "d").iterdir()}
    assert letters == {"1": {"a"}, "2": {"a"}, "3": {"a"}}
    assert (first + b"".join(pieces)).count(b"a") == 9 * MIB


def test_a_browsers_download_is_whole_after_its_version_was_collected(daemon, volume):
    assert submit("head -c 30M /dev/zero >/data/big", volume).wait(120)["state"] == "succeeded"
    chunks = daemon.client().chunks("GET", f"/api/v1/volumes/{volume.object_id}/content?path=big")
    first = next(chunks)
    put(volume, {"big": b"other"})
    output(daemon, "volume", "prune", volume.name)
    collect_old_garbage(daemon)
    assert (first + b"".join(chunks)).count(0) == 30 * MIB


@pytest.mark.long
def test_job_get_fetches_the_save_that_it_has_listed(daemon, volume, tmp_path):
    script = (
        "seq 9000 | tee model >old; until [ -e /tmp/go ]; do sleep 0.1; done; rm old; seq 5 >model"
    )
    job, text = submit(script, volume), "".join(f"{n + 1}\n" for n in range(9000))
    wait_for("its save", lambda: [each.size_bytes for each in job.files()] == [len(text)] * 2)

    def disturb(_transfer):
        observer.transferring.side_effect = None
        output(daemon, "exec", job.object_id, "--", "touch", "/tmp/go")
        job.wait(120)
        restart_and_collect(daemon)

    observer = mock.Mock(**{"transferring.side_effect": disturb})
    job_files.download(daemon.client(), job.object_id, tmp_path, observer=observer)
    assert {e.name: e.read_text() for e in tmp_path.iterdir()} == {"model": text, "old": text}
    with pytest.raises(NotFoundError, match="has no save 'other'"):
        route = f"/api/v1/jobs/{job.object_id}/files/batch?save=other"
        daemon.client().request("POST", route, {"paths": ["model"]})


def test_a_draft_that_a_job_has_read_is_replayed_until_the_volume_is_pruned(daemon, volume):
    with writer(daemon, volume) as write:
        write("c")
        reader = submit("tail -c 3 /data/d/3; echo", volume.read_only())
        reader.wait(120)
        write("d")
    commit_often(volume)
    output(daemon, "volume", "delete", volume.name)
    restart_and_collect(daemon)
    output(daemon, "volume", "undelete", volume.name)
    listed = output(daemon, "volume", "versions", volume.name).splitlines()
    assert listed[-1].endswith("1 job (kept while there is room)")
    assert "versions for replays" in output(daemon, "disk")
    assert output(daemon, "job", "replay", reader.object_id, "--wait").split()[-1] == "ccc"
    get = ("volume", "get", volume.name, "d/1", "-", "--version", listed[-1].split()[0])
    assert set(output(daemon, *get)) == {"c"}

    assert "cannot be replayed" in daemon.hostctl("-y", "volume", "prune", volume.name).stderr
    assert "gone because the volume was pruned" in output(daemon, "job", "show", reader.object_id)
    with pytest.raises(NotFoundError, match="the volume was pruned"):
        reader.replay()


@pytest.fixture
def small_host(tmp_path):
    disk = tmp_path / "disk"
    disk.mkdir()
    subprocess.run(["truncate", "-s", "2G", tmp_path / "image"], check=True)
    subprocess.run(["mkfs.ext4", "-q", "-m0", tmp_path / "image"], check=True)
    subprocess.run(["mount", "-o", "loop", tmp_path / "image", disk], check=True)
    try:
        with tempfile.TemporaryDirectory(dir=CACHE) as linked:
            key, image = copy_base_image(Path(linked))
            subprocess.run(["cp", "-a", linked, disk / "data"], check=True)
        asyncio.run(record_layers(disk / "data", {key: image}))
        with DaemonProcess(disk / "data", **{"cache.keep_free_bytes": 130 * MIB}) as host:
            yield host
    finally:
        subprocess.run(["umount", disk], check=True)
        (tmp_path / "image").unlink()


@pytest.mark.long
def test_the_oldest_versions_that_free_space_give_way_on_a_short_disk(small_host):
    host, client = small_host, small_host.client()
    small, large = (hostd.Volume.from_name(e, create_if_missing=True, client=client) for e in "sl")

    def run(script, volume):
        job = submit(script, volume, client=client)
        assert job.wait(120)["state"] == "succeeded"
        return job

    def gone():
        return [name for name, job in jobs.items() if job.provenance()["volumes"][0]["is_gone"]]

    def free_bytes():
        return shutil.disk_usage(host.data_dir).free

    put(small, {"rows": b"1"})
    jobs = {"small": run("true", small)}
    replace = "rm -f /data/model; head -c 60M /dev/urandom >/data/model"
    run(replace, large)
    jobs |= {name: run(replace, large) for name in ("kept", "older", "newer")}
    jobs["kept"].keep()
    put(small, {"tick": b""})
    host.kill9()
    retire_earlier_versions(host)
    host.start()
    collect_old_garbage(host)
    assert gone() == []

    subprocess.run(
        ["fallocate", "-l", str(free_bytes() - 115 * MIB), host.data_dir / "filler"], check=True
    )
    wait_for("room", lambda: free_bytes() > 160 * MIB)
    assert gone() == ["older"]
    assert "was short of disk space" in output(host, "job", "show", jobs["older"].object_id)

    upload = {"new": os.urandom(100 * MIB)}
    with suppress(StorageFullError):
        put(small, upload)
    wait_for("room for the upload", lambda: put(small, upload) is None)
    assert gone() == ["older", "newer"]
