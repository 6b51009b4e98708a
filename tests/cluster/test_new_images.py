"""A job starts on an image that has one copy, and gets another image if that copy is lost."""

import pytest

from tests.cluster.lab import wait_for
from tests.support.small_lab import SmallLab

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.long]
MARK = ("cat", "/mark")


def submit(lab, *words, megabytes=0):
    """Queue a job on a new image, whose file /mark is different after each build."""
    step = f"head -c {megabytes * 10**6 + 9000} /dev/urandom > /big && md5sum /big > /mark"
    (lab.work / "Dockerfile").write_text(f"FROM box\nRUN {step}\n")
    return lab.ctl("submit", "--no-files", "--image", "Dockerfile", "--cpu", "0.1", *words).strip()


def job_of(lab, job):
    return lab.api("GET", f"/jobs/{job}")


def new_images(lab):
    found = lab.api("GET", "/cluster/check")["items"]
    return "".join(each["found"] for each in found if each["id"] == "new_images")


def slow_links(lab, mbit_per_s):
    for number in (2, 3):
        lab.throttle(number, mbit_per_s)


def wait_until_settled(lab):
    lab.wait_safe()
    lab.wait_for_copies()
    assert lab.leader() is lab.host(1)


def test_a_job_ends_while_its_image_is_copied_and_other_uses_wait():
    with SmallLab(3) as lab:
        wait_until_settled(lab)
        slow_links(lab, 2)
        job = submit(lab, *MARK, megabytes=100)
        assert "/big" in lab.ctl("attach", job)
        ended = job_of(lab, job)
        assert ended["attempts"][0]["host_id"] == lab.id(1)
        assert ended["image_id"] in new_images(lab)

        second = submit(lab, *MARK, megabytes=100)
        assert lab.ctl("attach", second) == lab.ctl("attach", job)
        assert new_images(lab)

        waiting = [
            lab.host(1).begin("job", "keep", job),
            lab.host(1).begin("build", "--name", "named", str(lab.work)),
        ]
        try:
            lab.ctl("attach", submit(lab, *MARK, megabytes=100))
            assert [each.poll() for each in waiting] == [None, None]
            slow_links(lab, None)
            assert [each.wait(300) for each in waiting] == [0, 0]
        finally:
            for each in waiting:
                each.kill()
                each.wait()
        assert not new_images(lab)


def assert_built_again(lab, job, lost):
    done = lab.try_ctl("attach", job)
    assert "/big" in done.stdout, done.stderr
    assert f"image {lost} was lost and has been built again" in done.stderr
    assert job_of(lab, job)["image_id"] != lost
    return done.stdout


def test_a_waiting_job_gets_a_new_image_when_the_only_holder_is_removed():
    with SmallLab(3) as lab:
        wait_until_settled(lab)
        slow_links(lab, 2)
        job = submit(lab, "--hold", *MARK, megabytes=60)
        lost, gone = job_of(lab, job)["image_id"], lab.id(1)
        lab.host(1).kill9()
        slow_links(lab, None)
        remove = "-y", "host", "remove", "--force", gone
        wait_for("the removal", lambda: lab.try_ctl(*remove).returncode == 0)
        lab.ctl("job", "release", job)
        output = assert_built_again(lab, job, lost)

        replay = lab.try_ctl("job", "replay", job)
        assert "was lost and has been built again" in replay.stderr
        assert lab.ctl("attach", replay.stdout.strip()) == output


def test_a_running_job_goes_on_with_a_new_image_when_its_host_stays_away():
    with SmallLab(3) as lab:
        wait_until_settled(lab)
        slow_links(lab, 2)
        lab.throttle(1, 2)  # On a busy machine, another host may lead and build by now.
        script = "echo begun; [ $HOSTD_ATTEMPT = 1 ] && sleep 9999; cat /mark"
        job = submit(lab, "sh", "-c", script, megabytes=60)
        wait_for("the first attempt", lambda: "begun" in lab.ctl("logs", job))
        lost = job_of(lab, job)["image_id"]
        numbers = {lab.id(number): number for number in (1, 2, 3)}
        holder = numbers[job_of(lab, job)["attempts"][0]["host_id"]]
        with lab.switched_off(holder, is_power_cut=False):
            slow_links(lab, None)
            lab.throttle(1, None)
            assert_built_again(lab, job, lost)


def test_a_job_fails_with_the_reason_if_its_image_cannot_be_built_again():
    with SmallLab(1) as lab:
        job = submit(lab, *MARK)
        lab.ctl("attach", job)
        image = job_of(lab, job)["image_id"]
        lab.blob_path(1, (lab.work / "box/bin/busybox").read_bytes()).unlink()
        lab.ctl("job", "rerun", job)
        done = lab.try_ctl("attach", job)
        assert done.returncode != 0
        assert f"its image {image} is lost, and cannot be built again" in done.stderr


def test_a_job_that_reads_a_lost_file_of_its_image_runs_again_without_a_retry():
    with SmallLab(2, settings={"peer.replicas": 1}) as lab:
        script = "echo begun; until [ -e /tmp/go -o $HOSTD_ATTEMPT = 2 ]; do sleep 0.1; done"
        place = "--host", lab.id(2)
        job = submit(lab, *place, "sh", "-c", f"{script}; md5sum /big", megabytes=1)
        wait_for("the first attempt", lambda: "begun" in lab.ctl("logs", job))
        lost = job_of(lab, job)["image_id"]
        wait_for("the image's copies", lambda: not new_images(lab))
        for host in lab.hosts:
            for path in host.data_dir.glob("cas/objects/*/*"):
                if path.stat().st_size == 10**6 + 9000:
                    path.unlink()
        lab.try_ctl("exec", job, "--", "touch", "/tmp/go")

        assert_built_again(lab, job, lost)
        outcomes = [each["outcome"] for each in job_of(lab, job)["attempts"]]
        assert outcomes == ["interrupted", "succeeded"]
