"""Work that starts sees what ended work has written, and stopped work replaces nothing newer."""

import contextlib
import itertools
import sqlite3

import pytest

import hostd
from tests.cluster.jobs import only_open
from tests.cluster.lab import wait_for
from tests.support.small_lab import SmallLab

pytestmark = [pytest.mark.own_python, pytest.mark.cluster, pytest.mark.root]

WRITE = "head -c 4000000 /dev/urandom >/v/weights; echo today >/v/model"
SLOW_MBIT_PER_S = 8
"""The commit of ``WRITE`` then takes four seconds."""
NAMES = (f"runs-{number}" for number in itertools.count())


@pytest.fixture(autouse=True)
def _leaves_nothing():
    """The lab ends all daemons, and what they started."""


@pytest.fixture(scope="module")
def lab():
    with SmallLab(2, disks={2: 2_000}, has_base_image=True) as lab:
        yield lab


class Volume:
    """A new volume with last week's model, and the work that uses it."""

    def __init__(self, lab):
        self.lab, self.name = lab, next(NAMES)
        self.client = lab.host(1).client()
        lab.ctl("volume", "create", self.name)
        self.handle = hostd.Volume.from_name(self.name, client=self.client)
        self.mounts = {"/v": self.handle, "/s": hostd.HostDirectory(str(lab.shared))}
        self.put("last week")

    def put(self, text):
        (self.lab.work / "model").write_text(f"{text}\n")
        self.lab.ctl("volume", "put", "--force", self.name, "model", "model")

    def read(self, path="model"):
        return self.lab.ctl("volume", "get", self.name, path, "-").strip()

    def job(self, host, script, *options):
        places = ("--volume", f"{self.name}:/v", "--host-dir", f"{self.lab.shared}:/s")
        return self.lab.job(host, script, *places, *options).strip()

    def mark(self, name):
        """Return a file's path on the test's machine, and in containers."""
        return self.lab.shared / f"{self.name}-{name}", f"/s/{self.name}-{name}"

    def record(self, job):
        return self.lab.api("GET", f"/jobs/{job}")

    def wait_for_exit(self, job):
        wait_for("its exit", lambda: "processes have ended" in self.record(job)["reason"])

    def wait_for_end(self, job):
        wait_for("its end", lambda: self.record(job)["ended_at_us"])
        return self.record(job)

    def log(self, job):
        self.wait_for_end(job)
        done = self.lab.try_ctl("logs", job)
        return done.stdout + done.stderr

    def writers(self):
        """Return the containers that the state lists as its writers."""
        sql = "SELECT container_id FROM volume_writers WHERE volume_id = ?"
        path = self.lab.host(1).data_dir / "state.db"
        with contextlib.closing(sqlite3.connect(f"file:{path}?mode=ro", uri=True)) as db:
            return db.execute(sql, (self.handle.object_id,)).fetchall()

    def deploy(self, **options):
        """Return a function that runs a shell script, after a reload if it is asked to."""
        app, name = hostd.App(self.name), self.name

        @app.function(serialized=True, cpu=0.1, volumes=self.mounts, **options)
        def shell(script, reloads=False, ignores_cancel=False):
            import signal
            import subprocess

            if ignores_cancel:
                signal.signal(signal.SIGUSR1, signal.SIG_IGN)
            if reloads:
                hostd.Volume.from_name(name).reload()
            return subprocess.check_output(["sh", "-c", script], text=True).strip()

        app.deploy(client=self.client)
        return shell


@pytest.fixture
def volume(lab):
    yield (made := Volume(lab))
    lab.try_ctl("-y", "app", "stop", made.name)


@contextlib.contextmanager
def slow_link(lab, mbit_per_s=SLOW_MBIT_PER_S):
    """Slow down the copies that the second host sends to the first."""
    lab.throttle(1, mbit_per_s)
    try:
        yield
    finally:
        lab.throttle(1, None)


@pytest.mark.parametrize("host", [1, 2])
def test_a_job_reads_what_an_ended_job_has_written_on_any_host(lab, volume, host):
    with slow_link(lab):
        volume.wait_for_exit(volume.job(2, WRITE))
        second = volume.job(host, "echo read $(cat /v/model)")
        assert "read today" in volume.log(second)
    assert volume.record(second)["warnings"] == []
    assert volume.writers() == []


def test_the_wait_is_explained_and_holds_up_no_work_without_that_volume(lab, volume):
    with slow_link(lab, 1):
        first = volume.job(2, WRITE, "--name", "first")
        volume.wait_for_exit(first)
        second = volume.job(1, "true")
        lab.job(1, "true", "--wait")
        sentence = "the last files of job first on host"
        wait_for("the explanation", lambda: sentence in lab.ctl("explain", second))
        assert not volume.record(first)["ended_at_us"]
    assert volume.wait_for_end(second)["state"] == "succeeded"


def test_a_function_a_reload_a_sandbox_and_a_client_wait_too(lab, volume):
    with only_open(lab, lab.host(1)):
        shell = volume.deploy()
        assert shell.remote("cat /v/model") == "last week"
    app = hostd.App.lookup(volume.name, client=volume.client)

    def in_sandbox():
        sandbox = hostd.Sandbox.create(
            "cat", "/v/model", app=app, volumes={"/v": volume.handle}, client=volume.client
        )
        return sandbox.stdout.read().strip()

    readers = {
        "reload": lambda: shell.remote("cat /v/model", reloads=True),
        "function": lambda: shell.with_options(memory=200).remote("cat /v/model"),
        "sandbox": in_sandbox,
        "client": volume.read,
    }
    found = {}
    for name, read in readers.items():
        with slow_link(lab, 2 * SLOW_MBIT_PER_S):
            volume.wait_for_exit(volume.job(2, WRITE.replace("today", name)))
            found[name] = read()
    assert found == {name: name for name in readers}


