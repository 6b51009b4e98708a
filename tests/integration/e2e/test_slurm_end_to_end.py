"""Slurm's commands on a real daemon, as two Unix users."""

import json
import os
import signal
import stat
from unittest import mock

import pexpect
import pytest

from tests.cluster.lab import wait_for
from tests.daemon_process import free_port
from tests.slurm_site import ADA, BOB, STAFF, SYSTEM_PATH, one_host, shared_directory

long = pytest.mark.long
LISTEN = f"127.0.0.1:{free_port()}"
ASK = """python3 - <<'END'
import json, socket, sys
link = socket.socket(socket.AF_UNIX)
link.connect({path!r})
body = json.dumps({body!r})
link.sendall(f"{line} HTTP/1.0\\r\\n{header}Content-Length: {{len(body)}}\\r\\n\\r\\n{{body}}".encode())
print(link.makefile().read().partition("\\n\\n")[2])
END"""


@pytest.fixture(scope="module")
def site():
    with shared_directory() as other:
        for name in ("data", "homes", "homes/bob"):
            (other / name).mkdir()
            (other / name).chmod(0o777)
        (other / "homes/bob/diary").touch()
        entries = (f"{other}/data:ro", f"{other}/homes", f"{other}/homes/bob:owner={BOB}")
        (other / "infiniband").mkdir()
        for name in ("uverbs0", "umad0"):
            os.mknod(other / "infiniband" / name, stat.S_IFCHR | 0o600, os.makedev(1, 5))
        settings = {"api.listen": LISTEN, "runtime.rdma_devices": other / "infiniband"}
        with (
            mock.patch.dict(os.environ, FTP_PROXY="http://127.0.0.1:3128"),
            one_host(*entries, data_dir=other / "homes/hostd", **settings) as made,
        ):
            del os.environ["FTP_PROXY"]  # Only the daemon has it.
            made.other = other
            yield made


@pytest.fixture(autouse=True)
def _no_job_stays(site):
    yield
    for owner in ("root", str(ADA), str(BOB)):
        site.daemon.client().request("POST", "/api/v1/jobs/cancel", {"owner": owner})


def test_a_job_runs_as_its_user_in_its_directory_with_its_variables(site):
    script = 'id -u; id -G; pwd; umask; echo "$ODD $1"; greet; srun printenv SLURM_PROCID; exit 3'
    line = "greet() { echo hello; }; export -f greet; umask 027; ODD=$'a\\xff b' sbatch -W /dev/stdin x"
    done = site.attempt(line, text=f"#!/bin/bash\n#SBATCH -o out-%u.txt\n{script}")
    assert (done.returncode, done.stdout.split()[:3]) == (3, ["Submitted", "batch", "job"]), done
    output = site.home / f"out-{ADA}.txt"
    expected = f"{ADA}\n{ADA} {STAFF}\n{site.home}\n0027\na\xff b x\nhello\n0\n"
    assert output.read_text("latin-1") == expected
    assert (output.stat().st_uid, output.stat().st_mode & 0o777) == (ADA, 0o640)
    job = done.stdout.split()[-1]
    assert site.run(f"sacct -nPj {job} -o JobID,State,ExitCode").split() == [
        f"{job}|FAILED|3:0",
        f"{job}.batch|FAILED|3:0",
    ]
    assert site.daemon.hostctl("job", "show", job).returncode == 0


def test_a_job_has_infiniband_and_the_sites_proxy(site):
    script = "ls /dev/infiniband; head -c 3 /dev/infiniband/uverbs0 | wc -c; printenv ftp_proxy"
    assert site.run(f"srun sh -c '{script}'").split() == ["uverbs0", "3", "http://127.0.0.1:3128"]


def test_not_even_roots_job_has_hostds_files_or_writes_the_system(site):
    data, run = site.daemon.data_dir, site.daemon.run_dir
    probe = (
        f"find {data} {run} /run/hostd -name '*.sock' -o -name api-token -o -name 'state.db*';"
        f" for d in /usr /etc /opt {site.other}/data {site.other}/homes /tmp;"
        " do test -w $d && echo writes $d; done; printenv HOSTD_TOKEN"
    )
    found = site.attempt("srun sh", text=probe, uid=0)
    assert sorted(found.stdout.splitlines()) == [
        "/run/hostd/slurm/slurm.sock",
        "writes /tmp",
        f"writes {site.other}/homes",
    ], found.stderr
    assert (data / "api-token").exists()


