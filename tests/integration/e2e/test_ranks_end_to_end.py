"""What a gang is told about its ranks, and how signals pass launchers, in real containers."""

import json
import secrets

import pytest

from tests.cluster.lab import wait_for

BARRIER = """
import os, shutil, socket, time
rank, place = int(os.environ["NODE_RANK"]), (os.environ["MASTER_ADDR"], int(os.environ["MASTER_PORT"]))
link = socket.create_server(("", place[1])).accept()[0] if rank == 0 else None
while link is None:
    try:
        link = socket.create_connection(place)
    except OSError:
        time.sleep(0.05)
def barrier():
    link.sendall(b".")
    link.recv(1)
def write(directory, name="shard{}"):
    os.makedirs(directory, exist_ok=True)
    with open(f"{directory}/{name.format(rank)}", "w") as file:
        file.write("weights")
    barrier()
"""
OWN = ("--no-shared-dir",)
WORKER = """
import os, signal, sys, time
def note(number, _):
    print("worker got", signal.Signals(number).name, flush=True)
    if number == signal.SIGTERM or sys.argv[1:] == ["exit"]:
        time.sleep(1)
        print("worker has saved", flush=True)
        sys.exit()
for each in (signal.SIGTERM, signal.SIGUSR1):
    signal.signal(each, note)
print("ready", os.environ["TORCH_ELASTIC_SHUTDOWN_TIMEOUT"], flush=True)
while True:
    time.sleep(0.1)
"""
LAUNCHER = """#!/usr/bin/env python3
import os, signal, subprocess, sys, time
worker = subprocess.Popen([sys.executable, *sys.argv[1:]])
signal.signal(signal.SIGTERM, lambda *_: (worker.kill(), os._exit(1)))
worker.wait()
time.sleep(int(os.environ.get("LINGER_S", 0)))
"""
"""It dies of SIGUSR1, as the real ones do, and gives its worker no time after SIGTERM."""


class Job:
    def __init__(self, daemon, directory, *words):
        self.daemon = daemon
        done = daemon.hostctl("submit", "--cpu=0.1", *words, cwd=directory)
        assert done.returncode == 0, done.stderr
        self.id = done.stdout.strip()

    def shown(self):
        return self.daemon.client().request("GET", f"/api/v1/jobs/{self.id}")

    def ended(self):
        return wait_for("its end", lambda: (shown := self.shown())["ended_at_us"] and shown)

    def log(self):
        lines = self.daemon.client().lines("GET", f"/api/v1/logs/{self.id}?tail=999")
        return "\n".join(each["text"] for each in lines)

    def cancel(self):
        self.daemon.client().request("POST", f"/api/v1/jobs/{self.id}/cancel")
        return self.ended()


@pytest.fixture
def gang(daemon, tmp_path):
    def submit(code, *options):
        (tmp_path / "train.py").write_text(BARRIER + code)
        return Job(daemon, tmp_path, "--nodes=2", *options, "train.py")

    return submit


RENAME = "write('out/a.tmp'); rank or os.rename('out/a.tmp', 'out/a'); barrier()"
AFTER_THE_END = (
    "write('out/a.tmp'); rank or (link.recv(1), time.sleep(3), os.rename('out/a.tmp', 'a'))"
)
HALVES = {
    "renamed": "write('earlier');" + RENAME,
    "renamed after the other rank's end": AFTER_THE_END,
    "renamed, and the name is used again": "write('earlier');" + RENAME + "; write('out/a.tmp')",
    "copied and deleted": "write('out/a.tmp/model');"
    "rank or (shutil.copytree('out/a.tmp', 'a'), shutil.rmtree('out/a.tmp')); barrier()",
}


