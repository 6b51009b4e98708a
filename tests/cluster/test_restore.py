"""Every disk of a three-host cluster is destroyed; a backup brings one of everything back."""

import io
import json
import os
import random
import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest
from blake3 import blake3

import hostd
from tests.cluster import jobs
from tests.cluster.lab import Lab, wait_for
from tests.daemon_process import ROOT, DaemonProcess, free_port

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.long]

APP = """
import os, pathlib, random
import hostd

app = hostd.App("kept")
image = hostd.Image.debian_slim().run_commands("head -c 5000 /dev/urandom > /built")

@app.function(image=image, secrets=[hostd.Secret.from_name("s")],
              volumes={"/v": hostd.Volume.from_name("v")})
def look():
    built = pathlib.Path("/built").read_bytes()[:8].hex()
    return [built, os.environ["KEY"], os.path.getsize("/v/big")]

@app.function(image=image)
def large():
    pathlib.Path(os.environ["HOSTD_OUTPUT"], "plot").write_bytes(b"plot" * 1000)
    return random.Random(1).randbytes(2_000_000)

@app.function(image=image, schedule=hostd.Cron("0 0 1 1 *"))
def yearly():
    pass
"""
BIG = random.Random(2).randbytes(17 << 20)
LARGE = random.Random(1).randbytes(2_000_000)


def hostctl(host, *words, **options):
    done = host.hostctl("-q", *map(str, words), **options)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout.strip()


def ask(host, method, path, body=None):
    return host.client().request(method, f"/api/v1{path}", body, timeout=60)


def backups(host):
    return ask(host, "GET", "/backups")["items"]


def put(client, data):
    volume = hostd.Volume.from_name("v", create_if_missing=True, client=client)
    with volume.batch_upload(force=True) as upload:
        upload.put_file(io.BytesIO(data), "/big")


def test_follower_saves_what_only_others_have_and_a_running_host_takes_it(tmp_path):
    (passphrase := tmp_path / "passphrase").write_text("correct horse battery\n")
    place = tmp_path / "backups"

    def host(name):
        address = f"127.0.0.1:{free_port()}"
        settings = {"peer.listen": address, "peer.advertise": address, "peer.replicas": 1}
        return DaemonProcess(tmp_path / name, **settings)

    def join(new, old):
        token = ask(old, "POST", "/host-tokens", {})["token"]
        ask(new, "POST", "/join", {"address": old.settings["peer.listen"], "token": token})

        def is_there():
            seen = ask(new, "GET", "/hosts")["items"]
            return [each["is_connected"] for each in seen] == [True, True]

        wait_for("two hosts", is_there)

    with host("1") as first, host("2") as second:
        join(second, first)
        put(first.client(), b"small" * 1000)
        put(first.client(), BIG)
        hostd.Secret.objects.create("s", {"KEY": "value"}, client=first.client())
        ask(
            second,
            "PATCH",
            "/backups",
            {"destination": str(place), "passphrase": "correct horse battery"},
        )
        [made] = wait_for("the first backup", lambda: ask(first, "GET", "/backups")["items"])
        assert made["missing"] == []
        ca = (first.data_dir / "pki/ca.crt").read_text()
        second.stop()
        shutil.rmtree(second.data_dir)
        second.start()
        places = (f"--data-dir={second.data_dir}", f"--run-dir={second.run_dir}")
        words = ("restore", place, f"--passphrase-file={passphrase}", *places)
        command = [*second.program, *words]
        subprocess.run(command, cwd=ROOT, env={}, check=True, timeout=300)

        assert (second.data_dir / "pki/ca.crt").read_text() == ca
        assert len(ask(second, "GET", "/hosts")["items"]) == 1
        first.stop()
        shutil.rmtree(first.data_dir)
        join(first.start(), second)
        volume = hostd.Volume.from_name("v", client=first.client())
        assert b"".join(volume.read_file("big")) == BIG
        checks = ask(first, "GET", "/cluster/check?fresh=1")["items"]
        found = {each["id"]: each["status"] for each in checks}
        assert (found["content"], found["backup"], "keys" in found) == ("ok", "warn", False)
        ask(second, "PATCH", "/backups", {})
        wait_for("the next backup", lambda: len(ask(first, "GET", "/backups")["items"]) == 2)


