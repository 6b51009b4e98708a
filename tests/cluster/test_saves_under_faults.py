"""Each kind of directory keeps what a plain directory keeps, whatever fault meets its last save.

One script runs in all of them, on the second host's disk. Then comes the fault, during which the
work writes a last file and ends. Afterwards no command asks for a save: the files are only read,
from the first host.
"""

import contextlib
import json
import sqlite3
import subprocess

import pytest

from tests.cluster.lab import wait_for
from tests.support.small_lab import SmallLab

pytestmark = [pytest.mark.cluster, pytest.mark.root]

SCRIPT = """
mkdir -p run && cd run
seq $SEED 20000 >old.pt && seq $SEED 30000 >new.tmp && sync new.tmp
mv new.tmp last.pt && rm old.pt && echo step $SEED >>log && sync log . ..
"""
# A periodic save may store all earlier files before the fault, but it cannot have this one.
LAST_WRITE = "seq $SEED 10000 >run/final.pt"
SUMS = "cd run && md5sum *"
JOBS = {
    "directory": (".", ()),
    "home of a job": ("/home/ada", ("--env", "HOME=/home/ada")),
    "versioned volume": ("/v", ("--volume", "versioned-{}:/v")),
    "live volume": ("/v", ("--volume", "live-{}:/v")),
    "shared directory": (".", ("--shared-dir",)),
}
IN_WORKSPACE = {"home of a workspace": "$HOME", "packages": "/opt"}


@pytest.fixture(scope="module")
def lab():
    with SmallLab(2, disks={2: 320}) as made:
        yield made


class Trial:
    """The work of one fault. Files in the lab's shared directory tell it when to go on."""

    def __init__(self, lab, seed):
        self.lab, self.seed, self.workspace = lab, seed, f"dev-{seed}"
        self.signals = lab.shared / str(seed)
        self.plain = lab.host(2).data_dir / f"plain-{seed}"
        self.signals.mkdir()
        self.plain.mkdir()
        self.mount = "--host-dir", f"{self.signals}:/s"

    def script_in(self, place, script=SCRIPT):
        return f"(SEED={self.seed}; mkdir -p {place}; cd {place}; {script})"

    def start(self):
        lab, host = self.lab, self.lab.id(2)
        lab.ctl("volume", "create", f"versioned-{self.seed}")
        lab.ctl("volume", "create", f"live-{self.seed}", "--live", "--one-host", "--host", host)
        self.jobs = {kind: self._submit(number, kind) for number, kind in enumerate(JOBS)}
        small = "--image", "box", "--cpu", "0.1", "--memory", "64M", "--host", host
        lab.ctl("workspace", "create", self.workspace, *small, *self.mount)
        self._wait_for("ready")
        last_writes = "; ".join(self.script_in(e, LAST_WRITE) for e in IN_WORKSPACE.values())
        ending = f"until [ -e /s/end ]; do sleep 0.2; done; {last_writes}; touch /s/left; kill 1"
        in_background = f"setsid sh -c '{ending}' >/dev/null 2>&1 &"
        self.inside("; ".join([*map(self.script_in, IN_WORKSPACE.values()), in_background]))
        subprocess.run(["sh", "-ec", self.script_in(self.plain)], check=True, timeout=60)
        (self.signals / "write").touch()
        self._wait_for("written")

    def _submit(self, number, kind):
        place, options = JOBS[kind]
        script = f"""
            if [ $HOSTD_ATTEMPT != 1 ]; then cd {place} && {SUMS} >/s/found-{number}; exit; fi
            touch /s/ready-{number}; until [ -e /s/write ]; do sleep 0.2; done
            {self.script_in(place)}
            touch /s/written-{number}; until [ -e /s/end ]; do sleep 0.2; done
            {self.script_in(place, LAST_WRITE)}
            touch /s/ended-{number}
        """
        options = (each.format(self.seed) for each in options)
        return self.lab.job(2, script, *self.mount, *options).strip()

    def _wait_for(self, word):
        wait_for(
            f"all jobs are {word}", lambda: len([*self.signals.glob(f"{word}-*")]) == len(JOBS)
        )

    def end(self):
        subprocess.run(
            ["sh", "-ec", self.script_in(self.plain, LAST_WRITE)], check=True, timeout=60
        )
        (self.signals / "end").touch()
        self._wait_for("ended")
        wait_for("the workspace's last write", (self.signals / "left").exists)

    def job(self, kind):
        return self.lab.api("GET", f"/jobs/{self.jobs[kind]}")

    def inside(self, script):
        shown = json.loads(self.lab.ctl("workspace", "start", self.workspace, "-o", "json"))
        return self.lab.ctl("exec", shown["container_id"], "--", "sh", "-ec", script)

    def held_cores(self):
        return sum(each["cpu"] for each in self.lab.api("GET", "/shares")["items"])

    def unsaved(self):
        found = self.lab.api("GET", "/cluster/check")["items"]
        return [each for each in found if each["id"] == "saves"]

    def wait_until_saved(self):
        for kind in JOBS:
            wait_for(f"the end of the job in a {kind}", lambda k=kind: self.job(k)["ended_at_us"])
        wait_for("all files are saved", lambda: not self.unsaved())
        # The move is refused unless the cluster has everything.
        self.lab.ctl("workspace", "move", self.workspace, self.lab.id(1))

    def saved(self, kind):
        if kind in IN_WORKSPACE:
            return self.inside(f"cd {IN_WORKSPACE[kind]}; {SUMS}")
        target = self.lab.work / f"{kind} {self.seed}"
        target.mkdir()
        if kind.endswith("volume"):
            self.lab.ctl("volume", "get", f"{kind.split()[0]}-{self.seed}", "run", target)
        else:
            self.lab.ctl("job", "get", self.jobs[kind], "--to", target)
        return sums_in(target / "hostd-home" if kind == "home of a job" else target)


