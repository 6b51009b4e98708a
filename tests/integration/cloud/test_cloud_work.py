"""Work that waits for a pool, on a real daemon. The instances have no address, and never boot."""

import io
import os
import warnings
from functools import partial

import pytest

import hostd
from hostd.sdk.cloud_wishes import warn_if_unmatched
from tests.cluster.lab import wait_for
from tests.daemon_process import DaemonProcess, free_port, shared_data_dir
from tests.fakes.clouds import fake_cloud

pytestmark = [pytest.mark.root, pytest.mark.slow, pytest.mark.long]


def test_a_job_is_told_each_step_and_a_killed_leader_forgets_no_instance(tmp_path):
    settings = {"peer.listen": f"127.0.0.1:{free_port()}", "peer.advertise": "127.0.0.1"}
    with fake_cloud("gcp") as cloud, DaemonProcess(shared_data_dir(), **settings) as daemon:

        def hostctl(*words, status=0, **options):
            done = daemon.hostctl(*words, cwd=tmp_path, **options)
            assert done.returncode == status, done.stdout + done.stderr
            return done.stderr if status else done.stdout.strip()

        def get(path):
            return daemon.client().request("GET", f"/api/v1/{path}")

        def wait_told(words):
            wait_for(words, lambda: words in get(f"jobs/{job}")["reason"])

        (tmp_path / "job.sh").write_text("#HOSTD --cloud only\ntrue\n")
        assert "there is no pool" in daemon.hostctl("submit", "job.sh", cwd=tmp_path).stderr
        assert "never, auto or only" in hostctl("submit", "--cloud", "aws", "true", status=2)
        with pytest.warns(UserWarning, match="no cloud pool for cloud=gcp"):
            warn_if_unmatched({"cloud": "gcp"}, daemon.client())
        words, variables = cloud.add_arguments(tmp_path)
        hostctl("cloud", "add", "p", *words, "--max", "1", "--budget-day", "9", env=variables)
        wish = {"cloud": "gcp", "regions": [cloud.region[:2]]}
        with warnings.catch_warnings(action="error"):
            warn_if_unmatched(wish, daemon.client())
        with pytest.warns(UserWarning, match="no cloud pool for region=ap"):
            warn_if_unmatched({"regions": ["ap"]}, daemon.client())

        cloud.refuse("setup")
        job = hostctl("submit", "job.sh")
        wait_told("pool p is paused: the cloud refused a launch")
        assert "pool p is paused" in daemon.hostctl("cluster", "check").stdout
        hostctl("cloud", "set", "p", "--budget-day", "0.01")
        hostctl("cloud", "resume", "p")
        wait_told("budget used up in pool p")
        hostctl("cloud", "set", "p", "--budget-day", "9")
        wait_told("instance booting")
        assert "s of about 90" in hostctl("explain", job)
        (launch,) = wait_for("the launch", cloud.alive)

        daemon.kill9()
        daemon.start()
        wait_told("instance booting")
        hostctl("cloud", "remove", "p", "--yes")
        wait_for("the pool is forgotten", lambda: not get("cloud/pools")["items"])
        assert (cloud.alive(), len(cloud.machines)) == ([], 1)
        assert get(f"cloud/launches/{launch}")["reason"] == "its pool is being removed"
        assert get("cloud/costs")["days"][-1]["dollars"] > 0
        wait_told("no pool has a machine for it")
        hostctl("job", "cancel", job)


def test_explain_shows_the_copying_of_a_volume_or_of_its_mounted_directory(tmp_path, monkeypatch):
    settings = {"peer.listen": f"127.0.0.1:{free_port()}", "peer.advertise": "127.0.0.1"}
    with fake_cloud("gcp") as cloud, DaemonProcess(shared_data_dir(), **settings) as daemon:
        monkeypatch.setenv("HOSTD_SOCKET", str(daemon.socket))
        words, variables = cloud.add_arguments(tmp_path)
        words += "--max", "1", "--budget-day", "9", "--burst-after", "1h"
        daemon.hostctl("cloud", "add", "p", *words, env=variables, check=True)
        volume = hostd.Volume.from_name("shards", create_if_missing=True)
        with volume.batch_upload() as upload:
            for name in ("train/a", "test/b"):
                upload.put_file(io.BytesIO(bytes(24 << 20)), name)
        options = {"cpu": os.cpu_count(), "no_files": True, "time": 600}
        jobs = [hostd.Job.submit("sleep", "600", cloud="never", **options)]
        for mount, told in (
            (volume, "4s are for copying 48 MiB of volumes at the assumed 11.9 MiB/s"),
            (volume.with_mount_options(sub_path="train"), "2s are for copying 24 MiB"),
        ):
            jobs.append(hostd.Job.submit("true", volumes={"/v": mount}, **options))
            explain = partial(daemon.hostctl, "explain", jobs[-1].object_id)
            wait_for(
                told, lambda explain=explain, told=told: told in explain().stdout, deadline_s=60
            )
        for job in reversed(jobs):
            job.cancel()
        assert cloud.machines == []
