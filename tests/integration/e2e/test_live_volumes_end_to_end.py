"""Live volumes on one host, with every kind of work and every command for files."""

import itertools
import json
import subprocess
import sys
from contextlib import closing, contextmanager

import pytest

import hostd
from hostd.errors import ConflictError
from hostd.sdk.building import build_whole
from tests.cluster.lab import wait_for
from tests.support.shared_files import CHECKS, Side, run_check
from tests.support.workspaces import created, workspace_lab

pytestmark = pytest.mark.root
NUMBERS = itertools.count()
FUNCTION = """
import hostd, pathlib
app, volume = hostd.App("live"), hostd.Volume.from_name("{name}", live=True)

@app.function(volumes={{"/runs": volume}}, enable_memory_snapshot={forks}, scaledown_window=2)
def append():
    with open("/runs/log", "a") as log:
        log.write("function ")
    volume.commit()
    volume.reload()
"""


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    with workspace_lab(tmp_path_factory) as lab:
        image = hostd.Image.debian_slim().dockerfile_commands("USER 1234")
        lab.not_root = build_whole(lab.host.client(), image, verbose=False)
        lab.host.hostctl("image", "share", lab.not_root).check_returncode()
        yield lab
        wait_for("no mount is left", lambda: not any(lab.host.run_dir.glob("live-mounts/*")))


def ctl(who, *words, **options):
    done = who.run("-q", *map(str, words), **options)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout.strip()


def refusal(who, *words):
    done = who.run(*map(str, words))
    assert done.returncode != 0, done.stdout
    return done.stderr


class Live:
    """One of Ada's volumes."""

    def __init__(self, lab, *options):
        self.lab, self.name = lab, f"runs-{next(NUMBERS)}"
        self.mount = ("--volume", f"{self.name}:/runs")
        self.id = self("create", *options, "-o", "id")

    def __call__(self, verb, *words):
        return ctl(self.lab.ada, "volume", verb, self.name, *words)

    def job(self, script, *options):
        words = ("submit", "--no-files", "--cpu", "0.1", *self.mount, *options)
        return ctl(self.lab.ada, *words, "--", "sh", "-ec", f"cd /runs; {script}")

    def names(self):
        listed = self.lab.ada.ask("GET", f"/volumes/{self.id}/files?recursive=1")
        return sorted(each["path"] for each in listed["items"])

    @contextmanager
    def running(self, script="", *options):
        job, ada = self.job(f"{script}\necho ready; exec sleep 900", *options), self.lab.ada
        try:
            wait_for("the job runs", lambda: "ready" in ctl(ada, "logs", job))
            yield job
        finally:
            ada.run("job", "cancel", job)

    def directories(self):
        return list(self.lab.host.data_dir.glob(f"live-volumes/{self.id}.*/files"))


@pytest.fixture
def volume(lab):
    return Live(lab, "--live")


def test_create_states_the_limits_of_nfs(lab):
    said = lab.ada.run("volume", "create", "limits", "--live").stderr
    assert "need a lock" in said
    assert "WAL mode" in said


def test_work_of_every_kind_and_uid_changes_the_same_private_file(lab, volume, tmp_path):
    change = "printf '{} ' >> /runs/log; chmod 600 /runs/log; cd /runs; cp log new; mv new log"
    home = ("--host-dir", f"{lab.homes}/ada:/home/ada")
    volume.job(change.format("root") + "; chown 77 log", "--wait")
    volume.job(change.format("image"), "--wait", "--image", lab.not_root)
    volume.job(change.format("account"), "--wait", *home)
    with created(lab, lab.ada, "mapped", *volume.mount, *home) as workspace:
        workspace.sh("set -e; " + change.format("workspace"))
        workspace.sh(f'hostctl gpu run -- sh -ec "{change.format("borrower")}"')
    mounted = {"/runs": hostd.Volume.from_name(volume.name, client=lab.ada.client)}
    box = hostd.Sandbox.create(volumes=mounted, client=lab.ada.client)
    try:
        assert box.exec("sh", "-ec", change.format("sandbox")).wait() == 0
        with box.open("/runs/log", "a") as log:
            log.write("file-api ")
    finally:
        box.terminate()
    for forks in (False, True):
        (tmp_path / "app.py").write_text(FUNCTION.format(name=volume.name, forks=forks))
        ctl(lab.ada, "run", tmp_path / "app.py")
    writers = "root image account workspace borrower sandbox file-api function function"
    assert volume("get", "log", "-") == writers
    volume("convert", "--versioned")


def test_a_workspace_follows_a_running_jobs_file(lab, volume):
    with (
        volume.running("exec 3>log; echo first >&3") as job,
        created(lab, lab.ada, "reader", *volume.mount) as workspace,
        workspace.terminal("tail", "-f", "/runs/log") as tail,
    ):
        tail.expect("first")
        ctl(lab.ada, "exec", job, "--", "sh", "-c", "echo second >> /runs/log")
        assert "second" in tail.expect("second")


