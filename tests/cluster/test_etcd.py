"""Daemons whose log is in etcd: the way there and back, hosts that come and go, etcd in trouble."""

import io
import os
import shutil
import subprocess
import sys
from contextlib import ExitStack

import pytest

import hostd
from hostd.errors import Error, StorageFullError
from tests.cluster.lab import DEADLINE_S, wait_for
from tests.daemon_process import ROOT, DaemonProcess, free_port
from tests.etcd import Etcd

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.long]


def new_host(path, etcd=None):
    address = f"127.0.0.1:{free_port()}"
    settings = {"peer.listen": address, "peer.advertise": address}
    return DaemonProcess(path, **settings, **(etcd.settings() if etcd else {}))


def set_engine(host, etcd):
    kept = {key: value for key, value in host.settings.items() if not key.startswith("store.")}
    host.settings = {**kept, **(etcd.settings() if etcd else {})}


def on(host, *words):
    """Exit status and output of ``hostd`` with the host's settings."""
    settings = {"data_dir": host.data_dir, "run_dir": host.run_dir, **host.settings}
    flags = [f"--{k.replace('.', '-').replace('_', '-')}={v}" for k, v in settings.items()]
    done = subprocess.run(
        [sys.executable, "-m", "hostd.daemon", *map(str, words), *flags],
        cwd=ROOT,
        env={"PATH": os.environ["PATH"]},
        capture_output=True,
        text=True,
        timeout=2 * DEADLINE_S,
        check=False,
    )
    return done.returncode, done.stdout + done.stderr


def ask(host, method, path, body=None):
    return host.client().request(method, f"/api/v1{path}", body, timeout=60)


def join(new, old):
    token = ask(old, "POST", "/host-tokens", {})["token"]
    return on(new, "join", old.settings["peer.listen"], token)


def wait_votes(host, *votes):
    def are_so():
        return sorted(each["vote"] for each in ask(host, "GET", "/hosts")["items"]) == sorted(votes)

    wait_for(f"the hosts are {votes}", are_so)


def checks(host):
    found = ask(host, "GET", "/cluster/check")["items"]
    return {each["id"]: " ".join(each[k] for k in ("status", "found", "fix")) for each in found}


def notes(host):
    return hostd.Dict.from_name("notes", create_if_missing=True, client=host.client())


def test_cluster_moves_to_etcd_and_back_by_backup_and_restore(tmp_path):
    (passphrase := tmp_path / "passphrase").write_text("correct horse battery\n")
    place, content = tmp_path / "backups", os.urandom(100_000)
    with ExitStack() as stack:
        etcd = stack.enter_context(Etcd(tmp_path / "etcd", tls=True))
        first, second = (stack.enter_context(new_host(tmp_path / name)) for name in "12")
        assert join(second, first)[0] == 0
        wait_votes(second, "voter", "learner")
        hostd.Secret.objects.create("s", {"KEY": "value"}, client=first.client())
        volume = hostd.Volume.from_name("v", create_if_missing=True, client=first.client())
        with volume.batch_upload() as upload:
            upload.put_file(io.BytesIO(content), "/file")
        plan = {"destination": str(place), "passphrase": "correct horse battery"}
        ask(first, "PATCH", "/backups", plan)
        wait_for("the first backup", lambda: ask(first, "GET", "/backups")["items"])

        for name, engine, vote in (("there", etcd, "voter"), ("back", None, "learner")):
            notes(second)[name] = name
            assert first.hostctl("backup", "create").returncode == 0
            for host in (second, first):
                host.stop()
            set_engine(first, engine)
            words = ("restore", place, f"--passphrase-file={passphrase}", "--discard-state")
            assert on(first, *words)[0] == 0
            first.start()
            shutil.rmtree(second.data_dir)
            status, said = join(second, first)
            assert (status != 0, "the cluster has store.engine" in said) == (True, True), said
            set_engine(second, engine)
            assert join(second, first)[0] == 0
            wait_votes(second.start(), "voter", vote)
            ask(first, "PATCH", "/backups", {})  # Resumes them.

            found = checks(second)
            assert ("etcd" in found, "majority" in found) == (bool(engine), not engine)
            assert (found["content"][:2], "keys" in found) == ("ok", False)
            assert (notes(second)["there"], notes(second)[name]) == ("there", name)
            volume = hostd.Volume.from_name("v", client=second.client())
            assert b"".join(volume.read_file("file")) == content
            hostd.Secret.from_name("s", required_keys=["KEY"], client=second.client()).hydrate()


def test_hosts_come_and_go_and_etcd_is_lost(tmp_path):
    with ExitStack() as stack:
        etcd = stack.enter_context(Etcd(tmp_path / "etcd", tls=True))
        first = stack.enter_context(new_host(tmp_path / "1", etcd))
        with new_host(tmp_path / "2", etcd) as second:
            assert join(second, first)[0] == 0
            wait_votes(second, "voter", "voter")
            wait_for("one may die", lambda: checks(second)["safety"].startswith("ok any 1 of 2"))
            notes(first)["kept"] = 1
            first.kill9()
            wait_for("one of two goes on", lambda: notes(second).put("alone", 2))
            wait_votes(first.start(), "voter", "voter")
            assert on(second, "leave")[0] == 0
            wait_votes(first, "voter")
            wait_votes(second, "voter")
            assert notes(second).get("kept") is None
            assert checks(second)["log"] != checks(first)["log"]

        etcd.kill()
        wait_for("the check", lambda: "fail" in checks(first)["log"])
        status, said = on(first, "doctor")
        assert (status, "is etcd running" in said) == (1, True), said
        shutil.rmtree(etcd.members[0].data)
        etcd.start()
        wait_for("the hint", lambda: "hostd recover" in checks(first)["log"])
        first.stop()
        for words in (["agent"], ["recover"]):
            status, said = on(first, *words)
            assert (status != 0, "hostd recover" in said) == (True, True), said
        assert on(first, "recover", "--i-lost-the-others")[0] == 0
        assert dict(notes(first.start()).items()) == {"kept": 1, "alone": 2}


def test_daemon_outlasts_an_etcd_that_is_over_its_quota(tmp_path):
    with (
        Etcd(tmp_path / "etcd", f"--quota-backend-bytes={2**21}") as etcd,
        new_host(tmp_path / "1", etcd) as host,
    ):
        kept, process = notes(host), host.process
        kept["before"] = 1

        def is_refused():
            try:
                kept["filler"] = os.urandom(30_000)
            except Error as error:
                return isinstance(error, StorageFullError) and "alarm disarm" in error.hint

        wait_for("etcd is full", is_refused)
        assert kept["before"] == 1
        assert "quota" in checks(host)["log"]

        def is_freed():
            etcd.free()
            return kept.put("after", 2)

        wait_for("etcd takes writes", is_freed)
        assert process.poll() is None
