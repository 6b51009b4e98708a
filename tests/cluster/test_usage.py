"""Usage, curves and /metrics of a job that runs on another host than the leader."""

from __future__ import annotations

import signal

import pytest

from tests.base_image import copy_base_image
from tests.cluster.lab import Lab, wait_for
from tests.gpu_lab import give_gpus

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.long]


def test_a_job_is_counted_and_drawn_across_a_restart_of_its_daemon(tmp_path):
    lab = Lab(2)
    first, second = lab.hosts
    copy_base_image(second.data_dir)
    plain = second.prefix
    give_gpus(second, tmp_path)
    second.prefix = [*plain, *second.prefix]
    (work := tmp_path / "work").mkdir()

    def get(path):
        return first.client().request("GET", f"/api/v1/{path}")

    def started_us():
        return second.client().request("GET", "/api/v1/status")["started_at_us"]

    def points():
        return [each for curves in get(f"jobs/{job}/curves")["items"] for each in curves["at_us"]]

    with lab:
        second.prefix = plain  # The driver is there already.
        lab.join_all()
        wait_for("the GPUs", lambda: any(each["use"] for each in get("gpus")["items"]))
        job = first.hostctl("submit", "--gpus", "2", "sleep", "600", cwd=work).stdout.strip()
        wait_for("a curve", lambda: len(points()) >= 2)
        wait_for(
            "a record", lambda: any(row["id"] == "job" for row in get("usage?by=kind")["items"])
        )
        for host in lab.hosts:
            assert host.client().read("/metrics").count(b'kind="job",model="NVIDIA H100') == 2
        before = points()[0]
        began_us = started_us()
        second.process.send_signal(signal.SIGHUP)  # In place: its GPUs are its mount namespace's.
        wait_for("the next daemon", lambda: started_us() != began_us)
        known = len(points())
        wait_for("it goes on", lambda: len(points()) >= known + 2)
        first.client().request("POST", f"/api/v1/jobs/{job}/cancel")
        (attempt,) = get(f"jobs/{job}?wait_s=20")["attempts"]
        ran_s = (attempt["ended_at_us"] - attempt["started_at_us"]) / 1e6

        def held_s():
            (row,) = (each for each in get("usage?by=kind")["items"] if each["id"] == "job")
            assert row["gpu_hours_used"] == pytest.approx(row["gpu_hours_held"] / 2, rel=0.3)
            return row["gpu_hours_held"] * 3600

        # The attempt also has the way to its host, and the saving of its files.
        drawn_s = (points()[-1] - before) / 1e6
        wait_for("all is counted", lambda: held_s() >= 2 * drawn_s)
        assert held_s() <= 2 * ran_s + 0.1
        second.stop()
        assert points()[0] == before, "the state has the curve"