def test_commands_show_and_change_the_present_files(lab, volume, tmp_path):
    (tmp_path / "plots/empty").mkdir(parents=True)
    (tmp_path / "plots/loss").write_text("falls" * 1_000)
    with volume.running("mkdir plots; echo own > plots/own") as job:

        def seen():
            return ctl(lab.ada, "exec", job, "--", "sh", "-c", "cd /runs; find * | sort").split()

        assert volume("get", "plots/own", "-") == "own"
        volume("put", tmp_path / "plots")
        assert seen() == ["plots", "plots/empty", "plots/loss", "plots/own"]
        assert "already" in refusal(
            lab.ada, "volume", "put", volume.name, tmp_path / "plots/loss", "plots/own"
        )
        version = json.loads(volume("versions", "-o", "json"))["items"][0]["version"]
        volume("cp", "plots/loss", "copy")
        assert "with files" in refusal(lab.ada, "volume", "rm", volume.name, "plots")
        volume("rm", "-r", "plots")
        assert seen() == volume.names() == ["copy"]
        volume("restore", version)
        assert seen() == volume.names() == ["plots", "plots/empty", "plots/loss", "plots/own"]


def test_no_command_follows_a_link_out_of_the_volume(lab, volume, tmp_path):
    (tmp_path / "key").write_text("the host's")
    (new := tmp_path / "new").write_text("uploaded")
    volume.job(f"ln -s {tmp_path} out; ln -s ../../../host-id up", "--wait")
    for path in ("out/key", "up"):
        assert "has no" in refusal(lab.ada, "volume", "get", volume.name, path, "-")
    assert "has no" in refusal(lab.ada, "volume", "rm", volume.name, "out/key")
    volume("put", "--force", new, "out/key")
    part = hostd.Volume.from_name(volume.name, client=lab.ada.client)
    mounted = {"/part": part.with_mount_options(sub_path="out", read_only=True)}
    box = hostd.Sandbox.create(volumes=mounted, client=lab.ada.client)
    try:
        assert box.exec("cat", "/part/key").stdout.read() == "uploaded"
        assert box.exec("touch", "/part/key").wait() == 1
    finally:
        box.terminate()
    assert (tmp_path / "key").read_text() == "the host's"


def test_nobody_else_reaches_a_private_volume(lab, volume):
    private = Live(lab, "--live", "--private")
    with private.running("touch unpublished"):
        for verb in (["ls"], ["show"], ["move"], ["convert", "--versioned"]):
            assert "ada" in refusal(lab.bob, "volume", *verb, private.name)
        assert "ada" in refusal(lab.bob, "submit", "--no-files", *private.mount, "true")
        assert volume.job("find /runs /run /runs/../root -name unpublished", "--wait") == ""
        (shown,) = lab.host.run_dir.glob("live-mounts/*/shown")
        local = subprocess.run(["ls", shown], user=65_534, capture_output=True, check=False)
        assert b"Permission denied" in local.stderr


def test_a_volume_changes_its_kind_with_all_its_files(lab):
    volume, rename = Live(lab), "python -c \"import os; os.rename('step', 'best')\""
    volume.job("mkdir step; echo 1 > step/w", "--wait")
    with pytest.raises(ConflictError, match="is versioned"):
        hostd.Volume.from_name(volume.name, live=True, client=lab.ada.client).hydrate()
    across_mounts = rename.replace("'best'", "'/best'")  # This one gets EXDEV on every kernel.
    failing = ("submit", "--no-files", "--wait", *volume.mount, f"cd /runs; {across_mounts}")
    assert "convert NAME --live" in refusal(lab.ada, *failing)
    volume("convert", "--live")
    with volume.running(rename):
        said = refusal(lab.ada, "volume", "convert", volume.name, "--versioned")
        assert "is mounted by ada's job" in said
    volume("convert", "--versioned")
    assert volume.job("cat best/w", "--wait") == "1"
    wait_for("the directory is gone", lambda: not volume.directories())


def test_a_deleted_volume_comes_back_live_and_whole(lab, volume):
    volume.job("echo kept > f", "--wait")
    volume("delete")
    wait_for("the directory is gone", lambda: not volume.directories())
    volume("undelete")
    assert volume.job("cat f", "--wait") == "kept"
    assert volume.directories()


def test_a_quota_refuses_uploads_and_stops_only_the_job_that_writes_on(lab, volume, tmp_path):
    lab.olga.ask("PUT", f"/volumes/{volume.id}/quota", {"size_bytes": 100_000})
    (tmp_path / "large").write_bytes(bytes(200_000))
    assert "quota" in refusal(lab.ada, "volume", "put", volume.name, tmp_path / "large")
    with volume.running() as idle:
        writer = "for n in $(seq 600); do head -c 500000 /dev/zero > /runs/$n; sleep 0.3; done"
        said = refusal(lab.ada, "submit", "--no-files", "--wait", *volume.mount, writer)
        assert "went on growing beyond a quota" in said
        assert lab.ada.ask("GET", f"/jobs/{idle}")["state"] == "running"
    assert "1" in volume.names()


