"""Whole labs switch to another release, from the last one and from this code, while work runs."""

import secrets
import signal

import psutil
import pytest

from hostd import __version__
from hostd.store import SCHEMA_VERSION
from tests.cluster.jobs import WAITS, pids_of
from tests.cluster.lab import wait_for
from tests.releases import LAST
from tests.support.upgrading_lab import (
    LATER,
    UpgradingLab,
    bundle_of_later_schema,
    ended,
    tables_of,
    upgrade_of,
)

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.root,
    pytest.mark.long,
    pytest.mark.timeout(1_800),
]

WAITING = """
import subprocess, hostd
app = hostd.App("waiting")

@app.function(timeout=3_600, cpu=0.1)
def wait(*command):
    return subprocess.call(command)
"""
SPAWN = f"""
import pathlib, sys, tempfile
with tempfile.TemporaryDirectory() as directory:
    pathlib.Path(directory, "waiting.py").write_text({WAITING!r})
    sys.path.insert(0, directory)
    from waiting import app, wait
    app.deploy()
print(wait.spawn("sh", "-c", *sys.argv[1:]).object_id)
"""
SANDBOX = """
import sys, hostd
print(hostd.Sandbox.create("sh", "-c", *sys.argv[1:], timeout=3_600, cpu=0.1).object_id)
"""


@pytest.fixture(autouse=True)
def _without_this_checkout(monkeypatch):
    monkeypatch.delenv("PYTHONPATH", raising=False)


class RunningWork:
    """A job on every host, and a call, a sandbox and a workspace beside them."""

    def __init__(self, lab):
        self.lab, self.pids = lab, {}
        lab.ctl("volume", "create", "data")
        self.jobs = [self.start(lambda marker, h=h: self.submit(h, marker)) for h in lab.hosts]
        self.call = self.start(lambda marker: lab.python(SPAWN, WAITS, marker))
        self.sandbox = self.start(lambda marker: lab.python(SANDBOX, WAITS, marker))
        place = ("--cpu", "0.1", "--volume", "data:/data", "--host", lab.id_of(lab.hosts[1]))
        image = lab.python(
            "import sys, hostd; print(hostd.Job.from_id(sys.argv[1]).provenance()['image_id'])",
            self.jobs[0],
        )
        lab.ctl("workspace", "create", "dev", "--image", image.strip(), *place)
        lab.ctl("ssh", "dev", "touch /dev/shm/first-run; echo before > /data/workspace")

    def submit(self, host, marker):
        place = ("--cpu", "0.1", "--volume", "data:/data", "--host", self.lab.id_of(host))
        script = f'echo before > /data/{host.data_dir.name}; sh -c "$@"; echo after >> /data/{host.data_dir.name}'
        words = ("--no-files", *place, "--", "sh", "-c", script, "sh", WAITS, marker)
        return self.lab.ctl("submit", "-o", "id", *words)

    def start(self, begin):
        marker = f"marker-{secrets.token_hex(6)}"
        work_id = begin(marker).split()[-1]
        self.pids[marker] = wait_for("its process", lambda: pids_of(marker))
        return work_id

    def assert_untouched(self):
        assert {marker: pids_of(marker) for marker in self.pids} == self.pids

    def finish(self):
        """Enter the work with today's client, let it end, and check all that it has left."""
        lab, today = self.lab, self.lab.hosts[0].hostctl
        for each in (*self.jobs, self.sandbox):
            wait_for(
                "a way in", lambda each=each: today("exec", each, "--", "true").returncode == 0
            )
        today(
            "ssh", "dev", "test -e /dev/shm/first-run && echo after >> /data/workspace", check=True
        )
        today("-y", "workspace", "stop", "dev", check=True)
        self.assert_untouched()
        for (pid,) in self.pids.values():
            psutil.Process(pid).send_signal(signal.SIGUSR1)
        result = "import sys, hostd; print(hostd.FunctionCall.from_id(sys.argv[1]).get(120))"
        assert lab.python(result, self.call) == "0\n"
        for job in self.jobs:
            wait_for(
                "its end", lambda job=job: lab.api("GET", f"/jobs/{job}")["state"] == "succeeded"
            )
            attempts = lab.api("GET", f"/explain/{job}")["attempts"]
            assert [each["outcome"] for each in attempts] == ["succeeded"]
            assert today("logs", job).stdout == "waiting\n"
        for name in ("workspace", *(host.data_dir.name for host in lab.hosts)):
            assert lab.ctl("volume", "get", "data", name, "-") == "before\nafter\n"


