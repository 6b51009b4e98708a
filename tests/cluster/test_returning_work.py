"""Work of each kind is given up or loses power, and its host comes back with stale or torn files."""

import json
import re
import signal

import pytest

import hostd
from tests.cluster.jobs import only_open
from tests.cluster.lab import wait_for
from tests.support.returning_hosts import given_up, wait_for_last_saves
from tests.support.small_lab import SmallLab

pytestmark = [pytest.mark.own_python, pytest.mark.cluster, pytest.mark.root, pytest.mark.long]

KINDS = ("job", "sandbox", "workspace", "function")
WRITER = """cd /v; [ -e $0.pt ] && exit; echo first | tee $0.pt $0.old
until [ -e /s/cut ]; do sleep 0.1; done; rm $0.old
while echo stale >$0.tmp; do mv $0.tmp $0.pt; touch /s/$0; sleep 0.5; done"""
PLACES = {
    "directory": (".", ()),
    "shared": (".", ("--shared-dir",)),
    "versioned": ("/v", ("--volume", "versioned:/v")),
    "live": ("/v", ("--volume", "live:/v")),
}
WHOLE = "".join(f"{number}\n" for number in range(1, 10_000))


@pytest.fixture(scope="module")
def lab():
    with SmallLab(2, disks={2: 2_000}, has_base_image=True) as made:
        yield made


def start_function(lab, volume):
    app = hostd.App("trainer")
    volumes = {"/v": volume, "/s": hostd.HostDirectory(str(lab.shared))}

    @app.function(serialized=True, cpu=0.1, volumes=volumes, timeout=900)
    def train(script):
        import subprocess

        subprocess.run(["sh", "-c", script, "function"], check=True)

    app.deploy(client=lab.host(1).client())
    return train.spawn(WRITER)


def start_others(lab):
    options = "--image", "box", "--cpu", "0.1", "--volume", "runs:/v"
    options += "--host-dir", f"{lab.shared}:/s"
    lab.ctl("submit", "--no-files", *options, "--", "sh", "-c", WRITER, "job")
    lab.ctl("workspace", "create", "dev", "--memory", "64M", *options)
    workspace = json.loads(lab.ctl("workspace", "start", "dev", "-o", "json"))
    wanted = {
        "image_id": lab.api("GET", "/images/box")["id"],
        "mounts": workspace["request"]["mounts"],
        "timeout_s": 900,
        "cpu": 0.1,
        "isolation": "runc",
    }
    sandbox = lab.api("POST", "/sandboxes", wanted)["id"]
    for kind, container in (("workspace", workspace["container_id"]), ("sandbox", sandbox)):
        detached = f"setsid sh -c '{WRITER}' {kind} >/dev/null 2>&1 &"
        lab.ctl("exec", container, "--", "sh", "-c", detached)


@pytest.fixture(scope="module")
def returned(lab):
    volume = hostd.Volume.from_name("runs", create_if_missing=True, client=lab.host(1).client())
    with only_open(lab, lab.host(2)):
        call = start_function(lab, volume)
        start_others(lab)
        wait_for("the first commits", lambda: len(volume.listdir("/")) == 2 * len(KINDS))
    with given_up(lab, 2):
        (lab.shared / "cut").touch()
        wait_for("stale writes", lambda: all((lab.shared / each).exists() for each in KINDS))
        call.get(timeout=120)
        names = " ".join(f"{kind}.pt {kind}.old" for kind in KINDS)
        lab.job(1, f"cd /v; echo final | tee {names}", "--volume", "runs:/v", "--wait")
        layers = [each.name for each in lab.host(2).data_dir.glob("rootfs/[!t]*-v0-*")]
    assert len(layers) == len(KINDS)
    for layer in layers:
        wait_for_last_saves(lab.host(2), layer)
    return lab


@pytest.mark.parametrize("kind", KINDS)
def test_work_that_was_given_up_replaces_and_deletes_nothing_newer(returned, kind):
    found = [returned.ctl("volume", "get", "runs", f"{kind}.{end}", "-") for end in ("pt", "old")]
    assert found == ["final\n", "final\n"]


@pytest.mark.parametrize("kind", KINDS)
def test_its_own_file_stays_as_a_conflict(returned, kind, tmp_path):
    returned.ctl("volume", "conflicts", "runs", f"{kind}.pt", "--get", tmp_path)
    assert "stale\n" in {each.read_text() for each in tmp_path.glob("*/*")}


def saved_checkpoint(lab, place, job):
    if place in ("versioned", "live"):
        return lab.try_ctl("-q", "volume", "ls", place).stdout
    return lab.try_ctl("job", "get", job, "--list").stdout


@pytest.fixture(scope="module")
def torn(lab):
    """The jobs whose host has lost power just after they had truncated a saved checkpoint."""
    lab.ctl("volume", "create", "versioned")
    lab.ctl("volume", "create", "live", "--live", "--one-host", "--host", lab.id(2))
    jobs = {}
    for place, (path, options) in PLACES.items():
        script = f"""[ $HOSTD_ATTEMPT = 1 ] || exit 0; cd {path}; seq 9999 >new; mv new last.pt
            until [ -e /s/next ]; do sleep 0.1; done
            exec 3>last.pt; sync last.pt; touch /s/torn-{place}; sleep 999"""
        jobs[place] = lab.job(2, script, "--host-dir", f"{lab.shared}:/s", *options).strip()
    wait_for("the saves", lambda: all("last.pt" in saved_checkpoint(lab, *e) for e in jobs.items()))
    lab.host(2).process.send_signal(signal.SIGSTOP)  # No save may come before the power cut.
    (lab.shared / "next").touch()
    wait_for("the truncations", lambda: len([*lab.shared.glob("torn-*")]) == len(PLACES))
    with lab.switched_off(2):
        pass
    for job in jobs.values():
        wait_for("the job's end", lambda job=job: lab.api("GET", f"/jobs/{job}")["ended_at_us"])
    return jobs


