"""A leader of this version among hosts that run the code of release 0.1.0, and the way back."""

from __future__ import annotations

import signal
import sqlite3
import subprocess
from contextlib import closing
from functools import partial

import pytest

from hostd import __version__
from hostd.sdk.asking import ask
from hostd.store import SCHEMA_VERSION
from tests.cluster.lab import Lab, installed, wait_for
from tests.daemon_process import ROOT

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.long]

RELEASE, OLD = "4e35cd1", "0.1.0"


def read(host, sql):
    with closing(sqlite3.connect(f"file:{host.data_dir}/state.db?mode=ro", uri=True)) as db:
        return [row[0] for row in db.execute(sql)]


def test_the_new_schema_begins_with_the_last_host_and_until_then_one_can_go_back(
    tmp_path, monkeypatch
):
    monkeypatch.delenv("PYTHONPATH", raising=False)
    files = subprocess.run(["git", "archive", RELEASE], cwd=ROOT, capture_output=True, check=True)
    subprocess.run(["tar", "-xC", tmp_path], input=files.stdout, check=True)
    with Lab(3, install=partial(installed, version=OLD, source=tmp_path)) as lab:
        lab.join_all()
        lab.wait_safe()
        current = lab.programs / "current"
        current.unlink()
        installed(lab.programs)

        def change(host, version):
            current.unlink()
            current.symlink_to(f"versions/{version}")
            host.process.send_signal(signal.SIGHUP)
            status = partial(host.client().request, "GET", "/api/v1/status")
            wait_for(f"version {version}", lambda: status()["version"] == version)
            wait_for("all hosts are back", lambda: all(map(lab.is_whole, lab.hosts)))

        def everywhere(sql):
            return [read(host, sql) for host in lab.hosts]

        def work(name):
            ask(first.client(), "POST", "/api/v1/environments", {"name": name})
            known = f"SELECT count(*) FROM environments WHERE name = '{name}'"
            job = first.hostctl("submit", "-o", "id", "--no-files", "true")
            assert job.returncode == 0, job.stderr
            call = job.stdout.strip()
            ended = f"SELECT answered - failed FROM calls WHERE id = '{call}'"
            if name == "upgraded":
                ended = f"SELECT state = 'succeeded' FROM jobs WHERE id = '{call}'"
            wait_for("all follow", lambda: everywhere(known) == everywhere(ended) == [[1]] * 3)
            return call

        first, *others = lab.hosts
        change(first, __version__)
        if lab.leader() is not first:
            [member] = read(first, "SELECT identity FROM meta")
            first.client().request("PUT", "/api/v1/cluster/leader", {"member": member})
        assert lab.leader() is first
        work("mixed")
        assert everywhere("PRAGMA user_version") == [[2]] * 3
        assert read(first, "SELECT owner FROM owners") == []

        change(first, OLD)
        ask(first.client(), "POST", "/api/v1/environments", {"name": "back"})

        for host in (*others, first):
            change(host, __version__)
        newest = [[SCHEMA_VERSION]] * 3
        wait_for("the newest schema", lambda: everywhere("PRAGMA user_version") == newest)
        call = work("upgraded")
        assert everywhere(f"SELECT owner FROM jobs WHERE id = '{call}'") == [["root"]] * 3
