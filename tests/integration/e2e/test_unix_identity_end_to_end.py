"""Work that mounts a host directory has its owner's Unix rights there, and no more."""

import json
import os
import shutil
import signal
import subprocess
import tempfile
from contextlib import ExitStack
from pathlib import Path
from types import SimpleNamespace

import pytest

import hostd
from hostd.errors import Error, InvalidError, NotFoundError, PermissionDeniedError
from hostd.sdk.building import build_whole
from tests.cluster.lab import wait_for
from tests.daemon_process import DaemonProcess, free_port, shared_data_dir
from tests.unix_accounts import ADA, BOB, LOVELACE, STAFF, person, with_accounts

ROLES = {"ada": "user", "bob": "user", "eve": "user", "daemon": "user", "olga": "operator"}
PROBE = (
    "id -un; cat /h/bob/notes /h/bob/open/notes /h/roots; echo changed >> /h/bob/notes;"
    " touch /h/common/{0} /h/staff/{0}; chmod 4755 /h/common/{0}; chown 0 /h/common/{0}; true"
)
PROGRAM = """
import os, subprocess, sys
import hostd
app = hostd.App("identity")
HOMES = {{"/h": hostd.HostDirectory("{home}")}}

@app.function(volumes=HOMES)
def shell(line: str):
    return subprocess.run(line, shell=True, capture_output=True, text=True).stdout

@app.function(volumes=HOMES, enable_memory_snapshot=True)
def forked(line: str):
    return subprocess.run(line, shell=True, capture_output=True, text=True).stdout

@app.function(volumes=HOMES)
def boxed(image: str):
    with hostd.Sandbox.create(image=hostd.Image.from_id(image), volumes=HOMES) as box:
        return box.exec("id", "-un").stdout.read()

@app.function()
def plain(): ...
"""


def make(path: Path, owner: int, mode: int, *, text: str | None = None, group: int | None = None):
    path.mkdir(parents=True) if text is None else path.write_text(text)
    os.chown(path, owner, owner if group is None else group)
    path.chmod(mode)


@pytest.fixture(scope="module")
def lab():
    top = Path(tempfile.mkdtemp(prefix="hostd-identity-"))
    home = top / "home"
    top.chmod(0o755)
    for name, owner, mode in (("", 0, 0o755), ("ada", ADA, 0o700), ("bob", BOB, 0o700)):
        make(home / name, owner, mode)
    make(home / "bob/open", BOB, 0o777)
    make(home / "common", 0, 0o1777)
    make(home / "staff", 0, 0o2770, group=STAFF)
    make(home / "bob/notes", BOB, 0o600, text="private\n")
    make(home / "bob/open/notes", BOB, 0o644, text="private\n")
    make(home / "roots", 0, 0o640, text="private\n")
    for name in ("data/disk2", "scratch", "scratch/raw", "scratch/later", "scratch/linked"):
        make(top / name, 0, 0o777)
    for name in ("cache", "late"):
        make(top / name, 0, 0o777)
    (top / "alias").symlink_to(top / "scratch/linked")
    make(top / "hers", ADA, 0o700)
    entries = ["home", "data:ro", "scratch", "scratch/raw:ro", "alias:ro", "cache:root", "late"]
    settings = {
        "api.listen": f"127.0.0.1:{free_port()}",
        "runtime.host_directories": ",".join(f"{top}/{e}" for e in [*entries, "hers:owner=ada"]),
    }
    daemon = DaemonProcess(shared_data_dir(), **settings)
    daemon.prefix = with_accounts(top, f"server:/export {top}/late nfs defaults 0 0\n")
    with ExitStack() as stack:
        stack.callback(shutil.rmtree, top)
        stack.enter_context(daemon)
        people = {name: stack.enter_context(person(daemon, name, ROLES[name])) for name in ROLES}
        image = build_whole(daemon.client(), hostd.Image.debian_slim(), verbose=False)
        (top / "program.py").write_text(PROGRAM.format(home=home))
        yield SimpleNamespace(host=daemon, top=top, home=home, image=image, **people)


def on_host(lab, *command) -> str:
    """Run a command in the daemon's mount namespace."""
    enter = ["nsenter", f"--mount=/proc/{lab.host.process.pid}/ns/mnt"]
    return subprocess.check_output([*enter, *map(str, command)], text=True)


