"""What real containers store when they commit to large volumes and append to files."""

import pytest

import hostd
from tests.integration.e2e.test_submit_end_to_end import until

pytestmark = pytest.mark.long


def test_commits_of_a_container_cost_what_changed_and_others_see_all_of_it(daemon):
    app, volume = hostd.App("costs"), hostd.Volume.from_name("costs", create_if_missing=True)

    @app.function(serialized=True, volumes={"/v": volume})
    def write(first, end):
        for number in range(first, end):
            with open(f"/v/{number}", "w") as file:
                file.write(f"{number:0100}")
        with open("/v/log", "ab") as file:
            file.write(b"%99d\n" % first if first else b"x" * 1_000_000)
        hostd.Volume.from_name("costs").commit()

    @app.function(serialized=True, volumes={"/v": volume})
    def look():
        import os

        hostd.Volume.from_name("costs").reload()
        with open("/v/log", "rb") as file:
            return len(os.listdir("/v")), file.read()

    def stored():
        found = daemon.client().request("GET", f"/api/v1/volumes/{volume.object_id}/usage")
        return found["physical_bytes"] + found["garbage_bytes"]

    def copies():
        texts = (path.read_text() for path in (daemon.data_dir / "images").glob("*.json"))
        return sum(volume.object_id in text and '"patches"' not in text for text in texts)

    log = b"x" * 1_000_000
    with app.run():
        write.remote(0, 1_000)
        before = stored()
        for number in range(1_000, 1_010):
            write.remote(number, number + 1)
            log += b"%99d\n" % number
        assert stored() - before < 10 * 10_000
        assert b"".join(volume.read_file("log")) == log
        assert volume.read_range("log", 999_990, 120) == log[999_990:][:120]
        assert look.remote() == (1_011, log)
        plain = copies()
        for number in range(1_010, 1_014):
            write.remote(number, number + 1)
            assert look.remote()[0] == number + 2
        assert copies() <= plain + 1
        with pytest.raises(hostd.errors.ConflictError, match=r"mounted by .*function .*write"):
            hostd.Volume.delete("costs")
    hostd.Volume.delete("costs")


def test_a_job_that_appends_to_a_file_has_all_of_it_in_its_next_attempt_and_its_end(
    daemon, tmp_path
):
    script = (
        "test -e log && wc -c < log && exit; head -c 100000 /dev/zero > log;"
        " until test -e /tmp/saved; do sleep 0.1; done; echo more >> log; exit 1"
    )
    words = ("-q", "submit", "--resumable", "--retries", "1", "sh", "-c", script)
    job = daemon.hostctl(*words, cwd=tmp_path).stdout.strip()

    def ask(path=""):
        return daemon.client().request("GET", f"/api/v1/jobs/{job}{path}")

    until(lambda: [each for each in ask("/files")["items"] if each["size_bytes"] == 100_000])
    (daemon.run_dir / "rootfs" / ask()["attempts"][0]["container_id"] / "tmp/saved").touch()
    until(lambda: ask()["state"] == "succeeded")
    assert "100005" in daemon.hostctl("logs", job).stdout
    assert [each["size_bytes"] for each in ask("/files")["items"]] == [100_005]


def test_what_a_job_wrote_beyond_the_quota_is_kept_where_its_reason_says(daemon):
    assert daemon.hostctl("volume", "create", "tight").returncode == 0
    assert daemon.hostctl("volume", "quota", "tight", "1M").returncode == 0
    command = ("sh", "-c", "head -c 2000000 /dev/urandom > /v/large")
    done = daemon.hostctl("submit", "--wait", "--no-files", "--volume", "tight:/v", *command)
    assert done.returncode != 0
    assert "hostctl volume conflicts tight" in done.stderr
    assert "large" in daemon.hostctl("volume", "conflicts", "tight").stdout
