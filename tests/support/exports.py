"""Fills a lab of any release, fetches its files with hostctl, and runs ``hostd export``."""

import os
import subprocess
import sys
import tempfile
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace

from blake3 import blake3

from tests.cluster.lab import wait_for
from tests.daemon_process import CACHE, ROOT, DaemonProcess, free_port
from tests.releases import SCHEMAS, tree_of_release
from tests.support.backups import back_up
from tests.support.small_lab import busybox_root
from tests.unix_accounts import person

SECRET = "open-sesame-4711"
TRAIN = """
seq 3000; echo $HOSTD_ATTEMPT >attempt; head -c 200000 /dev/urandom >model; rm -f unused
mkdir -p empty; ln -sf model best; echo score >$HOSTD_OUTPUT/model; chmod 600 attempt
echo private >~/note; [ $HOSTD_ATTEMPT = 2 ]
"""
FURNISH = "cd; mkdir thesis; seq 9000 >thesis/text; chmod 600 thesis/text; echo tool >/bin/tool"


def export_command(*words):
    return [sys.executable, "-m", "hostd.daemon", "export", *map(str, words)]


def run_export(*words, prefix=(), env=None):
    command = [*prefix, *export_command(*words)]
    return subprocess.run(
        command, cwd=ROOT, env=env or {}, capture_output=True, text=True, timeout=600, check=False
    )


def described(top, *, with_times=True):
    """Return the kind of everything below a directory, and each file's mode, time and content."""
    found = {}
    for path in top.rglob("*"):
        status = path.lstat()
        if path.is_symlink():
            facts = os.readlink(path)
        elif path.is_file():
            time_ns = status.st_mtime_ns if with_times else 0
            facts = oct(status.st_mode), time_ns, blake3(path.read_bytes()).hexdigest()
        else:
            facts = "directory"
        found[str(path.relative_to(top))] = facts
    return found


@contextmanager
def filled_lab(version=None):
    """Yield a stopped host's ``data``, its ``backup``, and what hostctl has ``fetched`` of it.

    A release's own daemon and client store the files and make the backup. This version fetches.
    """
    with tempfile.TemporaryDirectory(dir=CACHE) as name:
        top = Path(name)
        (top / "passphrase").write_text("a passphrase of the lab")
        source = tree_of_release(version) if version else ROOT
        daemon = DaemonProcess(top / "data", **{"api.listen": f"127.0.0.1:{free_port()}"})
        daemon.use_source(source)
        with daemon, person(daemon, "ada") as ada, person(daemon, "bob") as bob:
            lab = SimpleNamespace(top=top, data=top / "data", backup=top / "backup")
            lab.has_workspace = lab.has_logs = version != "0.2.0"
            lab.is_present = version is None
            _fill(lab, ada, bob, has_shared=version not in ("0.2.0", "0.3.0"))
            back_up(daemon, top, "backup")
            if version:
                daemon.stop()
                lab.data = top / "data-of-release"
                subprocess.run(["cp", "-a", top / "data", lab.data], check=True)
                daemon.use_source(ROOT)
                daemon.start()
            _fetch(lab, ada, with_attempts=version is None or SCHEMAS[version] >= 6)
        yield lab


def _fill(lab, ada, bob, *, has_shared):
    def run(who, *words):
        done = who.run("-q", *words, cwd=lab.code)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout.strip()

    def finish(name, *words):
        job = run(ada, "submit", "--image", "box", "--cpu", "0.1", "--name", name, *words)
        wait_for(name, lambda: ada.ask("GET", f"/jobs/{job}")["state"] == "succeeded")
        lab.jobs[name] = job

    lab.code, lab.jobs = lab.top / "project", {}
    lab.code.mkdir()
    (lab.code / "train.sh").write_text(TRAIN)
    (lab.code / "unused").write_text("x" * 5_000)
    (data := lab.top / "set").mkdir()
    for number in range(100):
        (data / f"näme {number}").write_bytes(os.urandom(number * 40))
    lab.weights = os.urandom(1_000) + bytes(17 << 20)
    (data / "weights").write_bytes(lab.weights)
    box = busybox_root(lab.top / "box")
    ada.daemon.hostctl("image", "import", str(box), "--name", "box").check_returncode()
    if lab.is_present:
        ada.daemon.hostctl("image", "share", "box").check_returncode()
    run(ada, "secret", "create", "keys", f"KEY={SECRET}")
    run(ada, "volume", "create", "data")
    run(ada, "volume", "put", "data", data, "/set")
    run(ada, "volume", "rm", "data", "/set/näme 7")
    run(bob, "volume", "create", "bobs")
    if has_shared:
        run(ada, "volume", "create", "gone")
        run(ada, "volume", "put", "gone", lab.code / "unused", "/first")
        run(ada, "volume", "put", "gone", lab.code / "unused", "/second")
        run(ada, "volume", "delete", "gone")
    secrets = "--secret", "keys", "--env", f"OTHER={SECRET}"
    finish("train", "--retries", 1, *secrets, "sh", "train.sh")
    append = "echo more >>'/v/set/näme 99'; ln -s weights /v/set/link; touch done"
    finish("append", "--volume", "data:/v", "sh", "-c", append)
    finish("sweep", "--array", "0-1", "sh", "-c", "head -c 3000 /dev/urandom >result")
    if has_shared:
        finish("shared", "--shared-dir", "sh", "-c", "seq 900 >result")
    if lab.is_present:
        finish(
            "gang", "--nodes", 2, "--no-shared-dir", "sh", "-c", "echo rank $NODE_RANK | tee result"
        )
        run(ada, "volume", "create", "live", "--live", "--one-host")
        mounts = "--volume", "live:/live", "--input", f"{lab.jobs['train']}:/in"
        finish("tune", *mounts, "sh", "-c", "echo tuned | tee /in/model >/live/model")
        # A last commit that is over a quota is kept as a conflict.
        run(ada, "volume", "create", "small")
        ada.daemon.hostctl("volume", "quota", "ada/small", "1K").check_returncode()
        over = "--volume", "small:/v", "sh", "-c", "seq 900 >/v/large"
        job = run(ada, "submit", "--image", "box", "--cpu", "0.1", *over)
        wait_for("the conflict", lambda: ada.ask("GET", f"/jobs/{job}")["ended_at_us"])
    if lab.has_workspace:
        run(ada, "workspace", "create", "desk", "--image", "box")
        container = ada.ask("POST", "/workspaces/desk/start")["container_id"]
        run(ada, "exec", container, "--", "sh", "-c", FURNISH)
        run(ada, "workspace", "stop", "desk")


def _fetch(lab, ada, *, with_attempts):
    train = lab.jobs["train"]
    commands = {"ada/volumes/data": ("volume", "get", "data", "/")}
    for name, job in lab.jobs.items():
        commands[f"ada/jobs/{name}-{job}/files"] = "job", "get", job, "--to"
    if with_attempts:
        commands[f"ada/jobs/train-{train}/attempts/1"] = "job", "get", train, "--attempt", 1, "--to"
    if lab.has_workspace:
        commands["ada/workspaces/desk/home"] = "workspace", "get", "desk", "--to"
    if lab.is_present:
        commands["ada/volumes/live"] = "volume", "get", "live", "/"
    lab.fetched = {}
    for path, words in commands.items():
        (target := lab.top / "fetched" / path).mkdir(parents=True)
        done = ada.run(*words, target)
        assert done.returncode == 0, done.stderr
        lab.fetched[path] = described(target)
        assert lab.fetched[path], path
    lab.log = ada.run("logs", train, "--tail", 10_000).stdout
