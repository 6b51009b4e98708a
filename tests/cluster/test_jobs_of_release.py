"""Jobs that release 0.1.0 has finished, runs and has queued, under this version."""

from __future__ import annotations

import asyncio
import json
import os
import signal
import subprocess
from functools import partial

import psutil
import pytest

from hostd import __version__
from tests.base_image import copy_base_image
from tests.cluster.jobs import WAITS, pids_of
from tests.cluster.lab import Lab, installed, wait_for
from tests.cluster.test_upgrade_with_jobs import BASE_KEY, RELEASE
from tests.daemon_process import ROOT, record_layers

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.long]


def test_they_are_carried_over_and_its_client_goes_on_working(tmp_path, monkeypatch):
    monkeypatch.delenv("PYTHONPATH", raising=False)
    files = subprocess.run(["git", "archive", RELEASE], cwd=ROOT, capture_output=True, check=True)
    subprocess.run(["tar", "-xC", tmp_path], input=files.stdout, check=True)
    lab = Lab(1, install=partial(installed, version="0.1.0", source=tmp_path))
    (host,) = lab.hosts

    def old_python(*words):
        return subprocess.run(
            [lab.programs / "versions/0.1.0/bin/python", *words],
            env={**host.environ, "PYTHONPATH": str(tmp_path)},
            cwd=tmp_path, capture_output=True, text=True, timeout=120, check=False,
        )  # fmt: skip

    old, new = partial(old_python, "-m", "hostd.cli", "-q"), partial(host.hostctl, "-q")

    def submit(client, name, *words):
        done = client("submit", "--no-files", "--name", name, *words)
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()

    def listed():
        items = json.loads(new("job", "list", "--all", "-o", "json").stdout)["items"]
        return {each["name"]: each for each in items}

    _, image = copy_base_image(lab.programs.with_name("base"))
    host.data_dir.mkdir()
    key = old_python("-c", BASE_KEY).stdout.strip()
    asyncio.run(record_layers(host.data_dir, {key: image}))
    whole, marker = ("--cpu", str(os.cpu_count())), f"carried-{os.getpid()}"
    with lab:
        ids = {"good": submit(old, "good", "sh", "-c", "echo 1 >$HOSTD_OUTPUT/loss; echo said")}
        ids["bad"] = submit(new, "bad", "sh", "-c", "exit 3")  # As a call, for want of a route.
        assert new("attach", ids["bad"]).returncode == 3
        assert new("logs", "good").returncode == new("calls", "show", ids["bad"]).returncode == 0
        for refused in (new("submit", "--no-files", "--array", "1-2", "true"), new("job", "list")):
            assert (refused.returncode, "hostd 0.2.0" in refused.stderr) == (12, True)
        assert [old("attach", ids[name]).returncode for name in ("good", "bad")] == [0, 3]
        ids["runs"] = submit(old, "runs", *whole, "sh", "-c", WAITS, marker)
        (pid,) = wait_for("it runs", lambda: pids_of(marker))
        for name in ("waits", "unwanted"):
            ids[name] = submit(old, name, *whole, "echo", "echo", name)

        (lab.programs / "current").unlink()
        installed(lab.programs)
        host.process.send_signal(signal.SIGHUP)
        status = partial(host.client().request, "GET", "/api/v1/status")
        wait_for("this version", lambda: status()["version"] == __version__)
        wait_for("all are listed", lambda: len(listed()) == 5)
        wait_for("one runs", lambda: listed()["runs"]["state"] == "running")

        jobs = listed()
        assert {name: each["id"] for name, each in jobs.items()} == ids
        assert (jobs["good"]["state"], jobs["bad"]["exit_status"]) == ("succeeded", 3)
        assert (jobs["waits"]["command"], jobs["waits"]["place"]) == (["echo", "echo", "waits"], 1)
        assert new("logs", ids["good"]).stdout == "said\n"
        assert new("job", "get", "good", "--to", str(tmp_path / "got")).returncode == 0
        assert (tmp_path / "got/loss").read_text() == "1\n"
        assert new("job", "cancel", "unwanted").returncode == 0
        after = submit(
            new, "after", "--dependency", f"afterok:{ids['waits']}", "sh", "-c", "exit 7"
        )
        assert pids_of(marker) == {pid}
        psutil.Process(pid).send_signal(signal.SIGUSR1)
        assert new("attach", ids["waits"]).stdout == "echo waits\n"
        assert old("attach", after).returncode == 7

        assert old("attach", submit(old, "later", "true")).returncode == 0
        named = submit(new, "named", "sh", "-c", "echo up; exec sleep 600")
        wait_for("its line", lambda: old("logs", "named").stdout == "up\n")
        assert old("stop", "named").returncode == 0
        assert "cancelled" in old("explain", named).stdout
        ends = dict.fromkeys(("good", "runs", "waits", "later"), "succeeded")
        ends |= {"bad": "failed", "after": "failed", "unwanted": "cancelled", "named": "cancelled"}
        wait_for("their ends", lambda: {n: each["state"] for n, each in listed().items()} == ends)
