"""Workspaces, jobs, functions and sandboxes that write to one volume, and what their owners are told."""

import json
import secrets
import shutil
import subprocess
import sys
from contextlib import ExitStack, contextmanager

import pytest

import hostd
from hostd.runtime.volumes.follower import REMOUNT_NAMES
from tests.cluster.lab import wait_for
from tests.fakes.webhook import webhook
from tests.support.workspaces import created, workspace_lab

pytestmark = pytest.mark.takes_turns

WAIT = "until [ -e /tmp/go ]; do sleep 0.05; done"
MANY = f"mkdir /data/many; cd /data/many; seq {REMOUNT_NAMES + 1} | xargs touch"


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    with workspace_lab(tmp_path_factory, **{"api.callback_networks": "127.0.0.0/8"}) as made:
        yield made


def said(who, *words):
    done = who.run(*words)
    assert done.returncode == 0, done.stderr
    return done.stdout + done.stderr


class Shared:
    """A new volume of Ada's, which all work mounts at /data."""

    def __init__(self, lab, stack):
        self.lab, self.stack, self.name = lab, stack, f"v{secrets.token_hex(3)}"
        self.volume = hostd.Volume.from_name(
            self.name, create_if_missing=True, client=lab.ada.client
        ).hydrate()
        self.volume.share(change=True)
        self.submit = (
            "-q",
            "submit",
            "--no-files",
            "--cpu",
            "0.1",
            "--volume",
            f"{self.name}:/data",
        )

    def workspace(self, *options, mode=""):
        options += ("--volume", f"{self.name}:/data{mode}")
        return self.stack.enter_context(created(self.lab, self.lab.ada, self.name, *options))

    def job(self, script):
        return said(self.lab.ada, *self.submit, "--wait", script)

    @contextmanager
    def late_job(self, who, script, *options):
        """Start a job before the block, and let it run its script after the block."""
        job = who.run(*self.submit, *options, f"{WAIT}; {script}").stdout.strip()
        wait_for("its start", lambda: not who.run("exec", job, "true").returncode)
        yield job
        who.run("exec", job, "touch", "/tmp/go")
        wait_for("its end", lambda: who.ask("GET", f"/jobs/{job}")["ended_at_us"])

    def files(self):
        return sorted(each.path for each in self.volume.iterdir("/"))

    def conflicts(self, *words):
        return said(self.lab.ada, "-q", "volume", "conflicts", self.name, *words)


@pytest.fixture
def shared(lab):
    with ExitStack() as stack:
        yield Shared(lab, stack)


def test_a_job_that_comes_second_fails_without_a_retry_and_says_so_everywhere(lab, shared):
    dev = shared.workspace()
    script = "echo bob >> /data/scores.csv; echo bob > /data/notes"
    with (
        webhook() as (his, posts),
        shared.late_job(
            lab.bob, script, "--name", "sweep", "--notify", his, "--retries", "2"
        ) as job,
    ):
        dev.sh("echo ada >> /data/scores.csv")
        wait_for("her commit", shared.files)
        lab.bob.run("exec", job, "touch", "/tmp/go")
        ends = wait_for("his message", lambda: [e for e in posts if e["event"] == "failed"])
    attached = lab.bob.run("-q", "attach", job)
    assert attached.returncode != 0
    for text in (
        ends[0]["text"],
        attached.stdout + attached.stderr,
        said(lab.bob, "job", "show", job),
    ):
        for part in (
            f"ada's workspace {shared.name}",
            "scores.csv",
            "--get DIR",
            "flock",
            "--live",
        ):
            assert part in text
    assert "attempt 2" not in said(lab.bob, "logs", job)
    assert shared.conflicts("scores.csv", "--get", "-") == "bob\n"
    assert shared.files() == ["notes", "scores.csv"]
    assert b"".join(shared.volume.read_file("scores.csv")) == b"ada\n"