def job(lab, who, line: str, *options: object, directory: str = "home:/h"):
    mount = ("--host-dir", f"{lab.top}/{directory}") if directory else ()
    run = who.run if who is not None else lab.host.hostctl
    words = ("submit", "--no-files", "--wait", *mount, *options, "sh", "-c", line)
    done = run("-q", *map(str, words))
    return done.stdout + done.stderr


def warm_job(who, code: str, *options: str) -> str:
    command = ("python", "-c", f"import os, pip; {code}")
    done = who.run("submit", "--no-files", "--wait", "--warm", *options, *command)
    assert "--warm: the job starts with pip imported" in done.stderr, done.stderr
    return done.stdout


def sandbox(lab, who, **more):
    volumes = {"/h": hostd.HostDirectory(str(lab.home))}
    image = hostd.Image.from_id(lab.image)
    return hostd.Sandbox.create(image=image, volumes=volumes, client=who.client, **more)


@pytest.fixture(scope="module")
def deployed(lab):
    done = lab.ada.run("deploy", lab.top / "program.py")
    assert done.returncode == 0, done.stderr
    lab.ada.run("app", "share", "identity", check=True)

    def call(who, name: str, *args):
        answer = who.ask("POST", f"/call/main/identity/{name}", {"args": args, "wait_s": 55})
        assert "result" in answer, answer
        return answer["result"]

    return call


@pytest.mark.parametrize("kind", ["job", "shell", "sandbox", "function", "forked", "warm", "build"])
def test_each_kind_of_work_has_its_owners_rights_and_groups(lab, deployed, kind):
    line = PROBE.format(kind)
    if kind == "job":
        said = job(lab, lab.ada, line)
    elif kind == "warm":
        said = warm_job(lab.ada, f"os.system({line!r})", "--host-dir", f"{lab.home}:/h")
    elif kind == "shell":
        said = lab.ada.run("shell", "--host-dir", f"{lab.home}:/h", lab.image, "-c", line).stdout
    elif kind == "sandbox":
        with sandbox(lab, lab.ada) as box:
            said = box.exec("sh", "-c", line).stdout.read()
    elif kind == "build":
        volumes = {"/h": hostd.HostDirectory(str(lab.home))}
        step = hostd.Image.from_id(lab.image).run_commands(f"({line}) > /said", volumes=volumes)
        image = build_whole(lab.ada.client, step, verbose=False)
        lab.ada.run("image", "share", image, check=True)
        said = job(lab, None, "cat /said; stat -c %u /said /; id ada", "--image", image)
        assert "\n0\n0\n" in said, "the account's ids are not stored"
        assert "no such user" in said
    else:
        said = deployed(lab.bob, "shell" if kind == "function" else kind, line)
    assert "ada" in said.splitlines(), said
    assert "private" not in said
    assert (lab.home / "bob/notes").read_text() == "private\n"
    assert (lab.home / "common" / kind).stat().st_uid == ADA
    assert (lab.home / "staff" / kind).stat().st_gid == STAFF
    assert "template makes no copies" not in lab.host.log()


def test_a_jobs_template_serves_only_its_own_user(lab):
    code = "print(os.readlink('/proc/self/ns/user'))"  # A copy has that of its template.
    hers, his, hers_again = (warm_job(who, code) for who in (lab.ada, lab.bob, lab.ada))
    assert hers == hers_again != his


