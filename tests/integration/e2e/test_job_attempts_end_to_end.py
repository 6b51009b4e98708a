"""A job's attempts on their host: each kind of end, its files and its log, in real containers."""

import json
import os
import shutil
import signal
import time

import psutil
import pytest

from hostd.errors import NotFoundError
from hostd.sdk.logs import read_lines
from hostd.sdk.submission.job_files import download, list_files
from tests.cluster.lab import wait_for

SETTINGS = {"runtime.log_bytes_max": 2**20}
IDLES = "echo ready; while :; do sleep 0.1; done"


class Job:
    def __init__(self, daemon, job_id):
        self.client, self.id = daemon.client(), job_id

    def shown(self):
        return self.client.request("GET", f"/api/v1/jobs/{self.id}")

    def ended(self):
        shown = self.client.request("GET", f"/api/v1/jobs/{self.id}?wait_s=55", timeout=60)
        assert shown["ended_at_us"], shown
        return shown

    def end(self):
        last = self.ended()["attempts"][-1]
        return last["outcome"], last["exit_status"], last["reason"]

    def post(self, verb):
        self.client.request("POST", f"/api/v1/jobs/{self.id}/{verb}")

    def log(self, ref=None, *, follow=False):
        lines = read_lines(self.client, ref or self.id, tail=1_000_000, follow=follow)
        return [each["text"] for each in lines]

    def ready(self, times=1):
        wait_for("it is ready", lambda: self.log().count("ready") == times)
        return self

    def files(self):
        return {each.path for each in list_files(self.client, self.id) if each.type != "directory"}


@pytest.fixture(scope="module")
def image(daemon):
    planned = daemon.hostctl("submit", "-o", "id", "--no-files", "--", "true")
    assert planned.returncode == 0, planned.stderr
    return Job(daemon, planned.stdout.strip()).ended()["image_id"]


@pytest.fixture
def submit(daemon, image):
    def run(*command, **options):
        words = list(command) if len(command) > 1 else ["bash", "-c", *command]
        body = {"name": "test", "image_id": image, "command": words, "cpu": 0.1, **options}
        return Job(daemon, daemon.client().request("POST", "/api/v1/jobs", body)["id"])

    return run


def process_of(job):
    """Its command's own process."""
    [init] = [
        each
        for each in psutil.process_iter(["cmdline", "environ"])
        if (each.info["cmdline"] or [""])[0] == "/run/hostd/init"
        and (each.info["environ"] or {}).get("HOSTD_JOB_ID") == job.id
    ]
    return init.children()[0]


def test_ends_are_named_in_the_users_terms(submit):
    jobs = [
        submit("exit 3"),
        submit("nothing", "here"),
        submit("/etc/passwd", "x"),
        submit("kill -SEGV $$"),
        submit("touch early; exec python3 -c \"b'x' * (900 << 20)\"", memory_mib=64),
        submit("trap 'exit 0' TERM; sleep 60 & wait", time_s=1, time_text="0:01"),
    ]
    assert [each.end() for each in jobs] == [
        ("failed", 3, "ended with exit status 3"),
        ("failed", 127, "ended with exit status 127: nothing: No such file or directory"),
        ("failed", 126, "ended with exit status 126: /etc/passwd: Permission denied"),
        ("failed", 139, "ended with exit status 139: killed by SIGSEGV (Segmentation fault)"),
        ("out_of_memory", 137,
         "ran out of memory at a peak of 64 MiB, with --memory 64M; submit it with more"),
        ("timed_out", 0, "reached its time limit, --time 0:01"),
    ]  # fmt: skip
    assert jobs[0].log() == []
    assert [each.log()[-1] for each in jobs[1:]] == [f"the job {e.end()[2]}" for e in jobs[1:]]
    assert jobs[4].files() == {"early"}


def test_a_job_that_cannot_start_by_its_own_fault_fails(submit):
    outcome, _, reason = submit("true", directory="/etc/passwd").end()
    assert (outcome, "/etc/passwd of the image is no directory" in reason) == ("failed", True)


def test_a_job_knows_itself_and_imports_hostd_behind_its_own_packages(submit):
    code = (
        "import hostd, cloudpickle, os, json; print(json.dumps([cloudpickle.OWN, {**os.environ}]))"
    )
    script = f"mkdir lib; echo OWN = 1 > lib/cloudpickle.py; python3 -c '{code}'"
    script += "; PYTHONPATH=other python3 -c 'import hostd'"
    job = submit(script, env={"PYTHONPATH": "/root/lib"}, array="7", cpu=None)
    [line] = job.log(follow=True)
    own, env = json.loads(line)
    names = ("HOSTD_JOB_ID", "HOSTD_JOB_NAME", "HOSTD_ATTEMPT", "HOSTD_ARRAY_INDEX")
    assert (own, *map(env.get, names)) == (1, job.id, "test", "1", "7")
    assert (env["PYTHONUNBUFFERED"], env.get("OMP_NUM_THREADS")) == ("1", None)