@pytest.mark.parametrize("code", HALVES.values(), ids=HALVES)
def test_half_a_checkpoint_fails_ranks_with_directories_of_their_own(gang, code):
    job = gang(code, *OWN, "--retries=1")
    ended = job.ended()
    assert (ended["state"], len(ended["attempts"])) == ("failed", 2)
    assert "half a checkpoint" in ended["reason"]
    wait_for("the line", lambda: "directory out/a.tmp, in which rank 1 has" in job.log())


@pytest.mark.parametrize(
    ("place", "code"),
    [("'/v'", RENAME), ("'/v'", AFTER_THE_END), ("os.environ['HOSTD_OUTPUT']", RENAME)],
    ids=["volume", "volume, after the other rank's end", "output"],
)
def test_half_a_checkpoint_outside_the_working_directory_fails_the_job(gang, volume, place, code):
    ended = gang(f"os.chdir({place}); {code}", f"--volume={volume}:/v").ended()
    assert ended["state"] == "failed"
    assert "half a checkpoint" in ended["reason"]


@pytest.fixture
def volume(daemon):
    name = f"runs-{secrets.token_hex(4)}"
    assert daemon.hostctl("volume", "create", name).returncode == 0
    return name


def test_ranks_that_end_one_after_another_commit_all_their_files(daemon, volume, tmp_path):
    script = "sleep $NODE_RANK; echo $NODE_RANK >/v/shard$NODE_RANK; echo equal >/v/config"
    job = Job(daemon, tmp_path, "--nodes=3", "--no-files", f"--volume={volume}:/v", script)
    assert (job.ended()["state"], job.shown()["warnings"]) == ("succeeded", [])
    assert daemon.hostctl("volume", "get", volume, "/", str(tmp_path)).returncode == 0
    files = {each.name: each.read_text() for each in tmp_path.iterdir()}
    assert files == {"config": "equal\n", "shard0": "0\n", "shard1": "1\n", "shard2": "2\n"}


def test_ranks_that_write_one_file_of_a_volume_collide(gang, volume):
    code = "print(rank, file=open('/v/model', 'w'), flush=True); barrier()"
    ended = gang(code, f"--volume={volume}:/v").ended()
    assert ended["state"] == "failed"
    assert "made a change there first" in ended["reason"]


def test_a_gang_over_its_volumes_quota_fails_and_keeps_its_files(daemon, gang, volume):
    assert daemon.hostctl("volume", "quota", volume, "1MiB").returncode == 0
    code = "open(f'/v/shard{rank}', 'wb').write(os.urandom(2 << 20)); barrier()"
    ended = gang(code, f"--volume={volume}:/v").ended()
    assert ended["state"] == "failed"
    assert "quota" in ended["reason"]
    kept = daemon.hostctl("volume", "conflicts", volume).stdout
    assert "shard0" in kept
    assert "shard1" in kept


IN_TMP = {
    "renamed": "write('ck.tmp', 'shard{}.pt'); rank or os.rename('ck.tmp', 'ck'); barrier()",
    "with any name, among much scratch": RENAME
    + "\nfor n in range(300): os.mkdir(f'cc{n}'); os.rmdir(f'cc{n}')",
    "copied and deleted": "write('ck.tmp', 'shard{}.pt');"
    "rank or (shutil.copytree('ck.tmp', 'ck'), shutil.rmtree('ck.tmp')); barrier()",
}


@pytest.mark.parametrize("code", IN_TMP.values(), ids=IN_TMP)
def test_half_a_checkpoint_in_a_temporary_directory_fails_the_job(gang, code):
    ended = gang(f"os.mkdir('/tmp/run'); os.chdir('/tmp/run'); {code}").ended()
    assert ended["state"] == "failed"
    assert "half a checkpoint" in ended["reason"]