@pytest.mark.parametrize("stops_app", [False, True])
def test_a_job_reads_what_a_call_that_has_returned_has_written(lab, volume, stops_app):
    with only_open(lab, lab.host(2)):
        shell = volume.deploy()
        shell.remote("true")
    with slow_link(lab):
        shell.remote(WRITE)
        if stops_app:
            lab.ctl("-y", "app", "stop", volume.name)
        assert "read today" in volume.log(volume.job(1, "echo read $(cat /v/model)"))
    lab.try_ctl("-y", "app", "stop", volume.name)
    wait_for("an empty list of writers", lambda: not volume.writers())


def stubborn(volume):
    """Return a script that writes when the test lets it, although it has been told to stop."""
    (began, began_at), (go, go_at) = volume.mark("began"), volume.mark("go")
    script = (
        f"[ -e {began_at} ] && exit; trap 'touch {began_at}-stop' TERM INT; touch {began_at};"
        f" until [ -e {go_at} ]; do sleep 0.1; done; echo stale >/v/model; echo saved >/v/checkpoint"
    )
    return script, began, go


@pytest.mark.parametrize("order", ["cancel", "time limit", "container stop"])
def test_a_job_that_is_being_stopped_saves_its_checkpoint_and_replaces_nothing(lab, volume, order):
    script, began, go = stubborn(volume)
    limit = "3s" if order == "time limit" else "10m"
    job = volume.job(2, script, "--grace", "5m", "--time", limit)
    wait_for("its start", began.exists)
    if order == "cancel":
        lab.api("POST", f"/jobs/{job}/cancel")
    elif order == "container stop":
        container = volume.record(job)["attempts"][0]["container_id"]
        lab.ctl("-y", "stop", container)
    wait_for("its signal", began.with_name(f"{began.name}-stop").exists)
    volume.put("final")
    go.touch()
    volume.wait_for_end(job)
    assert (volume.read(), volume.read("checkpoint")) == ("final", "saved")
    assert f"volume conflicts {volume.name}" in " ".join(volume.record(job)["warnings"])


@pytest.mark.long
def test_a_collision_of_a_delayed_last_commit_fails_its_job_without_a_retry(lab, volume):
    (began, began_at), (go, go_at) = volume.mark("began"), volume.mark("go")
    script = f"touch {began_at}; until [ -e {go_at} ]; do sleep 0.1; done; echo late >/v/model"
    job = volume.job(2, script, "--retries", "1")
    wait_for("its start", began.exists)
    volume.put("final")
    host = lab.host(2)
    lab.cut(2)
    try:
        go.touch()
        wait_for("its failed commit", lambda: [*host.data_dir.glob("rootfs/*-v0-*/unsaved")])
        host.kill9()
    finally:
        lab.heal()
    host.start()
    record = volume.wait_for_end(job)
    assert (record["state"], len(record["attempts"])) == ("failed", 1)
    assert "changed model first" in " ".join(record["warnings"])
    assert volume.read() == "final"


@pytest.mark.long
def test_a_job_that_is_cancelled_while_its_host_is_cut_off_replaces_nothing(lab, volume):
    script, began, go = stubborn(volume)
    job = volume.job(2, script)
    wait_for("its start", began.exists)
    lab.cut(2)
    try:
        lab.api("POST", f"/jobs/{job}/cancel")
        volume.put("final")
    finally:
        lab.heal()
    go.touch()
    volume.wait_for_end(job)
    assert (volume.read(), volume.read("checkpoint")) == ("final", "saved")


def test_a_cancelled_call_replaces_nothing_and_its_container_goes_on_as_before(lab, volume):
    shell = volume.deploy(max_containers=1)
    container = shell.remote("hostname")
    (began, began_at), (go, go_at) = volume.mark("began"), volume.mark("go")
    late = f"until [ -e {go_at} ]; do sleep 0.02; done; echo stale >/v/model"
    call = shell.spawn(f"touch {began_at}; {late}", ignores_cancel=True)
    wait_for("its start", began.exists)
    volume.put("final")
    call.cancel()  # Nothing slow may follow, since its container is killed after a few seconds.
    go.touch()
    conflicts = f"/volumes/{volume.handle.object_id}/conflicts"
    wait_for("its commit", lambda: lab.api("GET", conflicts)["items"])
    assert volume.read() == "final"
    volume.put("reset")
    assert shell.remote("echo next >/v/model; hostname") == container
    assert volume.read() == "next"


@pytest.mark.long
def test_a_job_that_has_ended_does_not_run_again_after_a_power_cut_during_its_save(lab, volume):
    runs, runs_at = volume.mark("runs")
    with slow_link(lab, 1):
        job = volume.job(2, f"echo run >>{runs_at}; {WRITE}; cp /v/weights .; echo own >result")
        volume.wait_for_exit(job)
        container = volume.record(job)["attempts"][0]["container_id"]
        wait_for("the sync", (lab.host(2).data_dir / "rootfs" / container / "unsaved").exists)
        with lab.switched_off(2):
            lab.throttle(1, None)
    record = volume.wait_for_end(job)
    assert (record["state"], len(record["attempts"])) == ("succeeded", 1)
    assert runs.read_text() == "run\n"
    assert volume.read() == "today"
    lab.ctl("job", "get", job, "--to", "results")
    assert [each.read_text() for each in lab.work.glob("results/**/result")] == ["own\n"]