def test_a_shell_that_comes_second_fails(lab, shared):
    script = "exec 3> /data/f; echo open; read line; echo 2 >&3"
    words = ("shell", "--volume", f"{shared.name}:/data", "-c", script)
    with subprocess.Popen(
        [sys.executable, "-m", "hostd.cli", *words],
        env=lab.ada.daemon.environ | lab.ada.env,
        text=True,
        **dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE),
    ) as shell:
        try:
            assert shell.stdout.readline() == "open\n"
            shared.job("echo 1 > /data/f")
        finally:
            _, told = shell.communicate("\n", timeout=60)
    assert shell.returncode != 0
    assert f"the changes to f in volume {shared.name} are not committed" in told


def test_a_file_that_collides_only_for_a_while_fails_nothing(lab, shared):
    wait = "until [ -e /tmp/end ]; do sleep 0.05; done"
    script = f"cd /data; echo 2 > download; {wait}; mv download model"
    with shared.late_job(lab.bob, script) as job:
        shared.job("echo 1 > /data/download")
        lab.bob.run("exec", job, "touch", "/tmp/go")
        wait_for("the kept copy", lambda: "download" in shared.conflicts())
        lab.bob.run("exec", job, "touch", "/tmp/end")
    assert lab.bob.ask("GET", f"/jobs/{job}")["state"] == "succeeded"
    assert shared.files() == ["download", "model"]
    assert "download" not in shared.conflicts()


def test_a_workspace_that_comes_second_is_told_and_its_stop_names_the_file(lab, shared):
    dev = shared.workspace()
    with dev.terminal("sh") as terminal:
        terminal.expect("# ")
        # A file that is open for writing is not replaced by the job's.
        terminal.type(b"exec 3> /data/scores.csv; echo opened-$((6 * 7))\n")
        terminal.expect("opened-42")
        shared.job("echo job > /data/scores.csv")
        terminal.type(b"echo ada >&3; exec 3>&-\n")
        terminal.expect("changed scores.csv first")
    assert dev.sh("cat /data/scores.csv") == "ada"
    stopped = lab.ada.run("workspace", "stop", shared.name)
    assert "scores.csv" in stopped.stdout + stopped.stderr
    assert shared.conflicts("scores.csv", "--get", "-") == "ada\n"
    assert b"".join(shared.volume.read_file("scores.csv")) == b"job\n"


def test_the_names_in_a_private_volume_reach_only_its_owner(lab, shared):
    said(lab.ada, "volume", "unshare", shared.name)
    with shared.late_job(lab.ada, "echo 2 > /data/patient-$((6 * 7))") as job:
        shared.job("echo 1 > /data/patient-$((6 * 7))")
    assert "patient-42" in said(lab.ada, "job", "show", job)
    attached = lab.bob.run("attach", job)
    assert "patient-42" not in attached.stdout + attached.stderr
    assert "patient-42" not in said(lab.bob, "job", "list", "--all")
    assert "private" in lab.bob.run("volume", "conflicts", shared.name).stderr


def test_a_job_that_moves_a_directory_spares_the_files_that_it_has_not_seen(lab, shared):
    shared.job("mkdir /data/runs; echo 1 > /data/runs/notes")
    with shared.late_job(lab.bob, "mv /data/runs /data/old") as job:
        shared.job("echo 2 > /data/runs/model")
    assert shared.files() == ["old", "old/notes", "runs", "runs/model"]
    assert "stays in place with runs/model" in said(lab.bob, "logs", job)