@long
def test_the_directory_of_one_user_is_covered_for_the_others(site):
    line = f"srun ls {site.other}/homes/bob"
    assert (site.run(line, uid=BOB), site.run(line)) == ("diary", "")


def test_what_cannot_be_honoured_is_refused_by_name(site):
    refusals = {
        "--bb=capacity=1G": "--bb is refused",
        "--image=none": "--image is refused",
        "--plugin=x": "'--plugin' is not supported",
        "-w nosuch": "--nodelist=nosuch",
        "-D /var -o /dev/null": "do not have the directory /var",
        f"-o {site.other}/data/log": "cannot write --output=",
        "-d afterok:999999": "--dependency names 999999",
        f"-o {site.shared}/log": "Permission denied",
        "-c 999": "999 cores (--cpus-per-task",
        "--mem=15T": "--mem=15360G",
        "--qos=urgent": "--qos=urgent is for operators",
    }
    for option, text in refusals.items():
        done = site.attempt(f"sbatch {option} --wrap true")
        assert (done.stdout, text in done.stderr, done.returncode > 0) == ("", True, True), done


def test_the_user_is_who_the_socket_says(site):
    def ask(line, body, header=""):
        path = str(site.daemon.run_dir / "slurm/slurm.sock")
        return json.loads(site.run(ASK.format(path=path, line=line, body=body, header=header)))

    job = {"name": "x", "image_id": "", "command": ["x"], "directory": str(site.home)}
    job |= {"is_held": True, "slurm": {}}
    root = {"name": "root", "role": "admin", "via": "socket", "unix": {"uid": 0, "gid": 0}}
    header = f"Hostd-Identity: {json.dumps(root)}\\r\\n"
    header = header.replace("{", "{{").replace("}", "}}").replace('"', '\\"')
    made = ask("POST /api/v1/slurm/jobs", job, header)["id"]
    assert site.run(f"squeue -hj {made} -o '%u %U'") == f"{ADA} {ADA}"
    assert ask("POST /api/v1/slurm/jobs", {**job, "slurm": {"user": root["unix"]}})["status"] == 422
    assert ask("GET /api/v1/secrets", {})["status"] == 403
    with pytest.raises(Exception, match="only sbatch and srun on a host"):
        site.daemon.client().request("POST", "/api/v1/slurm/jobs", job)


@long
def test_others_and_tokens_stay_out_of_a_job(site):
    job = site.submit("", "echo up; sleep 600")
    site.prints(job, "up")
    for line in (f"scancel {job}", f"scancel -s USR1 {job}", f"scontrol requeue {job}"):
        assert "Access/permission denied" in site.attempt(line, uid=BOB).stderr
    assert "it is not yours" in site.attempt(f"srun --jobid {job} id", uid=BOB).stderr
    site.run("scancel --state=RUNNING", uid=BOB)
    assert site.run(f"srun --jobid {job} id -u") == str(ADA)

    client = site.daemon.client()
    client.request("POST", "/api/v1/users", {"name": str(ADA), "role": "user"})
    try:
        token = client.request("POST", "/api/v1/tokens", {"user": str(ADA)})["token"]
        laptop = {"HOSTD_URL": f"http://{LISTEN}", "HOSTD_TOKEN": token}
        container = client.request("GET", f"/api/v1/jobs/{job}")["attempts"][0]["container_id"]
        for words in (("exec", container, "--", "id"), ("container", "ls", container, "/etc")):
            assert "runs as the Unix user" in site.daemon.hostctl(*words, env=laptop).stderr
        client.request("PATCH", f"/api/v1/users/{ADA}", {"is_disabled": True})
        assert "is disabled" in site.attempt("squeue").stderr
    finally:
        client.request("DELETE", f"/api/v1/users/{ADA}")
    site.daemon.hostctl("cluster", "set", "slurm", "off", check=True)
    try:
        assert "hostctl cluster set slurm on" in site.attempt("squeue").stderr
    finally:
        site.daemon.hostctl("cluster", "set", "slurm", "on", check=True)
    assert site.state(job) == "RUNNING"


@long
def test_a_job_submits_jobs_as_its_user(site):
    job = site.submit("-J outer", "env -i PATH=$PATH sbatch --parsable -J inner --wrap 'id -u'")
    site.reaches(job, "COMPLETED")
    inner = site.output(job).strip()
    site.reaches(inner, "COMPLETED")
    assert site.output(inner) == f"{ADA}\n"