def sums_in(directory):
    return subprocess.check_output(["sh", "-c", SUMS], cwd=directory, text=True)


def full_disk(trial):
    with trial.lab.full_disk(2):
        trial.end()
        for kind in ("directory", "shared directory"):
            wait_for(f"the warning about a {kind}", lambda k=kind: trial.job(k)["warnings"])
            assert trial.job(kind)["state"] == "running"
            got = trial.lab.try_ctl("job", "get", trial.jobs[kind], "--to", "early")
            assert got.returncode != 0
            assert "are not saved yet" in got.stderr
        wait_for("a home fails no job", lambda: trial.job("home of a job")["state"] == "succeeded")
        assert [each["status"] for each in trial.unsaved()] == ["fail"]
        wait_for("their cores are free", lambda: not trial.held_cores())


def absent_leader(trial):
    trial.lab.cut(2)
    try:
        trial.end()
        layers = trial.lab.host(2).data_dir / "rootfs"
        wait_for("a save fails", lambda: [*layers.glob("*/unsaved")])
    finally:
        trial.lab.heal()


def killed_daemon(trial):
    trial.lab.host(2).kill9()
    try:
        trial.end()
    finally:
        trial.lab.host(2).start()


def power_cut(trial):
    with trial.lab.switched_off(2):
        pass


def lose_store(lab, number):
    """Let a host lose every blob and manifest, also those below its writable layers."""
    lab.wait_for_copies()
    lab.host(number).kill9()
    lab.wipe_store(lab.host(number))
    lab.host(number).start()


def lost_store(trial):
    lose_store(trial.lab, 2)
    trial.end()


FAULTS = [power_cut, killed_daemon, absent_leader, full_disk]


@pytest.fixture(scope="module", params=[*FAULTS, pytest.param(lost_store, marks=pytest.mark.long)])
def trial(lab, request):
    made = Trial(lab, request.param_index + 1)
    made.fault = request.param
    with contextlib.ExitStack() as stack:
        stack.callback(lab.try_ctl, "-y", "workspace", "delete", made.workspace)
        made.start()
        made.fault(made)
        made.wait_until_saved()
        yield made


@pytest.mark.parametrize("kind", [*JOBS, *IN_WORKSPACE])
def test_it_keeps_what_a_plain_directory_keeps(trial, kind):
    plain = sums_in(trial.plain)
    assert "last.pt" in plain
    assert trial.saved(kind) == plain


@pytest.mark.parametrize("kind", JOBS)
def test_a_job_runs_again_only_after_a_power_cut_and_then_finds_its_files(trial, kind):
    outcomes = [each["outcome"] for each in trial.job(kind)["attempts"]]
    if trial.fault is power_cut:
        assert outcomes == ["lost", "succeeded"]
        assert (trial.signals / f"found-{[*JOBS].index(kind)}").read_text() == sums_in(trial.plain)
    else:
        assert outcomes == ["succeeded"]


def test_a_live_volume_without_room_for_a_second_copy_is_saved_and_moves(lab):
    lab.ctl("volume", "create", "runs", "--live", "--one-host", "--host", lab.id(2))
    mount = "--volume", "runs:/v", "--wait"
    writes = "for n in $(seq 36); do (echo $n; dd if=/dev/zero bs=1M count=5) >$n 2>/dev/null; done"
    written = lab.job(2, f"cd /v; {writes}; md5sum *", *mount)
    lab.ctl("-y", "volume", "move", "runs", lab.id(1))
    assert lab.job(1, "cd /v; md5sum *", *mount) == written


