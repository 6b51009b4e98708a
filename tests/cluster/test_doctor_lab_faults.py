"""Each step of ``doctor --lab`` that installs nothing fails when its fault is planted."""

import signal
import subprocess

import pytest

from tests.cluster.lab import wait_for
from tests.support.gpu_hosts import GPUHosts, failures

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.long, pytest.mark.whole_image]


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    with GPUHosts(tmp_path_factory.mktemp("faults")) as lab:
        yield lab


def test_the_plan_names_the_builds_for_the_drivers_and_starts_nothing(lab):
    plan = lab.run("doctor", "--lab", "--dry-run", "--device", "cuda").stdout
    assert "PyTorch 2.13.0 for CUDA 12.6" in plan
    assert "vLLM" in plan
    assert "the image own" in lab.run("doctor", "--lab", "--dry-run", "--image=own").stdout
    assert lab.leftovers() == []


def test_a_report_that_cannot_be_written_is_refused_before_the_first_step(lab):
    done = lab.old.hostctl("doctor", "--lab", "--only=disks", "--report", str(lab.work))
    assert "name another file with --report" in done.stderr
    assert "[1/1]" not in done.stderr


def test_a_gpu_that_computes_wrongly_fails_every_way_to_start_work(lab):
    with lab.drivers[0].with_fault("WRONG"), lab.drivers[1].with_fault("WRONG"):
        found = lab.doctor("--only=gpus,starts", status=1, env=lab.with_slurm())
    assert found["steps"] == {"gpus": "failed", "starts": "failed"}
    starts = [each["found"] for each in found["items"] if each["id"] == "starts"]
    assert len(starts) == 10
    assert [each for each in starts if "gives wrong results" not in each] == []
    wait_for("the end of its work", lambda: not lab.leftovers())


@pytest.mark.parametrize(
    ("match", "remedy"),
    [("udp dport 7901", "UDP port 7901"), ("udp dport 7901 meta length > 1200", "same MTU")],
)
def test_a_link_that_drops_packets(lab, match, remedy):
    with lab.dropping(match):
        assert remedy in failures(lab.doctor("--only=links", status=1))


def test_a_step_that_hangs_ends_at_its_time_limit_and_the_next_one_runs(lab):
    with lab.drivers[0].with_fault("HANGS"):
        found = lab.doctor("--only=gpus,reduce-hosts", "--skip=install", "--time-limit=8", status=1)
    assert "the time limit of 8s" in failures(found)
    assert found["steps"] == {"gpus": "failed", "reduce-hosts": "skipped"}
    wait_for("the end of its work", lambda: not lab.leftovers())


def test_ctrl_c_leaves_a_report_and_no_work(lab):
    command = lab.command("doctor", "--lab", "--only=starts", "--report", lab.work / "report.txt")
    with (
        lab.drivers[0].with_fault("HANGS"),
        lab.drivers[1].with_fault("HANGS"),
        subprocess.Popen(command, env=lab.old.environ) as doctor,
    ):
        wait_for("its job", lambda: any(each["holders"] for each in lab.get("gpus")))
        doctor.send_signal(signal.SIGINT)
        assert doctor.wait(120) == 130
    assert "starts: unfinished" in lab.report
    assert lab.leftovers() == []


def test_a_live_volume_that_cannot_be_written(lab):
    (top := lab.old.data_dir / "live-volumes").mkdir(exist_ok=True)
    inside = ["nsenter", f"--target={lab.old.process.pid}", "--mount"]
    subprocess.run([*inside, "mount", "--bind", "-o", "ro", top, top], check=True, timeout=30)
    try:
        assert "Read-only" in failures(lab.doctor("--only=live-volume", status=1))
    finally:
        subprocess.run([*inside, "umount", top], check=True, timeout=30)


def test_a_registry_that_does_not_answer(lab):
    assert "build.registries" in failures(lab.doctor("--only=registry", status=1))


def test_an_index_without_the_build_fails_the_installation_and_skips_what_needs_it(lab):
    found = lab.doctor("--only=torch", "--device=cuda", status=1)
    assert found["steps"] == {"install": "failed", "torch": "skipped"}
    assert "No matching distribution found" in failures(found)


def test_gpus_in_use_are_skipped_and_their_work_goes_on(lab):
    options = ("--no-files", "--gpus=1", "--cpu=0.1", "--array=1-3", "--grace=0")
    job = lab.run("submit", *options, "sleep", 900).stdout.strip()
    wait_for("all GPUs", lambda: all(each["holders"] for each in lab.get("gpus")))
    before = [each["container_id"] for each in lab.get("gpus")]
    found = lab.doctor("--only=gpus,starts,torch,reduce-cards", "--skip=install")
    assert set(found["steps"].values()) == {"skipped"}
    assert [each["container_id"] for each in lab.get("gpus")] == before
    lab.run("job", "cancel", job)


def test_a_host_that_is_cut_off(lab):
    with lab.dropping("iifname eth0"):
        wait_for("its loss", lambda: not all(each["is_connected"] for each in lab.get("hosts")))
        found = lab.doctor("--only=hosts,links", status=1)
    assert f"{lab.names[1]}: it is not connected" in failures(found)
    assert found["steps"]["links"] == "skipped"