def test_such_a_job_still_writes_its_image_volumes_streams_and_results(lab, tmp_path):
    lab.bob.run("volume", "create", "results", check=True)
    lab.bob.run("volume", "share", "results", "--change", check=True)
    job(lab, None, "mkdir /v/d; echo 1 > /v/d/old", "--volume", "bob/results:/v", directory="")
    (project := tmp_path / "project").mkdir()
    (project / "input").write_text("1\n")
    line = (
        "set -e; echo 2 >> input; echo 2 >> /v/d/old; echo 3 > /v/d/new; touch ~/.x /usr/lib/x;"
        " touch $HOSTD_OUTPUT/out; id -u > /dev/stdout; echo warned > /dev/stderr"
    )
    options = ("--host-dir", f"{lab.home}:/h", "--volume", "results:/v", "--name", "writes")
    done = lab.bob.run("-q", "submit", "--wait", *options, "sh", "-c", line, cwd=project)
    assert done.returncode == 0, done.stderr
    assert str(BOB) in done.stdout.split()
    lab.bob.run("job", "get", "writes", "--to", tmp_path / "got", check=True)
    assert next((tmp_path / "got").rglob("input")).read_text() == "1\n2\n"
    line = "cat /v/d/old /v/d/new; stat -c %u:%g /v/d /v/d/*"
    seen = job(lab, None, line, "--volume", "bob/results:/v", directory="")
    assert seen.split() == ["1", "2", "3", "0:0", "0:0", "0:0"]


def test_no_path_leads_past_a_colleagues_closed_directory(lab):
    assert "closed to the Unix account ada" in job(
        lab, lab.ada, "cat /h/notes", directory="home/bob/open:/h"
    )
    lab.ada.run("volume", "create", "nested", check=True)
    job(lab, lab.ada, "true", "--volume", "nested:/h/bob/made")
    with sandbox(lab, lab.ada) as box, pytest.raises(Error, match="(?i)permission denied"):
        box.exec("cat", "notes", workdir="/h/bob/open")
    assert sorted(each.name for each in (lab.home / "bob").iterdir()) == ["notes", "open"]


def test_a_running_job_is_entered_and_read_only_with_its_owners_rights(lab):
    wanted = {"name": "runs", "image_id": lab.image, "command": ["sleep", "600"], "cpu": 0.1}
    wanted["mounts"] = [{"kind": "host", "path": "/h", "host_path": str(lab.home)}]
    job_id = lab.ada.ask("POST", "/jobs", wanted)["id"]
    wait_for("it runs", lambda: lab.ada.run("exec", job_id, "true").returncode == 0)
    container = lab.ada.ask("GET", f"/containers/{job_id}")["id"]
    try:
        assert lab.ada.run("exec", job_id, "--", "id", "-un").stdout == "ada\n"
        assert lab.ada.ask("GET", f"/containers/{container}/directory?path=/h/staff")
        with pytest.raises(Error, match="permission denied"):
            lab.ada.ask("GET", f"/containers/{container}/file?path=/h/bob/notes")
        assert "has the rights of ada" in lab.olga.run("exec", job_id, "true").stderr
        with pytest.raises(PermissionDeniedError, match="has the rights of ada"):
            lab.olga.ask("GET", f"/containers/{container}/directory?path=/h/ada")
        with pytest.raises(PermissionDeniedError, match="has the rights of ada"):
            lab.olga.ask("GET", f"/containers/{container}/stacks")
    finally:
        lab.olga.ask("POST", f"/jobs/{job_id}/cancel")


def test_the_owner_reads_the_stacks_of_a_job_with_a_host_directory(lab):
    command = ["python3", "-c", "import time; time.sleep(600)"]
    wanted = {"name": "sleeps", "image_id": lab.image, "command": command, "cpu": 0.1}
    wanted["mounts"] = [{"kind": "host", "path": "/h", "host_path": str(lab.home)}]
    job_id = lab.ada.ask("POST", "/jobs", wanted)["id"]
    try:
        frame = "<module> (<string>:1)"
        wait_for("its stack", lambda: frame in lab.ada.run("explain", "--stacks", job_id).stdout)
    finally:
        lab.ada.ask("POST", f"/jobs/{job_id}/cancel")


def test_an_operator_stops_such_work_and_gives_it_no_code(lab, deployed):
    box = sandbox(lab, lab.ada)
    with pytest.raises(PermissionDeniedError, match="has the rights of ada"):
        lab.olga.ask("POST", f"/sandboxes/{box.object_id}/processes", {"args": ["true"]})
    lab.olga.ask("POST", f"/sandboxes/{box.object_id}/terminate")
    assert "has the rights of ada" in lab.olga.run("deploy", lab.top / "program.py").stderr
    plain = hostd.Function.from_name("identity", "plain", client=lab.olga.client)
    with pytest.raises(PermissionDeniedError, match="has the rights of ada"):
        plain.with_options(volumes={"/h": hostd.HostDirectory(str(lab.home))}).remote()


