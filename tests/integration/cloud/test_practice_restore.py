"""A restored lab does nothing in the world until an admin resumes it."""

import asyncio
import sqlite3
import threading
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

import hostd
from tests.cluster.lab import give_base_image, wait_for
from tests.daemon_process import DaemonProcess, free_port
from tests.fakes.clouds import fake_cloud
from tests.support.backups import back_up, restored_copy
from tests.support.small_lab import busybox_root

pytestmark = [pytest.mark.root, pytest.mark.slow]


class Hook(BaseHTTPRequestHandler):
    def do_POST(self):
        self.server.bodies.append(self.rfile.read(int(self.headers["Content-Length"])))
        self.send_response(204)
        self.end_headers()

    def log_message(self, *_):
        pass


@pytest.fixture
def hook():
    with ThreadingHTTPServer(("127.0.0.1", 0), Hook) as server:
        server.bodies = []
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield server
        server.shutdown()


def ctl(daemon, *words, **options):
    done = daemon.hostctl("-q", *map(str, words), **options)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout.strip()


def jobs(daemon):
    return {e["name"]: e for e in daemon.client().request("GET", "/api/v1/jobs?all=1")["items"]}


def test_queue_schedules_pools_and_notifications_wait_for_the_admin(tmp_path, monkeypatch, hook):
    (tmp_path / "passphrase").write_text("a passphrase for this test\n")
    settings = {"api.listen": f"127.0.0.1:{free_port()}", "api.callback_networks": "127.0.0.0/8"}
    submit = ("submit", "--no-files", "--image", "box", "--cpu", "0.1")
    with fake_cloud("gcp") as cloud:
        words, variables = cloud.add_arguments(tmp_path)
        for name, value in variables.items():
            monkeypatch.setenv(name, value)
        with DaemonProcess(tmp_path / "real", **settings) as real:
            ctl(real, "image", "import", busybox_root(tmp_path / "box"), "--name", "box")
            ctl(real, "cloud", "add", "burst", *words, "--max", "1", "--budget-day", "20")
            notify = ("--notify", f"http://127.0.0.1:{hook.server_port}/")
            for name in ("queued", "cancelled"):
                ctl(real, *submit, "--name", name, "--hold", *notify, "--", "true")
            ctl(real, *submit, "--name", "nightly", "--schedule", "0 0 1 1 *", "--", "true")
            back_up(real, tmp_path, "backups")
        cloud.calls.clear()

        copy = restored_copy(tmp_path, "backups")
        copy.settings.update(settings)
        with closing(sqlite3.connect(copy.data_dir / "state.db")) as db, db:  # Its time has come.
            db.execute("UPDATE schedules SET anchor_us = 1, considered_us = 1")
        with copy:
            before = {"queued", "cancelled", "nightly"}
            ctl(copy, "job", "release", "queued")
            ctl(copy, "job", "cancel", "cancelled")
            copy.stop()
            copy.start()  # The pause outlasts a restart.
            wait_for("its reason", lambda: "backup resume" in jobs(copy)["queued"]["reason"])
            assert "paused since a restore" in copy.hostctl("doctor").stdout
            assert "paused" in ctl(copy, "status")
            assert "paused since a restore" in copy.hostctl("cloud", "check", "burst").stderr
            assert (jobs(copy).keys(), cloud.calls, hook.bodies) == (before, [], [])

            ctl(copy, "backup", "resume")
            wait_for("the job", lambda: jobs(copy)["queued"]["state"] == "succeeded")
            wait_for("the schedule", lambda: jobs(copy).keys() != before)
            wait_for("the pool", lambda: cloud.calls)
            wait_for("the notifications", lambda: hook.bodies)
            assert "paused since a restore" not in copy.hostctl("doctor").stdout


WARM = """
import hostd

app = hostd.App("warm")


@app.function(min_containers=1)
def answer():
    return 42
"""


@pytest.mark.long
def test_a_warm_container_waits_for_the_admin_too(tmp_path):
    def containers(daemon):
        return daemon.client().request("GET", "/api/v1/containers")["items"]

    (tmp_path / "passphrase").write_text("a passphrase for this test\n")
    (tmp_path / "warm.py").write_text(WARM)
    asyncio.run(give_base_image(tmp_path / "real"))
    with DaemonProcess(tmp_path / "real") as real:
        ctl(real, "deploy", "warm.py", cwd=tmp_path)
        wait_for("its container", lambda: containers(real))
        back_up(real, tmp_path, "backups")
    with restored_copy(tmp_path, "backups") as copy:
        function = hostd.Function.from_name("warm", "answer", client=copy.client())
        call = function.spawn()
        wait_for("its reason", lambda: "backup resume" in ctl(copy, "explain", call.object_id))
        assert containers(copy) == []
        ctl(copy, "backup", "resume")
        assert call.get(timeout=120) == 42
