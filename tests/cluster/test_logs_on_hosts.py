"""A job's log stays on its host, has a copy on another one, and is read through any."""

import shutil
from itertools import islice

import pytest

from tests.cluster.lab import wait_for
from tests.support.backups import back_up
from tests.support.exports import run_export
from tests.support.job_logs import (
    copies_on,
    files_of,
    gated,
    go_on,
    log_of,
    numbers,
    run_flooding_function,
)
from tests.support.small_lab import SmallLab

pytestmark = [pytest.mark.root, pytest.mark.cluster]

SMALL_LOGS = {"runtime.log_bytes_max": 2**18}
FOLLOW = "tail=1000000&follow=1"


def wait_for_line(host, job, text):
    wait_for(f"the line {text}", lambda: text in list(log_of(host, job, "tail=3")))


def assert_rotated(lines, last):
    """Check that the log of ``seq last`` has both ends, and one note that counts the rest."""
    (at,) = (number for number, text in enumerate(lines) if text.startswith("truncated: "))
    assert at > 0
    assert lines[:at] == numbers(1, at)
    assert lines[at + 1 :] == numbers(at + int(lines[at].split()[1]) + 1, last)


def test_a_log_bypasses_the_leader_and_outlives_its_host():
    with SmallLab(3, settings=SMALL_LOGS) as lab:
        lab.wait_safe()
        leader = lab.leader()
        holder, own = (each for each in lab.hosts if each is not leader)
        number = lab.hosts.index(own) + 1

        array = lab.job(number, "echo $HOSTD_ARRAY_INDEX", "--array", "1-3").split()[0]
        assert sorted(log_of(holder, array, FOLLOW)) == numbers(1, 3)

        job = lab.job(number, gated("seq 5000", "seq 5001 5100", "true")).split()[0]
        wait_for_line(holder, job, "5000")
        followed = log_of(holder, job, "tail=1&follow=1")
        assert next(followed) == "5000"
        go_on(holder, job)
        assert list(islice(followed, 100)) == numbers(5001, 5100)
        whole = list(log_of(leader, job))
        assert_rotated(whole, 5100)
        wait_for("the copy", lambda: b'"5100"' in copies_on(holder) + copies_on(leader))
        assert files_of(leader, job) == files_of(holder, job) == []

        with lab.switched_off(number, is_power_cut=False):
            *lines, note = log_of(holder, job)
            assert lines == whole
            assert "last lines may be missing" in note
            shutil.rmtree(own.data_dir / "logs")
        assert any("lost with its host" in each for each in islice(followed, 3))
        followed.close()
        wait_for(
            "the copy is saved", lambda: b'"5100"' not in copies_on(holder) + copies_on(leader)
        )
        assert list(log_of(leader, job))[: len(whole)] == whole


@pytest.mark.long
def test_a_functions_flood_is_whole_in_the_log_of_its_call():
    with SmallLab(2, has_base_image=True) as lab:
        for number in (1, 2):
            call = run_flooding_function(lab, number, 12_000)
            assert list(log_of(lab.host(2), call)) == [""] * 12_000 + ["last line"]


@pytest.mark.long
def test_rotated_logs_are_exported_from_a_backup_from_their_host_and_from_a_copy(tmp_path):
    def exported(source, job):
        target = tmp_path / f"from-{source.name}"
        done = run_export(source, "--to", target)
        found = list(target.glob(f"*/jobs/*{job}/logs/*"))
        assert found, done.stderr
        return found[0].read_text().splitlines()

    with SmallLab(2, settings=SMALL_LOGS) as lab:
        holder = lab.host(1)
        ended, running = (lab.job(2, f"seq 5000; sleep {s}").split()[0] for s in (0, 600))
        wait_for("its end", lambda: lab.api("GET", f"/jobs/{ended}")["state"] == "succeeded")
        last_line = f'"5000","call_id":"{running}"'.encode()
        wait_for("the copy", lambda: last_line in copies_on(holder))
        (tmp_path / "passphrase").write_text("a passphrase for this test")
        back_up(holder, tmp_path, "backup")
        assert_rotated(exported(tmp_path / "backup", ended), 5000)
        for host in lab.hosts:
            host.kill9()
            try:
                assert_rotated(exported(host.data_dir, running), 5000)
            finally:
                host.start()