def test_a_functions_sandbox_does_not_get_its_callers_account(lab, deployed):
    assert deployed(lab.bob, "boxed", lab.image) == "ada\n"


def test_a_sandbox_that_needs_gvisor_gets_no_host_directory(lab):
    mounts = [{"kind": "host", "path": "/h", "host_path": str(lab.home)}]
    wanted = {"image_id": lab.image, "mounts": mounts, "isolation": "gvisor"}
    with pytest.raises(InvalidError, match="gVisor would use them as root"):
        lab.ada.ask("POST", "/sandboxes", wanted)


@pytest.mark.parametrize(
    ("name", "why"), [("eve", "eve has no Unix account"), ("daemon", "is a system account")]
)
def test_a_user_without_an_account_is_nobody_and_is_told(lab, name, why):
    said = job(lab, getattr(lab, name), f"touch /h/common/{name} /h/ada/{name}")
    assert why in said
    assert f"hostctl user change {name} --unix" in said
    assert (lab.home / "common" / name).stat().st_uid == 65_534


def test_shells_and_sandboxes_of_nobody_tell_their_owner_too(lab, capsys):
    shell = lab.eve.run("shell", "--host-dir", f"{lab.home}:/h", lab.image, "-c", "true")
    assert "eve has no Unix account" in shell.stderr
    sandbox(lab, lab.eve).terminate()
    assert "eve has no Unix account" in capsys.readouterr().err


def test_an_admin_links_a_user_to_another_account_and_never_to_a_system_account(lab):
    root = lab.host.client()
    with person(lab.host, "countess") as countess:
        for account, error in (
            ("root", InvalidError),
            ("daemon", InvalidError),
            ("0", NotFoundError),
        ):
            with pytest.raises(error):
                root.request("PATCH", "/api/v1/users/countess", {"unix": account})
        with pytest.raises(PermissionDeniedError):
            lab.olga.ask("PATCH", "/users/olga", {"unix": "ada"})
        lab.host.hostctl("user", "change", "countess", "--unix", "alovelace", check=True)
        listed = json.loads(lab.host.hostctl("-o", "json", "user", "list").stdout)
        assert "alovelace" in str(listed)
        assert job(lab, countess, "id -u").split() == [str(LOVELACE)]
    with pytest.raises(InvalidError, match="only an admin"):
        root.request("POST", "/api/v1/users", {"name": "root"})


def test_root_marked_entries_and_work_without_directories_keep_the_images_user(lab):
    assert job(lab, None, "cat /h/bob/notes") == "private\n"
    assert job(lab, lab.ada, "id -u", directory="cache:/c") == "0\n"
    assert job(lab, lab.ada, "id -u", directory="") == "0\n"
    assert job(lab, lab.ada, "id -un", "--host-dir", f"{lab.top}/cache:/c") == "ada\n"


def test_an_entry_with_an_owner_gives_no_way_to_root(lab):
    job(lab, lab.ada, f"touch /h/f; chown {ADA} /h/f; chmod 4755 /h/f", directory="hers:/h")
    assert (lab.top / "hers/f").stat().st_uid == ADA
    assert "belongs to ada" in job(lab, lab.bob, "true", directory="hers:/h")


@pytest.mark.parametrize("name", ["ada", "root"])
def test_read_only_holds_below_other_entries_and_mounts(lab, name):
    who = getattr(lab, name, None)
    on_host(lab, "mount", "-t", "tmpfs", "-o", "size=1m", "none", lab.top / "data/disk2")
    try:
        line = f"touch /d/disk2/x /s/raw/x /s/linked/x /s/{name}"
        said = job(lab, who, line, "--host-dir", f"{lab.top}/data:/d:ro", directory="scratch:/s")
        assert said.count("Read-only file system") == 3, said
        assert (lab.top / "scratch" / name).exists()
        for directory in ("scratch/raw:/d", "scratch/linked:/d"):
            assert "only be mounted for reading" in job(lab, who, "true", directory=directory)
        mounted = on_host(lab, "findmnt", "-rno", "TARGET,VFS-OPTIONS").splitlines()
        (left,) = [each for each in mounted if each.startswith(str(lab.top))]
        assert left.startswith(f"{lab.top}/data/disk2 rw"), "the host's own mounts are untouched"
    finally:
        on_host(lab, "umount", lab.top / "data/disk2")