@long
def test_signals_reach_the_steps_the_script_or_both(site):
    listen = "trap 'echo {0} 1' USR1; trap 'echo {0} 2' USR2; trap 'echo {0} 3' HUP; echo {0} up"
    wait = "mkfifo /tmp/$$; while :; do read -t 0.1 <> /tmp/$$; done"
    (site.home / "step.sh").write_text(f"{listen.format('step')}; {wait}")
    job = site.submit("", f"srun bash step.sh & {listen.format('script')}; {wait}")
    site.prints(job, "step up")
    for options, lines in (
        ("-s USR1", ["step 1"]),
        ("-bs USR2", ["script 2"]),
        ("-fs HUP", ["step 3", "script 3"]),
    ):
        site.run(f"scancel {options} {job}")
        for line in lines:
            site.prints(job, line)
    site.run(f"scancel {job}")
    site.reaches(job, f"CANCELLED by {ADA}")
    assert "script 1" not in site.output(job)
    assert "step 2" not in site.output(job)
    assert f"*** JOB {job} ON " in site.output(job)


@long
def test_a_requeue_wins_over_any_exit_and_keeps_the_output(site):
    script = """echo run ${SLURM_RESTART_COUNT:-0}; trap '' TERM
    [ "$SLURM_RESTART_COUNT" = 2 ] || { scontrol requeue $SLURM_JOB_ID; exit $SLURM_RESTART_COUNT; }"""
    job = site.submit("", script)
    site.reaches(job, "COMPLETED")
    assert [e for e in site.output(job).splitlines() if "run" in e] == ["run 0", "run 1", "run 2"]
    once = site.submit("--no-requeue", "scontrol requeue $SLURM_JOB_ID")
    site.reaches(once, "FAILED")
    assert "presently disabled" in site.output(once)


@long
def test_steps_wait_for_their_cores_and_need_no_daemon(site):
    def started_us():
        return site.daemon.client().request("GET", "/api/v1/status")["started_at_us"]

    step = "srun -n1 sh -c 'mkdir /tmp/one && echo in && until [ -e go ]; do sleep 0.1; done; rmdir /tmp/one' &"
    job = site.submit("", f"{step} {step} wait; srun echo last")
    site.prints(job, "step creation temporarily disabled")
    began_us = started_us()
    site.daemon.process.send_signal(signal.SIGHUP)
    wait_for("the next daemon", lambda: started_us() != began_us, deadline_s=180)
    site.run(f"scancel -b -s CONT {job}")
    site.daemon.process.send_signal(signal.SIGSTOP)
    try:
        (site.home / "go").touch()
        site.prints(job, "last")
    finally:
        site.daemon.process.send_signal(signal.SIGCONT)
    site.reaches(job, "COMPLETED")
    assert "error" not in site.output(job)
    assert site.output(job).splitlines().count("in") == 2


@long
def test_srun_carries_streams_and_interrupts(site):
    data = "".join(f"{n}\n" for n in range(300_000))
    assert site.run("srun cat", text=data) == data.strip()
    assert sorted(site.run("srun -Qln2 wc -l", text=data).split("\n")) == ["0: 300000", "1: 300000"]
    assert site.run("srun yes | head -1") == "y"
    with site.begin("exec srun -J stop sh -c 'echo up; exec sleep 600'") as running:
        assert running.stdout.readline() == "up\n"
        running.send_signal(signal.SIGINT)
        assert running.wait(60) == 130
    with site.begin("exec srun -J lost sh -c 'echo $SLURM_JOB_ID; exec sleep 600'") as running:
        job = running.stdout.readline().strip()
        running.kill()
    site.reaches(job, "FAILED")
    with site.begin("exec srun --hold true") as waiting:
        job = waiting.stderr.readline().split()[2]
        waiting.send_signal(signal.SIGINT)
        assert "has been revoked" in waiting.stderr.read()
    site.reaches(job, "CANCELLED")


@long
def test_srun_gives_a_terminal_and_salloc_a_job(site):
    environ = {"PATH": f"{site.bin}:{SYSTEM_PATH}", "PS1": "ready> "}
    shell = pexpect.spawn(
        str(site.bin / "srun"), ["--pty", "sh"], cwd=site.home, env=environ, dimensions=(31, 97), timeout=60
    )  # fmt: skip
    shell.expect("ready> ")
    shell.sendline("stty size; sleep 600")
    shell.expect("31 97")
    wait_for(
        "an interrupt",
        lambda: shell.sendintr() or shell.expect(["ready> ", pexpect.TIMEOUT], 1) == 0,
    )
    shell.sendline("exit 5")
    shell.expect(pexpect.EOF)
    assert shell.wait() == 5
    lines = site.run("salloc -n2 sh -c 'echo $SLURM_JOB_ID; srun printenv SLURM_JOB_ID'").split()
    assert lines == lines[:1] * 3
    site.reaches(lines[0], "COMPLETED")