def test_a_sandbox_and_a_function_that_come_second_fail(lab, shared, tmp_path):
    (program := tmp_path / "app.py").write_text(f"""
import hostd, io
app, data = hostd.App("both"), hostd.Volume.from_name("{shared.name}")

@app.function(volumes={{"/data": data}})
def write():
    with data.batch_upload(force=True) as batch:
        batch.put_file(io.BytesIO(b"upload"), "f")
    open("/data/f", "w").write("function")

@app.local_entrypoint()
def main():
    script = "exec 3> /data/f; echo open; read line; echo box >&3"
    box = hostd.Sandbox.create("sh", "-c", script, app=app, volumes={{"/data": data}})
    next(iter(box.stdout))
    try:
        write.remote()
    except Exception as error:
        print("function:", error)
    box.stdin.write_eof()
    box.stdin.drain()
    box.wait()
    print("sandbox:", box.returncode)
""")
    told = said(lab.ada, "run", program)
    assert f"function: the changes to f in volume {shared.name} are not committed" in told
    assert "sandbox: 1" in told
    route = f"/volumes/{shared.volume.object_id}/conflicts"
    wait_for("both conflicts", lambda: len(lab.ada.ask("GET", route)["items"]) == 2)
    pairs = [(e["written_by"], e["lost_to"]) for e in lab.ada.ask("GET", route)["items"]]
    assert [[f"{e['owner']} {e['title'].split()[0]}" for e in pair] for pair in pairs] == [
        ["ada sandbox", "ada upload"],
        ["ada function", "ada upload"],
    ]


@pytest.mark.parametrize(("has_host_directory", "mode"), [(False, ""), (True, ""), (False, ":ro")])
def test_results_appear_in_a_directory_that_is_in_use_and_under_gpu_run(
    lab, shared, has_host_directory, mode
):
    shared.job("mkdir /data/runs; seq 900 > /data/runs/old")
    dev = shared.workspace(*("--host-dir", f"{lab.homes}/ada:/h") * has_host_directory, mode=mode)
    script = "cd /data/runs; exec 3< old; echo waiting; until [ -e done ]; do sleep 0.1; done;"
    script += (
        " echo $(ls) $(tail -n 1 model) $(stat -c %u model) $(tail -n 1 <&3) $(/bin/pwd) end; cat"
    )
    with (
        dev.terminal("sh", "-c", script) as shell,
        dev.terminal("hostctl", "gpu", "run", "sh", "-c", script) as borrower,
    ):
        for each in (shell, borrower):
            each.expect("waiting")
        shared.job("cd /data/runs; rm old; seq 5000 > model; sleep 0.1; touch done")
        for each in (shell, borrower):
            assert "done model 5000 0 900 /data/runs end" in each.expect(" end")
    dev.ask("stop")
    versions = lab.ada.ask("GET", f"/volumes/{shared.volume.object_id}/versions")["items"]
    assert [each for each in versions if each["writer"].startswith("ct-w")] == []


def test_a_job_reads_what_its_workspace_has_just_written_and_the_workspace_its_result(shared):
    submit = f"hostctl {' '.join(shared.submit)} --wait cp /data/in /data/out"
    lines = shared.workspace().sh(
        f"for n in 1 2 3; do echo $n > /data/in; {submit}; cat /data/out; done"
    )
    assert lines.split() == ["1", "2", "3"]


def test_commit_and_reload_work_in_a_workspace_with_an_open_file(shared):
    program = f"""
import hostd, os
data = hostd.Volume.from_name("{shared.name}")
with open("/data/log", "w") as log:
    print("first", file=log, flush=True)
    data.commit()
    data.copy_files(["log"], "copy")
    data.reload()
    print("second", file=log, flush=True)
print(open("/data/copy").read())
"""
    dev = shared.workspace()
    assert dev.sh(f"python -c '{program}'") == "first"
    dev.ask("stop")
    assert b"".join(shared.volume.read_file("log")) == b"first\nsecond\n"


@pytest.mark.parametrize("has_host_directory", [False, True])
def test_very_many_files_arrive_in_a_new_overlay_that_gpu_run_shares(
    lab, shared, has_host_directory
):
    dev = shared.workspace(*("--host-dir", f"{lab.homes}/ada:/h") * has_host_directory)
    first = lab.host.data_dir / "rootfs" / f"{dev.info()['container_id']}-v0-1"
    assert first.exists()
    shared.job(MANY)
    wait_for("the new overlay", lambda: not first.exists())
    script = "echo mine > /data/note; hostctl gpu run sh -c 'cat /data/note; ls /data/many | wc -l'"
    assert dev.sh(script).split() == ["mine", str(REMOUNT_NAMES + 1)]