def test_scratch_in_a_temporary_directory_is_no_checkpoint(gang):
    job = gang("""
os.chdir("/tmp")
if os.environ["HOSTD_ATTEMPT"] == "1":  # Rank 1 fails before it has staged its copy.
    write("data.part", "shard{}.tar")
    rank or os.rename("data.part", "data"); barrier(); raise SystemExit(rank)
for name in ("torchelastic_a/0", "ompi.rank.0/1", "ray/session", "torchinductor_root/a", ".cache/a"):
    write(name, "checkpoint{}.pt"); rank or os.rename(name, name + "-old"); barrier()
write("build", "kernel{}.o"); rank or os.rename("build", "built"); barrier()
write("scratch", "batch{}.pt"); rank or shutil.rmtree("scratch"); barrier()
""", "--retries=1")  # fmt: skip
    ended = job.ended()
    assert (ended["state"], len(ended["attempts"]), ended["warnings"]) == ("succeeded", 4, [])


@pytest.mark.long
def test_a_running_gang_is_told_that_it_will_fail(gang):
    job = gang(RENAME + "; time.sleep(600)", *OWN)
    wait_for("the line", lambda: "will count as failed" in job.log(), deadline_s=120)
    assert job.cancel()["state"] == "cancelled"


def test_the_ranks_share_their_directory_without_any_option(daemon, gang):
    job = gang(RENAME)
    assert (job.ended()["state"], job.shown()["warnings"]) == ("succeeded", [])
    listed = daemon.client().request("GET", f"/api/v1/jobs/{job.id}/files")["items"]
    files = [each["path"] for each in listed if each["type"] == "file"]
    assert files == ["out/a/shard0", "out/a/shard1"]


def test_new_code_reaches_the_shared_directory_and_the_replay(daemon, gang, tmp_path):
    job = gang("write('kept'); raise SystemExit(1)")
    assert job.ended()["state"] == "failed"
    (tmp_path / "train.py").write_text("import os; print('new code', os.path.exists('kept'))")
    done = daemon.hostctl("job", "rerun", job.id, "--code", cwd=tmp_path)
    assert done.returncode == 0, done.stderr
    assert "new code True" in daemon.hostctl("attach", job.id).stdout
    assert "new code False" in daemon.hostctl("job", "replay", job.id, "--wait").stdout


@pytest.mark.parametrize(("name", "rows"), [("rows.csv", "2\n"), ("model.pt", "1\n2\n")])
def test_a_gang_without_a_checkpoint_starts_over_in_its_shared_directory(
    daemon, gang, tmp_path_factory, name, rows
):
    code = f"attempt = os.environ['HOSTD_ATTEMPT']; rank or print(attempt, file=open({name!r}, 'a'), flush=True)"
    job = gang(code + "; barrier(); raise SystemExit(attempt == '1')", "--retries=1")
    assert job.ended()["state"] == "succeeded"
    for options, wanted in (((), rows), (("--attempt=1",), "1\n")):
        place = tmp_path_factory.mktemp("files")
        daemon.hostctl("job", "get", job.id, "--to", str(place), *options)
        assert (place / name).read_text() == wanted


def test_each_save_of_a_shared_directory_has_the_files_of_one_moment(daemon, gang):
    job = gang("""
for step in range(10**9 if rank == 0 else 0):
    for number in range(300):
        os.symlink(str(step), "new"); os.rename("new", f"link{number}")
    step or print("ready", flush=True)
""")
    wait_for("its start", lambda: "ready" in job.log())
    for _ in range(5):
        listed = daemon.client().request("GET", f"/api/v1/jobs/{job.id}/files")["items"]
        targets = {each["path"]: each["target"] for each in listed}
        steps = [int(targets[f"link{number}"]) for number in range(300)]
        assert steps == sorted(steps, reverse=True)
        assert steps[0] - steps[-1] <= 1
    job.cancel()


LEFTOVERS = {
    "an old checkpoint": "write('1'); write('2'); rank or shutil.rmtree('1'); barrier()",
    "an old checkpoint, renamed first": "write('1'); write('2');"
    "rank or (os.rename('1', 'trash'), shutil.rmtree('trash')); barrier()",
    "logs and generators": "write('a', 'rng_state_{}.pth'); write('a', 'rank{}.log');"
    "rank or os.rename('a', 'b'); barrier()",
}


