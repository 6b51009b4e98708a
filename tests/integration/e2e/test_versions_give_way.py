"""A host that is short of disk space releases versions for replays, but never a kept job's."""

import asyncio
import tempfile
from pathlib import Path

import pytest

import hostd
from tests.cluster.lab import give_base_image, wait_for
from tests.daemon_process import CACHE, DaemonProcess
from tests.support.volume_history import retire_earlier_versions

pytestmark = pytest.mark.root

MODEL_BYTES = 3 << 20


@pytest.fixture
def host():
    with tempfile.TemporaryDirectory(dir=CACHE) as top:
        asyncio.run(give_base_image(Path(top)))
        with DaemonProcess(Path(top)) as made:
            yield made


def test_only_the_version_of_a_job_that_is_not_kept_is_released(host):
    client = host.client()
    volume = hostd.Volume.from_name("data", create_if_missing=True, client=client)

    def replace_model():
        """A job writes it, since a recent upload would stay in any case."""
        script = f"rm -f /data/model; head -c {MODEL_BYTES} /dev/urandom >/data/model"
        options = {"volumes": {"/data": volume}, "no_files": True, "client": client}
        job = hostd.Job.submit("sh", "-c", script, **options)
        assert job.wait(120)["state"] == "succeeded"
        return job

    replace_model()
    jobs = {"kept": replace_model(), "ordinary": replace_model()}
    jobs["kept"].keep()
    newest = b"".join(volume.read_file("model"))
    host.stop()
    retire_earlier_versions(host)
    host.start()

    def gone():
        return [name for name, job in jobs.items() if job.provenance()["volumes"][0]["is_gone"]]

    assert gone() == []
    host.stop()
    host.settings["cache.keep_free_bytes"] = 1 << 59  # No disk has this much free.
    host.start()

    assert wait_for("a version is released", gone) == ["ordinary"]
    assert "short of disk space" in host.hostctl("job", "show", jobs["ordinary"].object_id).stdout
    assert b"".join(volume.read_file("model")) == newest
    assert host.hostctl("job", "replay", jobs["kept"].object_id, "--wait").returncode == 0
