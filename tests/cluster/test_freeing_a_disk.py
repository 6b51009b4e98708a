"""A disk fills with results: their owners hear of it, new jobs wait, and purges find them."""

import json
import shutil

import pytest

from tests.cluster.lab import wait_for
from tests.support.small_lab import MIB, SmallLab

pytestmark = [pytest.mark.cluster, pytest.mark.root]


@pytest.fixture(scope="module")
def lab():
    with SmallLab(1, disks={1: 400}) as made:
        yield made


def ended(lab, script):
    job = lab.job(1, script).strip()
    wait_for("its end", lambda: lab.api("GET", f"/jobs/{job}")["ended_at_us"], deadline_s=120)
    return job


def preview(lab, *options):
    found = json.loads(lab.ctl("--json", "job", "purge", "--dry-run", *options))
    return [each["id"] for each in found["items"]], round(found["freed_bytes"] / MIB)


def test_jobs_are_selected_by_age_size_and_state(lab):
    own = "head -c {}m /dev/urandom >own; yes | head -c 4m >same"
    good, bad = ended(lab, own.format(8)), ended(lab, f"{own.format(2)}; exit 1")
    small, kept = ended(lab, "echo 1 >small"), ended(lab, "head -c 9m /dev/urandom >own")
    lab.ctl("job", "keep", kept)

    assert preview(lab) == ([good, bad, small], 14)
    assert preview(lab, "--state", "failed") == ([bad], 2)  # Another job has its file "same".
    assert preview(lab, "--larger-than", "7MiB") == ([good], 8)
    assert preview(lab, "--larger-than", "1MiB", "--files") == ([good, bad], 14)
    assert preview(lab, "--larger-than", "7MiB", "--state", "failed") == ([], 0)
    assert preview(lab, "--older-than", "1h") == ([], 0)
    assert preview(lab, "--earlier-attempts") == ([], 0)
    assert preview(lab, bad, small) == ([bad, small], 2)
    assert lab.try_ctl("job", "purge").returncode == 2

    unasked = lab.try_ctl("job", "purge", "--larger-than", "1MiB")
    assert (unasked.returncode, good in unasked.stdout) == (2, True)
    assert "purging 2 jobs would free 14" in unasked.stderr
    assert "left out as kept or needed by a queued job: 1 job" in unasked.stderr
    lab.ctl("job", "purge", "--larger-than", "1MiB", "--yes")
    assert set(lab.ctl("-o", "id", "job", "list", "--all").split()) == {small, kept}


def test_a_filling_disk_warns_the_owner_and_holds_new_jobs(lab):
    host = lab.host(1)
    large = ended(lab, "head -c 60m /dev/urandom >model")
    assert "is filling" not in lab.ctl("events")
    filler = host.data_dir / "filler"

    def fill():
        """Take all that is free, also what the ended job's layer gives back meanwhile."""
        usage = shutil.disk_usage(host.data_dir)
        reserve = usage.total // 20
        with filler.open("ab") as file:
            file.write(bytes(max(usage.free - reserve - MIB // 2, 0)))
        return lab.api("GET", "/hosts")["items"][0]["usage"]["disk_free_bytes"] < reserve + MIB

    fill()
    wait_for("the warning", lambda: "in jobs' files and logs" in lab.ctl("events"))
    # The warning comes before the disk is full, so it does not show that the leader knows that.
    wait_for("the report of a full disk", fill)
    waiting = lab.job(1, "true").strip()
    wait_for("the reason", lambda: "disk" in lab.api("GET", f"/jobs/{waiting}")["reason"])
    assert "model" in lab.ctl("job", "get", large, "--list")

    lab.ctl("job", "purge", "--larger-than", "50MiB", "--yes")
    filler.unlink()
    wait_for("its run", lambda: lab.api("GET", f"/jobs/{waiting}")["state"] == "succeeded")