def test_origin_names_the_job_and_its_replay_warns(lab, volume, tmp_path):
    volume.job("echo input > in", "--wait")
    volume.job("echo result of $(cat in) > out", "--wait", "--name", "stage")
    (tmp_path / "out").write_text("result of input\n")
    found = json.loads(ctl(lab.ada, "origin", tmp_path / "out", "-o", "json"))["items"]
    assert [(each["name"], each["path"]) for each in found] == [("stage", "out")]
    volume("rm", "out")
    replay = lab.ada.run("job", "replay", "stage", "--wait")
    assert replay.returncode == 0, replay.stderr
    assert "may have changed" in replay.stderr
    assert volume.names() == ["in"]


def test_work_for_the_cloud_is_refused_with_the_reason(lab, volume):
    for option in (volume.mount, ["--shared-dir"]):
        said = refusal(lab.ada, "submit", "--no-files", "--cloud", "only", *option, "true")
        assert "a cloud instance cannot mount" in said


def test_a_lock_and_unsaved_files_outlive_a_killed_daemon(lab, volume):
    with volume.running("exec 3>lock; flock 3; echo unsaved > f"):
        lab.host.kill9()
        lab.host.start()
        assert volume.job("flock -n lock true || echo taken", "--wait") == "taken"
        assert volume("get", "f", "-") == "unsaved"
    wait_for(
        "all is saved", lambda: "all its files" in lab.ada.run("volume", "show", volume.name).stdout
    )


@pytest.mark.parametrize("shape", [("--nodes", "2"), ("--array", "0-1")], ids=["gang", "array"])
def test_a_shared_directory_becomes_the_jobs_files(lab, tmp_path, shape):
    (code := tmp_path / "code").mkdir()
    (code / "run.sh").write_text(
        'echo "$HOSTD_JOB_ID $HOSTD_CONTAINER_ID" >> table\n'
        "until [ $(wc -l < table) -ge 2 ]; do sleep 0.1; done\n"
    )
    name, options = f"shared{shape[0]}", ("--cpu", "0.1", "--time", "3m", "--wait", *shape)
    ctl(lab.ada, "submit", "--shared-dir", "--name", name, *options, "sh", "run.sh", cwd=code)
    job = ctl(lab.ada, "job", "show", name, "-o", "id")

    def table(job):
        listed = lab.ada.ask("GET", f"/jobs/{job}/files")["items"]
        assert [each["path"] for each in listed] == ["table"]
        ctl(lab.ada, "job", "get", job, "--to", place := tmp_path / str(next(NUMBERS)))
        return place / "table"

    assert len(table(job).read_text().splitlines()) == 2
    found = json.loads(ctl(lab.ada, "origin", table(job), "-o", "json"))["items"]
    assert [(each["id"], each["path"]) for each in found] == [(job, "table")]
    ctl(lab.ada, "job", "replay", job, "--wait")
    replay = ctl(lab.ada, "job", "show", f"{name}-replay", "-o", "id")
    assert table(replay).read_text().split()[::2] == [replay] * 2
    ctl(lab.ada, "job", "rerun", job)
    ctl(lab.ada, "attach", job)
    assert len(table(job).read_text().splitlines()) == 4


def test_a_shared_directory_is_an_input_is_shared_and_is_new_for_each_scheduled_run(lab):
    submit, count = ("submit", "--no-files", "--cpu", "0.1"), "echo run >> runs; wc -l < runs"
    job = ctl(lab.ada, *submit, "--shared-dir", count)
    assert ctl(lab.ada, *submit, "--wait", "--input", f"{job}:/in", "cat /in/runs") == "run"
    ctl(lab.ada, "job", "share", job)
    assert ctl(lab.bob, "job", "replay", job, "--wait") == "1"
    template = ctl(lab.ada, *submit, "--shared-dir", "--schedule", "0 0 1 1 *", count)
    for _ in range(2):
        run = ctl(lab.ada, "schedule", "run", template, "-o", "id")
        assert ctl(lab.ada, "attach", run) == "1"
    ctl(lab.ada, "job", "cancel", template)


def test_a_rank_that_misses_a_file_is_told_of_the_shared_directory(lab):
    words = ("submit", "--no-files", "--wait", "--nodes", "2", "--cpu", "0.1", "--no-shared-dir")
    assert "--shared-dir" in refusal(lab.ada, *words, "cat prepared.bin")


@pytest.fixture(scope="module")
def sides(lab):
    def side(job):
        command = [sys.executable, "-m", "hostd.cli", "exec", job, "--", "python"]
        return closing(Side(command, "/runs", env=lab.host.environ))

    volume = Live(lab, "--live")
    with (
        volume.running() as first,
        volume.running("", "--image", lab.not_root) as second,
        side(first) as a,
        side(second) as b,
    ):
        yield a, b


@pytest.mark.parametrize("name", CHECKS)
def test_two_containers_have_one_directory(sides, name):
    run_check(name, *sides)