@pytest.mark.parametrize("code", LEFTOVERS.values(), ids=LEFTOVERS)
def test_other_files_that_stay_behind_bring_only_a_warning(gang, code):
    ended = gang(code, *OWN).ended()
    assert (ended["state"], len(ended["warnings"])) == ("succeeded", 1)


@pytest.mark.parametrize(
    "code",
    [
        "write('a'); time.sleep(rank); os.rename('a', 'b')",
        "write(f'a{rank}'); rank or shutil.rmtree('a0'); barrier()",
        "os.mkdir('a'); rank or os.rmdir('a'); barrier(); write('a')",
    ],
    ids=["each its own copy", "only its own files", "emptied before"],
)
def test_harmless_removals_get_no_warning(gang, code):
    ended = gang(code, *OWN).ended()
    assert (ended["state"], ended["warnings"]) == ("succeeded", [])


def test_only_ranks_that_step_without_traffic_are_warned(gang):
    code = "for step in range(1, 900): print(f'step {step}/900 loss 0.5'); time.sleep(0.5); "
    together, alone = gang(code + "barrier()"), gang(code + "pass")
    [warning] = wait_for("the warning", lambda: alone.shown()["warnings"])
    assert "each of them trains alone" in warning
    wait_for("the line", lambda: "each of them trains alone" in alone.log())
    assert together.cancel()["warnings"] == []
    assert alone.cancel()["warnings"] == [warning]


IN_A_FILE = "print(f'step {step} loss 0.5', file=open('train.log', 'a'), flush=True)"


@pytest.mark.long
def test_running_ranks_whose_steps_are_only_in_a_file_are_warned(gang):
    job = gang(f"for step in range(1, 900): {IN_A_FILE}; time.sleep(0.5)")
    [warning] = wait_for("the warning", lambda: job.shown()["warnings"])
    assert "each of them trains alone" in warning
    job.cancel()


@pytest.mark.parametrize(
    ("code", "is_warned"),
    [
        ("for step in range(9): print({'loss': 0.5, 'epoch': step})", True),
        (f"for step in range(9): {IN_A_FILE}", True),
        ("print('all shards are converted')", False),
        (f"{BARRIER}for step in range(9): {IN_A_FILE}; barrier()", False),
    ],
    ids=["in the log", "in a file", "no metrics", "together"],
)
def test_a_short_run_with_metrics_and_no_traffic_is_warned(daemon, tmp_path, code, is_warned):
    (tmp_path / "train.py").write_text(code)
    ended = Job(daemon, tmp_path, "--nodes=2", "train.py").ended()
    assert ended["state"] == "succeeded"
    assert ["trains alone" in each for each in ended["warnings"]] == [True] * is_warned


def test_the_launchers_files_are_not_among_a_gangs_results(daemon, tmp_path):
    job = Job(daemon, tmp_path, "--nodes=2", "--no-files", "cat $HOSTD_HOSTFILE >hosts")
    assert job.ended()["state"] == "succeeded"
    listed = daemon.client().request("GET", f"/api/v1/jobs/{job.id}/files")["items"]
    assert [each["path"] for each in listed] == ["hosts"]


def test_stacks_point_out_the_rank_that_differs(daemon, tmp_path):
    (tmp_path / "train.py").write_text(
        "import os, time\ndef load(): print('ready'); time.sleep(600)\n"
        "def wait(): print('ready'); time.sleep(600)\n"
        "load() if os.environ['NODE_RANK'] == '1' else wait()\n"
    )
    job = Job(daemon, tmp_path, "--nodes=3", "train.py")
    wait_for("all ranks", lambda: job.log().count("ready") == 3)
    said = daemon.hostctl("explain", "--stacks", job.id).stdout
    found = json.loads(daemon.hostctl("explain", "--stacks", "-o", "json", job.id).stdout)
    job.cancel()
    assert "Python stacks in rank 2 (ct-" in said
    assert "Rank 1 differs from the others:\n  rank 1 is in load (train.py:2)" in said
    assert [each["rank"] for each in found["stacks"]] == [0, 1, 2]