def test_a_stop_waits_for_all_processes_and_kills_those_that_stay(submit):
    child = f"trap 'sleep 0.5; echo 1 > $HOSTD_OUTPUT/last; exit' TERM; {IDLES}"
    patient = submit("sh", "-c", 'setsid sh -c "$0" & wait', child).ready()
    deaf = submit(f"trap '' TERM; touch early; {IDLES}", grace_s=0.2).ready()
    for job in (patient, deaf):
        job.post("cancel")
    assert (patient.end()[0], patient.files()) == ("cancelled", {"last"})
    assert (deaf.end()[:2], deaf.files()) == (("cancelled", 137), {"early"})
    assert "the job was killed: it still ran after SIGTERM and --grace 0.2s" in deaf.log()
    assert deaf.log()[-1].startswith("the job was cancelled")


def test_the_next_attempt_begins_with_the_files_and_the_deletions(submit, daemon, tmp_path):
    script = """
    case $HOSTD_ATTEMPT in
    1) rm -r default/ skel/.bashrc; mkdir default; echo a > default/new; chmod 600 passwd
       mv apt moved; ln -s passwd link; seq 9999 > big; echo 1 | tee gone $HOSTD_OUTPUT/passwd;;
    2) rm gone; touch -d @1500000000 big; echo 2 >> $HOSTD_OUTPUT/passwd;;
    esac
    find . $HOSTD_OUTPUT -type f ! -name hosts -printf '%p %m %s %T@\\n' -o -printf '%p %l\\n' |
        sort | md5sum
    test $HOSTD_ATTEMPT = 3
    """
    job = submit(script, directory="/etc", retries=2)
    lines = [line for line in job.log(follow=True) if not line.startswith("attempt")]
    assert job.end()[0] == "succeeded"
    assert lines[0] == "1"
    lines = [each for each in lines if "has replaced or deleted" not in each]
    assert lines[1] != lines[2] == lines[3]
    assert {"default/new", "passwd", "link", "big", "hostd-output/passwd"} == {
        path for path in job.files() if not path.startswith("moved/")
    }
    got = daemon.hostctl("job", "get", job.id, "--to", str(tmp_path))
    assert got.returncode == 0, got.stderr
    assert (tmp_path / "big").stat().st_mtime == 1_500_000_000
    assert (tmp_path / "passwd").read_text().startswith("root:")
    assert (tmp_path / "passwd").stat().st_mode & 0o777 == 0o600
    assert os.readlink(tmp_path / "link") == "passwd"
    assert (tmp_path / "moved/apt.conf.d").is_dir()
    assert download(job.client, job.id, tmp_path).written == []

    route = f"/api/v1/calls/{job.id}/artifacts"
    assert [each["path"] for each in job.client.request("GET", route)["items"]] == ["passwd"]
    link = job.client.request("POST", f"{route}/links", {"path": "passwd"})
    assert job.client.read(link["path"]) == b"1\n2\n"
    with pytest.raises(NotFoundError, match="has written no file 'gone'"):
        list_files(job.client, job.id, "gone")


def test_an_array_has_a_log_and_files_for_each_task(submit, daemon):
    first = submit(IDLES)
    script = "echo task $HOSTD_ARRAY_INDEX | tee $HOSTD_OUTPUT/said"
    job = submit(script, array="3,5", dependency=f"afterany:{first.id}")
    assert job.log() == []
    following = job.client.lines("GET", f"/api/v1/logs/{job.id}?follow=1")
    first.post("cancel")
    assert {(e["input"], e["text"]) for e in following} == {(3, "task 3"), (5, "task 5")}
    container = job.ended()["attempts"][0]["container_id"]
    assert (job.log(f"{job.id}_5"), job.log(container, follow=True)) == (["task 5"], ["task 3"])
    assert (
        sorted(job.log("ap" + job.id[2:])) == sorted(job.log(job.id[:-2])) == ["task 3", "task 5"]
    )
    assert (job.files(), Job(daemon, f"{job.id}_5").files()) == ({"3/said", "5/said"}, {"said"})
    assert job.client.read(f"/api/v1/jobs/{job.id}/files/content?path=5/said") == b"task 5\n"
    with pytest.raises(NotFoundError, match="has no task 4"):
        job.log(f"{job.id}_4")


def test_a_job_that_ends_while_no_daemon_runs_keeps_its_status_output_and_files(submit, daemon):
    ending = submit(f"trap 'echo last; touch late; exit 9' USR1; {IDLES}").ready()
    running = submit(f"trap 'python3 -c \"import hostd.sdk.logs\"; exit' USR1; {IDLES}").ready()
    ends, stays = process_of(ending), process_of(running)
    daemon.kill9()
    ends.send_signal(signal.SIGUSR1)
    wait_for("its end", lambda: not ends.is_running())
    daemon.start()
    assert ending.end() == ("failed", 9, "ended with exit status 9; its last message was: last")
    assert (ending.log(), ending.files()) == (["ready", "last"], {"late"})
    assert process_of(running) == stays
    stays.send_signal(signal.SIGUSR1)
    assert ([each["outcome"] for each in running.ended()["attempts"]], running.log()) == (
        ["succeeded"], ["ready"],
    )  # fmt: skip