def test_lab_comes_back_when_every_disk_is_destroyed(tmp_path):
    (tmp_path / "kept.py").write_text(APP)
    (passphrase := tmp_path / "passphrase").write_text("correct horse battery\n")
    place = tmp_path / "backups"
    with Lab(3) as lab:
        lab.join_all()
        first, second, third = lab.hosts
        client = first.client()
        put(client, b"the first version" * 100)
        put(client, BIG)
        hostd.Secret.objects.create("s", {"KEY": "value"}, client=client)
        hostd.Dict.from_name("d", create_if_missing=True, client=client)["large"] = LARGE[::-1]
        hostd.Queue.from_name("q", create_if_missing=True, client=client).put(LARGE[1:])
        hostctl(first, "environment", "create", "staging")
        ask(first, "POST", "/users", {"name": "ada", "role": "user"})
        token = ask(first, "POST", "/tokens", {"user": "ada"})["token"]
        hostctl(first, "deploy", "kept.py", cwd=tmp_path, timeout_s=300)
        looked = hostd.Function.from_name("kept", "look", client=client).remote()
        call = hostd.Function.from_name("kept", "large", client=client).spawn()
        assert call.get(timeout=180) == LARGE
        with jobs.only_open(lab, second):
            writes = ("sh", "-c", "seq 5000 > numbers")
            job = hostctl(first, "submit", "-o", "id", "--no-files", "--", *writes)
            wait_for("the job", lambda: ask(first, "GET", f"/jobs/{job}")["state"] == "succeeded")
        running = jobs.submit(lab, second)
        access = lab.access()

        # A follower makes it, and takes from the others what it lacks.
        hostctl(third, "backup", "set", place, "--passphrase-file", passphrase)
        [made] = wait_for(
            "the first backup", lambda: ask(first, "GET", "/backups")["items"], deadline_s=900
        )
        assert made["missing"] == []
        assert ask(first, "GET", "/backups")["last"]["host_id"] == jobs.host_id_of(third)
        assert "every object has its content" in hostctl(second, "cluster", "check")

        with ThreadPoolExecutor(3) as pool:
            list(pool.map(type(first).stop, lab.hosts))
        for host in lab.hosts:
            shutil.rmtree(host.data_dir)
        assert not running.pids

        second.start()  # As after install.sh.
        lab.hostd(second, "restore", str(place), f"--passphrase-file={passphrase}")
        assert len(ask(second, "GET", "/hosts")["items"]) == 1
        assert "paused since a restore" in hostctl(second, "cluster", "check")
        hostctl(second, "backup", "resume")
        wait_for("the job that ran starts again", lambda: running.pids)
        running.finish(second)
        lab.join(first)
        wait_for("two hosts", lambda: len(ask(first, "GET", "/hosts")["items"]) == 2)

        client = first.client()
        hostctl(first, "host", "cordon", jobs.host_id_of(second))
        assert hostd.Function.from_name("kept", "look", client=client).remote() == looked
        assert looked[1:] == ["value", len(BIG)]
        volume = hostd.Volume.from_name("v", client=client)
        assert b"".join(volume.read_file("big")) == BIG
        hostctl(first, "volume", "restore", "v", "1")
        assert b"".join(volume.read_file("big")) == b"the first version" * 100
        assert hostd.Dict.from_name("d", client=client)["large"] == LARGE[::-1]
        assert hostd.Queue.from_name("q", client=client).get() == LARGE[1:]
        call = hostd.FunctionCall.from_id(call.object_id, client=client)
        assert call.get(timeout=60) == LARGE
        assert [b"".join(each.read()) for each in call.artifacts()] == [b"plot" * 1000]
        hostctl(first, "job", "get", job, "--to", tmp_path / "files")
        assert (tmp_path / "files" / "numbers").read_text().split()[-1] == "5000"
        assert "staging" in hostctl(first, "environment", "list")
        assert "yearly" in hostctl(first, "schedule", "list")
        laptop = {**os.environ, **access, "HOSTD_TOKEN": token}
        whoami = [*lab.outside, sys.executable, "-m", "hostd.cli", "whoami"]
        done = subprocess.run(
            whoami, env=laptop, cwd=ROOT, capture_output=True, text=True, timeout=120
        )
        assert "ada" in done.stdout, done.stderr

        checks = {each["id"]: each for each in ask(first, "GET", "/cluster/check?fresh=1")["items"]}
        assert checks["content"]["status"] == "ok"
        wait_for("the backup after the restore", lambda: len(backups(first)) == 2, deadline_s=300)
        again = json.loads(hostctl(first, "--json", "backup", "create", timeout_s=300))
        assert again["added_bytes"] < len(BIG) < made["added_bytes"]

        digits = blake3(BIG).hexdigest()
        for host in (first, second):
            (host.data_dir / "cas/objects" / digits[:2] / digits[2:]).unlink(missing_ok=True)
        for words in (["doctor"], ["cluster", "check"]):
            done = first.hostctl(*words)
            assert (done.returncode, "content of volume v (version 2)" in done.stdout) == (1, True)
        third.process = None  # It has no disk, and nothing to clean up.