@pytest.fixture
def launched(daemon, tmp_path):
    def submit(launcher, *options, arguments=()):
        (tmp_path / "worker.py").write_text(WORKER)
        (tmp_path / launcher).write_text(LAUNCHER)
        (tmp_path / launcher).chmod(0o755)
        job = Job(daemon, tmp_path, *options, f"./{launcher}", "worker.py", *arguments)
        wait_for("the worker", lambda: "ready" in job.log())
        return job

    return submit


def test_a_warning_signal_reaches_the_workers_and_spares_their_launcher(daemon, launched):
    job = launched("torchrun", "--time=1h", "--signal=USR1@600", "--grace=5m", arguments=["exit"])
    assert daemon.hostctl("job", "update", job.id, "--time=601s").returncode == 0
    assert job.ended()["outcome"] == "timed_out"
    assert "ready 300\nworker got SIGUSR1\nworker has saved" in job.log()


@pytest.fixture
def piped(daemon, tmp_path):
    def submit(first_line, *options):
        (tmp_path / "worker.py").write_text(WORKER)
        pipeline = "python3 worker.py exit 2>&1 | cat | tee train.log"
        (tmp_path / "run.sh").write_text(f"#!/bin/sh\n{first_line}\n{pipeline}\necho finished\n")
        job = Job(daemon, tmp_path, *options, "run.sh")
        wait_for("the worker", lambda: "ready" in job.log())
        return job

    return submit


@pytest.mark.parametrize(("first_line", "outcome"), [("", "failed"), ("trap : USR1", "timed_out")])
def test_a_warning_signal_spares_the_readers_of_a_pipe(daemon, piped, first_line, outcome):
    job = piped(first_line, "--time=1h", "--signal=USR1@600")
    assert daemon.hostctl("job", "update", job.id, "--time=601s").returncode == 0
    ended = job.ended()
    assert "worker got SIGUSR1\nworker has saved" in job.log()
    assert ended["outcome"] == outcome
    assert ("trap : USR1" in ended["reason"]) == (outcome == "failed")


FINISHES = """
import signal, time
warnings = []
signal.signal(signal.SIGUSR1, lambda *_: warnings.append(1))
print("ready", flush=True)
while not warnings:
    time.sleep(0.05)
print("step 99/100\\nstep 100/100")
"""


@pytest.mark.parametrize(
    ("rest", "outcome"), [("| tee log", "succeeded"), ("2>&1 | cat && touch evaluated", "failed")]
)
def test_the_shell_of_a_quoted_line_outlives_the_warning_of_its_only_program(
    daemon, tmp_path, rest, outcome
):
    (tmp_path / "train.py").write_text(FINISHES)
    job = Job(daemon, tmp_path, "--time=1h", "--signal=USR1@600", f"python3 train.py {rest}")
    wait_for("the trainer", lambda: "ready" in job.log())
    assert daemon.hostctl("job", "update", job.id, "--time=601s").returncode == 0
    assert job.ended()["outcome"] == outcome


def test_a_cancel_spares_the_readers_of_a_pipe_but_not_the_script(piped):
    job = piped("", "--grace=1h")
    assert job.cancel()["state"] == "cancelled"
    assert "worker got SIGTERM\nworker has saved" in job.log()
    assert "finished" not in job.log()


@pytest.mark.parametrize("launcher", ["deepspeed", "accelerate-launch"])
def test_workers_get_the_grace_period_and_an_idle_launcher_does_not(launched, launcher):
    job = launched(launcher, "--grace=1h", "--env=LINGER_S=3600")
    assert job.cancel()["state"] == "cancelled"
    assert "worker got SIGTERM\nworker has saved" in job.log()
