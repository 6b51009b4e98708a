"""Volumes travel to the host with the GPU while their jobs wait. The leader alone has the data."""

from __future__ import annotations

import os
import secrets
from contextlib import contextmanager

import psutil
import pytest
from blake3 import blake3

from tests.cluster.jobs import host_id_of
from tests.cluster.lab import Lab, wait_for
from tests.daemon_process import ROOT
from tests.fakes.simulated_driver import SimulatedDriver

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.long]

SIZE = 100_000
SLOW_MBIT = 8
"""The large volume then takes over five minutes, longer than any wait of these tests."""
LARGE_FILES = 3_200
SMALL_DISK_MIB = 1_500


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    made = Lab(2, small_disk_mib=SMALL_DISK_MIB)
    for host in made.hosts:
        host.settings["peer.replicas"] = 1
    made.hosts[1].settings["peer.capacity_bytes"] = 0
    with SimulatedDriver(tmp_path_factory.mktemp("driver"), 1) as driver:
        second = made.hosts[1]
        plain, second.prefix = second.prefix, [*second.prefix, *driver.prefix]
        with made, open(f"/proc/{second.process.pid}/ns/mnt") as machine:
            enter = "nsenter", f"--mount=/proc/{os.getpid()}/fd/{machine.fileno()}"
            second.prefix = [*plain, *enter, "env", "-C", str(ROOT), driver.prefix[-1]]
            made.join_all()
            wait_for("the GPU", lambda: api(made, "GET", "gpus")["items"])
            assert ended(made, submit(made, "--gpu", "1", "true")) == "succeeded"
            yield made


def api(lab, method, path, body=None):
    return lab.hosts[0].client().request(method, f"/api/v1/{path}", body)


def hostctl(lab, *words):
    return lab.hosts[0].hostctl("-q", *words, check=True, timeout_s=300).stdout.strip()


def submit(lab, *words):
    return hostctl(lab, "submit", "--no-files", "--cpu", "0.1", "--grace", "0", *words)


def job(lab, job_id):
    return api(lab, "GET", f"jobs/{job_id}")


def ended(lab, job_id):
    wait_for("its end", lambda: job(lab, job_id)["ended_at_us"])
    return job(lab, job_id)["state"]


def explains(lab, job_id, text):
    def look():
        said = api(lab, "GET", f"explain/{job_id}")["sentence"]
        if text not in said:
            raise OSError(said)  # ``wait_for`` shows it if the text never comes.
        return said

    return wait_for(text, look)


class Volume:
    """Files of random bytes, which only the leader has."""

    def __init__(self, lab, directory, files):
        self.name, self._lab, self._blobs = f"data-{secrets.token_hex(4)}", lab, []
        for number in range(files):
            (directory / str(number)).write_bytes(data := os.urandom(SIZE))
            self._blobs.append(blake3(data).hexdigest())
        hostctl(lab, "volume", "create", self.name)
        hostctl(lab, "volume", "put", self.name, str(directory), "/d")
        for number in range(files):
            (directory / str(number)).unlink()
        self.mount = "--volume", f"{self.name}:/data:ro"
        self.reader = "sh", "-c", f"test $(cat /data/d/* | wc -c) = {files * SIZE}"

    def arrived(self):
        objects = self._lab.hosts[1].data_dir / "cas/objects"
        return sum((objects / each[:2] / each[2:]).exists() for each in self._blobs)


@contextmanager
def slow(lab):
    lab.throttle(2, SLOW_MBIT)
    try:
        yield
    finally:
        lab.throttle(2, None)


def test_the_gpu_serves_others_while_a_volume_travels(lab, tmp_path):
    volume = Volume(lab, tmp_path, LARGE_FILES)
    with slow(lab):
        first = submit(lab, "--gpu", "1", *volume.mount, *volume.reader)
        explains(lab, first, "it takes no GPU until they are there")
        wait_for("the first files", volume.arrived)
        assert ended(lab, submit(lab, "--gpu", "1", "true")) == "succeeded"
        assert job(lab, first)["state"] == "queued"

        hostctl(lab, "job", "cancel", first)
        again = submit(lab, "--gpu", "1", *volume.mount, "sleep", "600")
        explains(lab, again, "its volumes are being fetched to")
    wait_for("it runs", lambda: job(lab, again)["state"] == "running")
    assert volume.arrived() == LARGE_FILES  # It has read none of them.
    hostctl(lab, "job", "cancel", again)
    ended(lab, again)


def test_a_volume_is_fetched_while_its_job_waits_for_the_gpu(lab, tmp_path):
    volume = Volume(lab, tmp_path, 100)
    holder = submit(lab, "--gpu", "1", "sleep", "600")
    waiting = submit(lab, "--gpu", "1", *volume.mount, *volume.reader)
    wait_for("all files", lambda: volume.arrived() == 100)
    assert job(lab, waiting)["state"] == "queued"
    hostctl(lab, "job", "cancel", holder)
    assert ended(lab, waiting) == "succeeded"


def test_a_job_goes_to_the_host_that_has_its_volume(lab):
    """The leader has lost its copy, and would be preferred if it had one."""
    second, name, size = host_id_of(lab.hosts[1]), "written", 100_000_001
    hostctl(lab, "volume", "create", name)
    write = "sh", "-c", f"head -c {size} /dev/urandom > /data/file"
    assert (
        ended(lab, submit(lab, "--host", second, "--volume", f"{name}:/data", *write))
        == "succeeded"
    )

    def host_of_a_reader():
        reader = submit(lab, "--volume", f"{name}:/data:ro", "true")
        assert ended(lab, reader) == "succeeded"
        return job(lab, reader)["attempts"][0]["host_id"]

    blobs = lab.hosts[0].data_dir.glob("cas/objects/*/*")
    (copy,) = (each for each in blobs if each.stat().st_size == size)
    lab.throttle(1, SLOW_MBIT)  # The repair then needs over a minute for the copy.
    try:
        copy.unlink()
        # On an overloaded machine the hosts' first answers may come too late for a job.
        wait_for("a reader on the second host", lambda: host_of_a_reader() == second)
    finally:
        lab.throttle(1, None)


def test_a_job_starts_without_a_volume_that_does_not_fit_the_disk(lab, tmp_path):
    volume, data = Volume(lab, tmp_path, LARGE_FILES), lab.hosts[1].data_dir
    with (data / "filler").open("wb") as filler:
        os.posix_fallocate(filler.fileno(), 0, psutil.disk_usage(data).free - LARGE_FILES * SIZE)
    try:
        large = submit(lab, "--gpu", "1", *volume.mount, "sleep", "600")
        wait_for("it runs", lambda: job(lab, large)["state"] == "running")
        explains(lab, large, "a volume does not fit on")
        assert volume.arrived() == 0
        hostctl(lab, "job", "cancel", large)
        ended(lab, large)
    finally:
        lab.free_disk()


def test_an_epoch_without_a_gpu_brings_the_files_that_it_has_not_read_yet(lab, tmp_path):
    volume, second = Volume(lab, tmp_path, 400), host_id_of(lab.hosts[1])
    epoch = "for n in $(seq 0 299); do cat /data/d/$n > /dev/null; sleep 0.1; done; sleep 600"
    reader = submit(lab, "--host", second, *volume.mount, "sh", "-c", epoch)
    wait_for("all files", lambda: volume.arrived() == 400)
    hostctl(lab, "job", "cancel", reader)
    ended(lab, reader)