@pytest.mark.long
def test_a_workspace_fetches_its_mounted_layer_again_after_a_lost_store(lab):
    trial = Trial(lab, 99)
    small = "--image", "box", "--cpu", "0.1", "--memory", "64M", "--host", lab.id(2)
    lab.ctl("workspace", "create", trial.workspace, *small)
    trial.inside("echo first >/first")
    lab.ctl("workspace", "stop", trial.workspace)
    trial.inside("echo second >/second")
    # After this save, the state does not name the mounted layer, so no repair brings it back.
    lab.ctl("workspace", "to-image", trial.workspace, "with-second")
    lose_store(lab, 2)
    wait_for("the adoption", lambda: not lab.try_ctl("exec", trial.workspace, "true").returncode)
    trial.inside("echo third >/third")
    lab.ctl("workspace", "stop", trial.workspace)
    wait_for("all files are saved", lambda: not trial.unsaved())
    lab.ctl("workspace", "move", trial.workspace, lab.id(1))
    assert trial.inside("cat /first /second /third").split() == ["first", "second", "third"]
    lab.ctl("-y", "workspace", "delete", trial.workspace)


def sandbox_with(lab, volume):
    """A volume retains the version that a job reads, but not that of a sandbox."""
    mounts = [{"kind": "volume", "path": "/v", "volume_id": volume["id"]}]
    wanted = {"image_id": lab.api("GET", "/images/box")["id"], "mounts": mounts, "timeout_s": 900}
    box = lab.api("POST", "/sandboxes", wanted | {"cpu": 0.1, "isolation": "runc"})["id"]
    lab.ctl("exec", box, "--", "true")
    return box


def change_after_a_lost_store(lab, box, volume):
    """Change, delete and add a file in /first, and return what the volume then has there."""
    # The layer that a running workspace has mounted does not outlast the loss of both stores.
    for each in lab.api("GET", "/workspaces")["items"]:
        lab.ctl("workspace", "stop", each["name"])
    lose_store(lab, 1 if lab.api("GET", f"/sandboxes/{box}")["host_id"] == lab.id(1) else 2)
    wait_for("the adoption", lambda: not lab.try_ctl("exec", box, "--", "true").returncode)
    changes = "cd /v/first; echo changed >shard-0000; rm shard-0001; echo new >late"
    lab.ctl("exec", box, "--", "sh", "-ec", changes)
    wait_for("the commit", lambda: "late" in lab.ctl("volume", "ls", volume, "first"))
    target = lab.work / f"{volume} afterwards"
    lab.ctl("volume", "get", volume, "first", target)
    return files_in(target)


def files_in(directory):
    return {each.name: each.read_bytes() for each in directory.rglob("*") if each.is_file()}


def test_a_commit_fetches_the_mounted_version_from_another_host(lab):
    volume = lab.api("POST", "/objects", {"kind": "volume", "name": "kept", "create": "new"})
    first = lab.data_set("kept", [100] * 3)
    lab.ctl("volume", "put", "kept", first, "/first")
    # This version is a patch, so the host mounts a plain copy of its own.
    lab.ctl("volume", "put", "kept", lab.data_set("patch", [100]), "/second")
    box = sandbox_with(lab, volume)

    after = change_after_a_lost_store(lab, box, "kept")

    untouched = files_in(first)["shard-0002"]
    assert after == {"shard-0000": b"changed\n", "shard-0002": untouched, "late": b"new\n"}
    assert lab.api("GET", f"/volumes/{volume['id']}/conflicts")["items"] == []
    lab.ctl("sandbox", "stop", box)
    lab.wait_for_copies()


def test_commits_go_on_when_no_host_has_the_mounted_version_any_more(lab):
    volume = lab.api("POST", "/objects", {"kind": "volume", "name": "old", "create": "new"})
    first = lab.data_set("first", [100] * 3)
    lab.ctl("volume", "put", "old", first, "/first")
    box = sandbox_with(lab, volume)
    with contextlib.closing(sqlite3.connect(lab.host(1).data_dir / "state.db")) as state:
        query = "SELECT image_id FROM volume_versions WHERE volume_id = ?"
        (mounted,) = state.execute(query, [volume["id"]]).fetchone()
    lab.ctl("volume", "put", "old", lab.data_set("second", [100]), "/second")
    lab.ctl("-y", "volume", "prune", "old")
    for host in lab.hosts:  # The garbage collection does this after its grace period.
        (host.data_dir / "images" / f"{mounted}.json").unlink(missing_ok=True)

    after = change_after_a_lost_store(lab, box, "old")

    assert after == files_in(first) | {"late": b"new\n"}
    assert "first/shard-0000" in lab.ctl("volume", "conflicts", "old")
    assert "shard-0000" in lab.ctl("volume", "ls", "old", "second")
    assert "has been lost from this host's disk" in lab.ctl("logs", box)
    lab.ctl("sandbox", "stop", box)
    lab.wait_for_copies()
