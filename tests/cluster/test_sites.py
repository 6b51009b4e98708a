"""Real guests of one site: they find each other, share traces, and hold up no upgrade."""

from __future__ import annotations

import hashlib
import os

import pytest
from blake3 import blake3

from benchmarks.far_start.link import long_link
from hostd.fs.chunks import BIG_BLOB_MIN
from tests.cluster.guests import _daemon, lab_with_guests
from tests.cluster.lab import wait_for

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.long]

IMPORTS = "import asyncio, decimal, email.parser, http.client, json, sqlite3, unittest"


def test_the_second_guest_gets_a_jobs_first_reads_in_batches_and_an_absent_guest_holds_up_no_upgrade():
    with lab_with_guests("first", "second", "away") as lab:
        first, second, _ = lab.guests.values()

        def run_on(guest):
            where = "--name", "train", "--label", f"place={guest.name}"
            job = lab.hostctl(
                "submit", "-o", "id", "--no-files", *where, "--", "python", "-c", IMPORTS
            )
            path = f"/jobs/{job.strip()}"
            wait_for("its end", lambda: lab.ask("GET", path)["ended_at_us"])
            assert lab.ask("GET", path)["state"] == "succeeded"
            return lab.ask("GET", f"/hosts/{guest.id}/status")["statistics"]["fs"]["fetch"]

        run_on(first)
        wait_for("the trace", lambda: "trace recorded" in lab.daemon.log())
        with _daemon(second.data_dir, second.address, log_level="debug") as neighbour:
            lab.wait_reported("second")
            wait_for("they meet", lambda: f"host={second.id}" in lab.daemon.log())
            assert run_on(second)["batches"] > 0
            assert "source='hosts of this site'" in neighbour.log()

            leader = lab.members[0].client()
            plan = leader.upload("/api/v1/upgrade/plan", iter([b""]))
            assert (plan["hosts"], plan["away"]) == ([], [lab.guests["away"].id])
            listed = {each["id"] for each in lab.ask("GET", "/upgrade")["items"]}
            assert listed.issuperset(each.id for each in lab.guests.values())
            assert "changed" in lab.hostctl("upgrade", "apply")


def test_a_job_on_a_guest_reads_files_that_only_the_nas_has(tmp_path):
    contents = {"small": os.urandom(2_000), "big": os.urandom(BIG_BLOB_MIN + 5)}
    for directory in ("nas", "set"):
        (tmp_path / directory).mkdir()
    for name, content in contents.items():
        (tmp_path / "set" / name).write_bytes(content)
    with lab_with_guests("first") as lab:
        (host,) = lab.members
        host.stop()
        host.settings |= {"peer.bucket": str(tmp_path / "nas"), "peer.bucket_owns": "true"}
        host.start()
        lab.hostctl("volume", "create", "data")
        lab.hostctl("volume", "put", "data", str(tmp_path / "set"), "/", timeout_s=300)
        for content in contents.values():
            digits = blake3(content).hexdigest()
            wait_for("the NAS has it", (tmp_path / "nas/blobs" / digits[:2] / digits[2:]).exists)
            (host.data_dir / "cas/objects" / digits[:2] / digits[2:]).unlink()
        options = "--name", "read", "--label", "place=first", "--volume", "data:/data:ro"
        command = "sh", "-c", "sha256sum /data/set/*"
        lab.hostctl("submit", "--wait", "--no-files", *options, "--", *command, timeout_s=300)
        log = lab.hostctl("logs", "read")
        assert all(hashlib.sha256(each).hexdigest() in log for each in contents.values())


def test_a_submitted_directory_arrives_in_batches_and_explain_names_the_fetching(tmp_path):
    for number in range(1_000):
        (tmp_path / f"{number:04}.txt").write_bytes(os.urandom(3_000))
    (tmp_path / "weights.bin").write_bytes(os.urandom(40 << 20))
    with long_link(0.04, 20) as link, lab_with_guests("first", way_to=link.way_to) as lab:
        script = "cat *.txt | wc -c; cat weights.bin > /dev/null"
        words = "--name", "read", "--label", "place=first", "--", "sh", "-c", script
        lab.hostctl("submit", *words, cwd=tmp_path)
        wait_for("the small files", lambda: "3000000" in lab.hostctl("logs", "read"))
        # The store links each blob into "late" for which a reader has had to wait.
        assert len(list((lab.guests["first"].data_dir / "cas/late").glob("*/*"))) < 200
        wait_for("the cause", lambda: "host is still fetching" in lab.hostctl("explain", "read"))
        lab.hostctl("job", "cancel", "read")