@pytest.mark.parametrize("engine", ["embedded", "etcd"])
@pytest.mark.parametrize("origin", [LAST, __version__])
def test_all_work_goes_on_and_a_host_that_was_off_follows(tmp_path, origin, engine):
    source, version, wheel, schema = upgrade_of(origin, tmp_path)
    with UpgradingLab(3, origin, source, has_guest=True, engine=engine) as lab:
        work, (_, second, off) = RunningWork(lab), lab.members
        off.kill9()
        wait_for("its absence", lambda: lab.versions()[2] == "")
        waiting_client = lab.begin_ctl("attach", work.jobs[0])

        upgrade = lab.begin_ctl("upgrade", "apply", lab.offer(version, wheel))
        if (origin, engine) == (LAST, "embedded"):
            # That release restarts no voter while another is away. The upgrade notes have this step.
            def are_installed():
                states = [each["state"] for each in lab.api("GET", "/upgrade")["items"]]
                return states.count("installed") == 2

            wait_for("the installations", are_installed, deadline_s=600)
            # Its client takes a restart before its next look for a failed installation.
            upgrade.kill()
            lab.restart_as(second, version)
            wait_for("the switch", lambda: lab.versions()[:2] == [version] * 2, deadline_s=600)
        else:
            status, _, errors = ended(upgrade)
            assert status == 0, errors
        assert lab.versions()[:3] == [version, version, ""]
        lab.ctl("secret", "create", "missed", "KEY=value")
        work.assert_untouched()

        off.start()
        lab.wait_whole(version)
        lab.wait_for_equal_replicas()
        assert tables_of(off.data_dir / "state.db")["schema"] == schema
        assert "rollback copy" in wait_for(
            "the record", lambda: (text := lab.ctl("upgrade", "status")).count("rollback") and text
        )
        work.finish()
        status, _, errors = ended(waiting_client)
        assert status == 0, errors


def test_one_command_upgrades_a_whole_lab_of_the_last_release(tmp_path):
    source, version, wheel, _ = upgrade_of(LAST, tmp_path)
    with UpgradingLab(3, LAST, source) as lab:
        work = RunningWork(lab)
        lab.ctl("upgrade", "apply", lab.offer(version, wheel))
        assert lab.versions() == [version] * 3
        lab.wait_for_equal_replicas()
        work.finish()


def test_a_failed_trial_changes_nothing_and_a_host_upgraded_by_hand_brings_the_others():
    with UpgradingLab(3, __version__) as lab:
        faulty = lab.offer(LATER, bundle_of_later_schema("DROP TABLE missing"))
        status, _, errors = ended(lab.begin_ctl("upgrade", "apply", faulty))
        assert status != 0
        assert "no such table: missing" in errors
        assert lab.versions() == [__version__] * 3
        for host in lab.hosts:
            assert tables_of(host.data_dir / "state.db")["schema"] == SCHEMA_VERSION
            assert (lab.prefix_of(host) / "current").resolve().name == __version__
            assert not list(host.data_dir.glob("before-upgrade/*"))

        ahead = lab.hosts[2]
        place = ("--cpu", "0.1", "--host", lab.id_of(ahead))
        job = lab.ctl("submit", "-o", "id", "--no-files", *place, "sleep", "3600").strip()
        lab.wait_running(job)
        lab.install_beside(ahead, lab.offer(LATER, bundle_of_later_schema()))
        lab.restart_as(ahead, LATER)
        wait_for("its restart", lambda: lab.versions() == [__version__, __version__, LATER])
        lab.ctl("secret", "create", "meanwhile", "KEY=value")
        status, _, errors = ended(lab.begin_ctl("secret", "create", "no", "KEY=value", host=ahead))
        assert status != 0
        assert "hostctl upgrade apply" in errors
        assert "active, of another release" in lab.ctl("host", "list")
        wait_for("its reason", lambda: "until that host is upgraded" in lab.ctl("job", "show", job))

        lab.ctl("upgrade", "apply", host=ahead)
        assert lab.versions() == [LATER] * 3
        assert "meanwhile" in lab.ctl("secret", "list", host=ahead)
        lab.wait_for_equal_replicas()