@pytest.mark.long
def test_a_stop_and_a_time_limit_go_on_after_a_kill(submit, daemon):
    stopped = submit(f"trap 'echo asked' TERM; {IDLES}", grace_s=6).ready()
    limited = submit(IDLES, time_s=6).ready()
    stopped.post("cancel")
    wait_for("the signal", lambda: "asked" in stopped.log())
    daemon.kill9()
    daemon.start()
    assert (stopped.end()[:2], stopped.log().count("asked")) == (("cancelled", 137), 1)
    assert (limited.end()[0], len(limited.shown()["attempts"])) == ("timed_out", 1)


@pytest.mark.long
def test_a_daemon_that_stops_interrupts_its_jobs_and_they_go_on_from_their_files(submit, daemon):
    job = submit(f"cat saved && exit; trap 'sleep 1; echo 42 > saved; exit' TERM; {IDLES}").ready()
    assert daemon.stop() == 0
    daemon.start()
    assert [each["outcome"] for each in job.ended()["attempts"]] == ["interrupted", "succeeded"]
    assert "the job was interrupted: hostd was stopped on its host" in job.log()
    assert job.log()[-1] == "42"


@pytest.mark.long
def test_files_are_saved_while_it_runs_and_when_its_container_is_gone(submit, daemon):
    script = f"ls second && exit; touch first; trap 'touch second; echo done' USR1; {IDLES}"
    job = submit(script, is_resumable=True).ready()
    wait_for("a save", lambda: job.files() == {"first"})
    process = process_of(job)
    init, shim = process.parents()[:2]
    process.send_signal(signal.SIGUSR1)
    wait_for("its second file", lambda: "done" in job.log())
    daemon.kill9()
    for each in (shim, init):
        each.kill()
    wait_for("its end", lambda: not process.is_running())
    daemon.start()
    assert [each["outcome"] for each in job.ended()["attempts"]] == ["lost", "succeeded"]


@pytest.mark.long
@pytest.mark.parametrize(
    ("option", "told"), [("USR1@4", {"script", "child"}), ("B:USR1@4", {"script"})]
)
def test_its_signal_comes_before_the_time_limit(submit, option, told):
    waits = "while :; do sleep 0.1 & wait $!; done"
    script = f"(trap 'echo child' USR1; {waits}) & trap 'echo script' USR1; {waits}"
    job = submit(script, time_s=6, signal=option)
    assert job.end()[0] == "timed_out"
    assert set(job.log()) & {"script", "child"} == told


@pytest.mark.long
def test_a_log_beyond_the_limit_has_its_end_also_after_a_kill(submit, daemon):
    job = submit("seq 50000; echo ready; printf '10%%\\r20%%'; exec sleep 3600").ready()
    wait_for("the bar", lambda: job.log()[-1] == "20%")
    daemon.kill9()
    daemon.start()
    lines = job.log()
    assert (lines[0], lines[-3:]) == ("1", ["50000", "ready", "20%"])
    assert sum(line.startswith("truncated") for line in lines) == 1
    job.post("cancel")
    assert job.log(follow=True)[-1].startswith("the job was cancelled")


@pytest.mark.long
def test_ten_thousand_files_are_kept_and_fetched(submit, tmp_path):
    code = "[open(f'{n}.txt', 'w').write(str(n) * (n % 500)) for n in range(10_000)]"
    job = submit("python3", "-c", code)
    assert job.end()[0] == "succeeded"
    started = time.monotonic()
    assert len(download(job.client, job.id, tmp_path).written) == 10_000
    print(f"fetched in {time.monotonic() - started:.1f} s")
    assert (tmp_path / "9999.txt").read_text() == "9999" * 499


@pytest.mark.long
def test_files_that_cannot_be_saved_stay_on_the_host_and_the_job_fails(submit, daemon):
    job = submit("echo 1 > result; mkdir -p $(printf 'd/%.0s' $(seq 300))")
    outcome, status, reason = job.end()
    assert (outcome, status, "could not be saved" in reason) == ("failed", 0, True)
    [kept] = daemon.data_dir.glob("unsaved/*")
    assert reason.endswith(str(kept))
    assert (kept / "root/result").read_text() == "1\n"
    assert job.log()[-1].endswith(str(kept))
    shutil.rmtree(kept)


@pytest.mark.long
def test_an_image_needs_neither_python_nor_a_shell(daemon, tmp_path):
    shutil.copy(shutil.which("catatonit"), tmp_path / "static")
    (tmp_path / "Dockerfile").write_text("FROM scratch\nCOPY static /static\n")
    words = ("submit", "--wait", "--no-files", "--image", "Dockerfile", "--", "/static", "-V")
    done = daemon.hostctl(*words, cwd=tmp_path)
    assert (done.returncode, "catatonit" in done.stdout) == (0, True), done.stderr