@pytest.mark.parametrize("place", PLACES)
def test_the_log_names_a_shrunk_file_and_a_command_that_brings_it_back(lab, torn, place, tmp_path):
    done = lab.try_ctl("logs", torn[place])
    (line,) = (e for e in (done.stdout + done.stderr).splitlines() if "last.pt had shrunk" in e)
    command = re.search(r"hostctl (.*?) (has|fetches) ", line)[1].split()
    lab.ctl(*command, "--to" if place == "directory" else "--get", tmp_path)
    assert [each.read_text() for each in tmp_path.glob("*/last.pt")] == [WHOLE]


@pytest.mark.parametrize("volume", ["versioned", "live"])
def test_the_version_before_the_recovery_stays(lab, torn, volume):
    before = json.loads(lab.ctl("--json", "volume", "versions", volume))["items"][1]["version"]
    assert lab.ctl("volume", "get", volume, "last.pt", "-", "--version", before) == WHOLE


def test_a_job_that_is_killed_while_it_rewrites_a_file_leaves_the_version_before(lab):
    lab.ctl("volume", "create", "killed")
    script = """cd /v; seq 9999 >new; mv new last.pt
        until [ -e /s/kill ]; do sleep 0.1; done; exec 3>last.pt; kill -9 $$"""
    job = lab.job(2, script, "--host-dir", f"{lab.shared}:/s", "--volume", "killed:/v").strip()
    wait_for("the commit", lambda: "last.pt" in lab.ctl("volume", "ls", "killed"))
    (lab.shared / "kill").touch()
    wait_for("the job's end", lambda: lab.api("GET", f"/jobs/{job}")["ended_at_us"])
    versions = json.loads(lab.ctl("--json", "volume", "versions", "killed"))["items"]
    assert [each["size_bytes"] for each in versions] == [0, len(WHOLE)]


def test_a_workspace_gets_the_saved_copies_of_its_torn_files(lab):
    def inside(script):
        container = json.loads(lab.ctl("workspace", "start", "torn", "-o", "json"))["container_id"]
        return container, lab.ctl("exec", container, "--", "sh", "-ec", f"cd; {script}")

    small = "--image", "box", "--cpu", "0.1", "--memory", "64M", "--host", lab.id(2)
    made = json.loads(lab.ctl("workspace", "create", "torn", *small, "-o", "json"))
    inside("mkdir run; seq 9999 | tee run/last.pt /outside.pt >run/whole.pt")
    lab.ctl("workspace", "stop", "torn")
    inside("touch /outside.pt")
    (outside,) = lab.host(2).data_dir.glob("**/upper/outside.pt")
    (path,) = lab.host(2).data_dir.glob(f"*/{made['id']}.*/home/run/last.pt")
    lab.host(2).process.send_signal(signal.SIGSTOP)  # No save may come before the power cut.
    path.write_bytes(b"")
    outside.write_bytes(b"")
    with lab.switched_off(2, is_power_cut=False):
        pass
    wait_for("its end", lambda: lab.api("GET", f"/workspaces/{made['id']}")["state"] == "stopped")
    container, kept = inside("cd hostd-before-reboot-*; cat run/* outside-home/*")
    assert kept == WHOLE * 2
    wait_for("the notice", lambda: "~/run/last.pt, /outside.pt" in lab.ctl("logs", container))
    lab.ctl("workspace", "stop", "torn")


@pytest.mark.parametrize("fault", ["killed_daemon", "power_cut", "no_leader", "full_disk"])
def test_the_changes_to_an_input_outlast_a_fault(lab, fault, tmp_path):
    host, signals = lab.host(2), lab.shared / fault
    signals.mkdir()
    source = lab.job(2, "echo old >model.pt").strip()
    script = """[ $HOSTD_ATTEMPT = 1 ] || exit 0; seq 9999 >/in/early.pt; echo 1 >log
        until [ -e /s/end ]; do sleep 0.1; done; seq 9999 >/in/model.pt; touch /s/ended"""
    options = "--resumable", "--input", f"{source}:/in", "--host-dir", f"{signals}:/s"
    job = lab.job(2, script, *options).strip()
    wait_for("a save", lambda: "early.pt" in saved_checkpoint(lab, "directory", job))

    def end():
        (signals / "end").touch()
        wait_for("the last write", (signals / "ended").exists)

    def has_ended():
        return lab.api("GET", f"/jobs/{job}")["ended_at_us"]

    if fault == "killed_daemon":
        host.kill9()
        end()
        host.start()
    elif fault == "power_cut":
        with lab.switched_off(2):
            pass
    elif fault == "no_leader":
        lab.cut(2)
        end()
        wait_for("the input's unmount", lambda: not [*host.data_dir.glob("rootfs/ct-*-v0-*")])
        host.kill9()
        lab.heal()
        host.start()
    else:
        with lab.full_disk(2):
            end()
            wait_for("the end on a full disk", has_ended)
    wait_for("the job's end", has_ended)
    assert lab.api("GET", f"/jobs/{job}")["state"] == "succeeded"
    wait_for("the last save", lambda: not lab.api("GET", f"/jobs/{job}")["warnings"])
    lab.ctl("job", "get", job, "--to", tmp_path)
    kept = {each.name: each.read_text() for each in tmp_path.glob("hostd-inputs/in/*")}
    names = ["early.pt"] if fault == "power_cut" else ["early.pt", "model.pt"]
    assert kept == dict.fromkeys(names, WHOLE)