def test_what_an_automounter_brings_later_appears_in_the_container(lab):
    volumes = {"/s": hostd.HostDirectory(str(lab.top / "scratch"))}
    image = hostd.Image.from_id(lab.image)
    with hostd.Sandbox.create(image=image, volumes=volumes, client=lab.ada.client) as box:
        on_host(lab, "mount", "-t", "tmpfs", "none", lab.top / "scratch/later")
        on_host(lab, "touch", lab.top / "scratch/later/arrived")
        seen = box.exec("ls", "/s/later").stdout.read()
    assert on_host(lab, "ls", lab.top / "scratch/later") == seen == "arrived\n"
    on_host(lab, "umount", lab.top / "scratch/later")


def test_a_job_waits_for_a_mount_that_fstab_lists(lab):
    words = ("--no-files", "--host-dir", f"{lab.top}/late:/l", "touch", "/l/result")
    job_id = lab.ada.run("-q", "submit", *words).stdout.strip()
    wait_for("it says so", lambda: "waiting for this host to mount" in logs(lab, job_id))
    on_host(lab, "mount", "-t", "tmpfs", "none", lab.top / "late")
    assert lab.ada.ask("GET", f"/jobs/{job_id}?wait_s=55")["state"] == "succeeded"
    assert on_host(lab, "ls", lab.top / "late") == "result\n"
    assert not (lab.top / "late/result").exists()


def logs(lab, job_id: str) -> str:
    done = lab.ada.run("logs", job_id)
    return done.stdout + done.stderr


def test_a_read_only_volume_is_written_by_its_owner_alone(lab, tmp_path):
    (file := tmp_path / "file").write_text("data\n")
    lab.ada.run("volume", "create", "datasets", check=True)
    lab.ada.run("volume", "share", "datasets", check=True)
    lab.ada.run("volume", "put", "datasets", file, "/file", check=True)
    assert (
        job(lab, lab.bob, "cat /d/file", "--volume", "ada/datasets:/d:ro", directory="") == "data\n"
    )
    refusal = "is shared only for reading"
    assert refusal in job(lab, lab.bob, "true", "--volume", "datasets:/d", directory="")
    assert refusal in lab.bob.run("-y", "volume", "rm", "datasets", "/file").stderr
    assert "belongs to ada" in lab.bob.run("volume", "share", "datasets", "--change").stderr
    lab.ada.run("-y", "volume", "delete", "datasets", check=True)
    lab.ada.run("volume", "undelete", "datasets", check=True)
    assert "lab (read)" in lab.bob.run("volume", "list").stdout
    assert refusal in lab.bob.run("volume", "put", "datasets", file, "/other").stderr
    lab.ada.run("volume", "share", "datasets", "--change", check=True)
    lab.bob.run("volume", "put", "datasets", file, "/other", check=True)


def test_the_rights_and_the_guard_outlive_the_daemon(lab):
    lab.ada.run("volume", "create", "lasting", check=True)
    volume = hostd.Volume.from_name("lasting", client=lab.ada.client)
    volumes = {"/h": hostd.HostDirectory(str(lab.home)), "/v": volume}
    image = hostd.Image.from_id(lab.image)
    with hostd.Sandbox.create(image=image, volumes=volumes, client=lab.ada.client) as box:
        started = lab.ada.ask("GET", "/status")["started_at_us"]
        lab.host.process.send_signal(signal.SIGHUP)
        wait_for("it is back", lambda: lab.ada.ask("GET", "/status")["started_at_us"] > started)
        assert box.exec("sh", "-c", "touch /v/f && id -un").stdout.read() == "ada\n"
        with pytest.raises(PermissionDeniedError, match="has the rights of ada"):
            lab.olga.ask("POST", f"/sandboxes/{box.object_id}/processes", {"args": ["true"]})
    assert job(lab, None, "stat -c %u /v/f", "--volume", "ada/lasting:/v", directory="") == "0\n"