def test_very_many_files_arrive_in_place_while_the_volume_is_in_use(shared):
    script = f"cd /data; echo waiting; until [ $(ls many | wc -l) -gt {REMOUNT_NAMES} ]; do sleep 0.2; done 2>&-; echo all there"
    with shared.workspace().terminal("sh", "-c", script) as shell:
        shell.expect("waiting")
        shared.job(MANY)
        assert shell.expect("all there")


def test_a_person_over_the_quota_is_told_still_sees_results_and_can_make_room(lab, shared):
    said(lab.olga, "volume", "quota", shared.name, "1M")
    (dev := shared.workspace()).sh("head -c 3M /dev/urandom > /data/features; echo 1 > /data/notes")
    with dev.terminal("sh") as terminal:
        assert "the changes to features" in terminal.expect("the quota is 1,048,576")
        done = dev.run(f"hostctl {' '.join(shared.submit)} --wait touch /data/result; ls /data")
        assert "others do not see your latest changes in /data" in done.stderr
        assert done.stdout.split() == ["features", "notes", "result"]
        dev.sh("rm /data/features")
        terminal.expect("all changes are committed again")
    assert shared.files() == ["notes", "result"]


def test_what_is_over_the_quota_at_the_end_is_named_and_can_be_fetched(lab, shared):
    said(lab.olga, "volume", "quota", shared.name, "1K")
    shared.workspace().sh("seq 2000 > /data/features")
    assert "the changes to features in volume" in said(lab.ada, "workspace", "stop", shared.name)
    done = lab.ada.run(*shared.submit, "--wait", "seq 3000 > /data/model")
    assert done.returncode != 0
    assert "the changes to model in volume" in done.stderr
    assert shared.conflicts("features", "--get", "-").split()[-1] == "2000"
    assert shared.conflicts("model", "--get", "-").split()[-1] == "3000"


def test_a_services_files_keep_their_owner_in_a_workspace_with_host_directories(lab, shared):
    dev = shared.workspace("--host-dir", f"{lab.homes}/ada:/h")
    dev.sh("mkdir ~/db /opt/db; chown 999:998 ~/db /opt/db")
    shutil.rmtree(lab.host.data_dir / "workspaces" / f"{dev.ask('stop')['id']}.0")
    assert dev.sh("stat -c %u:%g ~ ~/db /opt/db").split() == ["0:0", "999:998", "999:998"]


def test_a_stop_stores_again_what_the_store_has_lost_of_a_home(lab, shared):
    before = (dev := shared.workspace()).sh(
        "head -c 54321 /dev/urandom | tee ~/thesis | cksum; sleep 0.1"
    )
    dev.ask("stop")
    dev.ask("start")
    blobs = (lab.host.data_dir / "cas/objects").glob("*/*")
    max((e for e in blobs if e.stat().st_size == 54_321), key=lambda e: e.stat().st_mtime).unlink()
    shutil.rmtree(lab.host.data_dir / "workspaces" / f"{dev.ask('stop')['id']}.0")
    assert dev.sh("cksum < ~/thesis") == before


def test_a_home_that_cannot_be_saved_keeps_its_old_time_and_says_why(lab, shared):
    (dev := shared.workspace()).sh("date > /opt/tool")
    written_us = int(dev.sh("mkdir -p ~/$(printf 'd/%.0s' $(seq 300)); date +%s%6N"))
    stopped = json.loads(said(lab.ada, "--json", "workspace", "stop", shared.name))
    assert stopped["saved_at_us"] < written_us
    assert "nest deeper" in stopped["warnings"][0]