@long
def test_the_time_limit_and_the_memory_end_a_job(site):
    script = "trap 'echo warned' USR1; while :; do sleep 1 & wait; done"
    late = site.submit("-t 0:05 --signal=B:USR1@20", script)
    large = site.submit("--mem=64M", "exec python3 -c 'b\"x\" * 2**30'")
    site.reaches(large, "OUT_OF_MEMORY")
    wait_for("the limit", lambda: site.state(late) == "TIMEOUT", deadline_s=180)
    assert "warned" in site.output(late)
    assert "DUE TO TIME LIMIT" in site.output(late)


def test_a_piped_program_that_is_killed_for_memory_ends_its_job_so(site):
    killed = site.submit("--mem=64M", "python3 -c 'b\"x\" * 2**30' | gzip >/dev/null; echo done")
    after = site.submit(f"-d afterok:{killed}", "true")
    site.reaches(killed, "OUT_OF_MEMORY")
    assert site.run(f"sacct -XnPj {killed} -o ExitCode") == "0:125"
    line = f"slurmstepd: error: Detected 1 oom-kill event(s) in StepId={killed}.batch."
    assert site.output(killed).splitlines()[-1].startswith(line)
    assert "done" in site.output(killed)
    site.reaches(after, "CANCELLED")


def test_sacct_has_the_memory_and_the_processor_times_of_a_script(site):
    work = "python3 -c 'b = b\"x\" * 2**26; sum(range(20_000_000))'"
    job = site.submit("--mem=512M", f"{work}; dd if=/dev/urandom of=/dev/null bs=1M count=50")
    site.reaches(job, "COMPLETED")
    fields = "MaxRSS,AveRSS,TotalCPU,UserCPU,SystemCPU,MaxDiskRead"
    line = site.run(f"sacct -nPj {job} --units=M -o {fields}").splitlines()[-1]
    most, average, *times, unmeasured = line.split("|")
    assert most == average
    assert 64 < float(most.removesuffix("M")) < 512
    total_s, user_s, system_s = (float(each.partition(":")[2]) for each in times)
    assert min(user_s, system_s) > 0
    assert user_s + system_s == pytest.approx(total_s, abs=0.002)
    assert unmeasured == ""


def test_install_keeps_other_programs(site, tmp_path):
    (tmp_path / "srun").write_text("#!/bin/sh\n")
    done = site.daemon.hostctl("slurm", "install", str(tmp_path))
    assert "is another program" in done.stderr
    assert os.listdir(tmp_path) == ["srun"]


def results_of(site, options, script):
    job = site.run(f"sbatch -W --parsable {options}", text=f"#!/bin/sh\n{script}")
    return json.loads(site.daemon.hostctl("-o", "json", "job", "compare", job).stdout)


def test_what_a_script_appends_to_its_output_gives_curves(site):
    site.run("echo step 1 loss 0.125 >printed")
    script = "echo step 2 loss 0.5; srun echo step 3 loss 0.25; echo step 3 acc 0.75 >&2"
    (run,) = results_of(site, "-o printed -e errors --open-mode=append", script)["items"]
    assert {name: (each["best"], each["source"]) for name, each in run["metrics"].items()} == {
        "loss": (0.25, f"{site.home}/printed"),
        "acc": (0.75, f"{site.home}/errors"),
    }


@long
def test_an_output_that_tasks_share_gives_a_reason_and_no_curve(site):
    table = results_of(site, "-a 0-1 -o shared.out", "echo step 1 loss 0.5")
    assert table["metrics"] == []
    assert "put %a into its name" in table["items"][0]["warnings"][0]
    assert "only from its --output and --error" in table["notes"][0]


@long
@pytest.mark.parametrize(("mode", "why"), [(0o600, "Permission denied"), (0o644, "somebody else")])
def test_another_users_file_in_the_outputs_place_gives_no_curve(site, mode, why):
    site.run(f"mkdir {mode}")
    other = site.home / f"{mode}/of-root"
    other.write_text("step 1 loss 0.5\n")
    other.chmod(mode)
    (run,) = results_of(site, f"-o {mode}/out", f"mv -f {other} {mode}/out")["items"]
    assert run["metrics"] == {}
    assert why in run["warnings"][0]
