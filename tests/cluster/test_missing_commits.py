"""Work whose predecessor's files are missing waits in the queue, and never reads older ones."""

import contextlib
import itertools
import subprocess

import pytest

import hostd
from tests.cluster.jobs import only_open
from tests.cluster.lab import wait_for
from tests.support.small_lab import SmallLab

pytestmark = [pytest.mark.own_python, pytest.mark.cluster, pytest.mark.root]

READ = "echo read $(cat /v/model)"
NAMES = (f"models-{number}" for number in itertools.count())


@pytest.fixture(autouse=True)
def _leaves_nothing():
    """The lab ends all daemons, and what they started."""


@pytest.fixture(scope="module")
def lab():
    with SmallLab(2, disks={2: 2_000}, has_base_image=True) as lab:
        yield lab


class Scene:
    """A volume has last week's model, and the job "first" on the second host will replace it."""

    def __init__(self, lab, *options, ballast_bytes=0):
        self.lab, self.name = lab, next(NAMES)
        lab.ctl("volume", "create", self.name)
        (lab.work / "model").write_text("last week\n")
        lab.ctl("volume", "put", self.name, "model", "model")
        marks = f"/s/{self.name}"
        script = (
            f"trap 'touch {marks}-stop' TERM; touch {marks}-began;"
            f" until [ -e {marks}-go ]; do sleep 0.05; done; echo today >/v/model;"
            f" head -c {ballast_bytes} /dev/urandom >/v/ballast"
        )
        self.first = self.job(2, script, "--name", "first", "--grace", "5m", *options)
        wait_for("its start", self.mark("began").exists)

    def mark(self, name):
        return self.lab.shared / f"{self.name}-{name}"

    def job(self, host, script, *options, mode=""):
        places = ("--volume", f"{self.name}:/v{mode}", "--host-dir", f"{self.lab.shared}:/s")
        return self.lab.job(host, script, *places, *options).strip()

    def record(self, job):
        return self.lab.api("GET", f"/jobs/{job}")

    def wait_until_queued(self, job, reason):
        def is_queued():
            record = self.record(job)
            assert not record["ended_at_us"], record
            return record["state"] == "queued" and reason in record["reason"]

        wait_for("its reason", is_queued)

    def output(self, job):
        wait_for("its end", lambda: self.record(job)["ended_at_us"])
        assert self.record(job)["state"] == "succeeded"
        return self.lab.ctl("logs", job)

    def get(self, *options):
        return self.lab.try_ctl("volume", "get", self.name, "model", "-", *options)

    @contextlib.contextmanager
    def failing_commit(self):
        """Let the first job end while its host can store no version."""
        images = self.lab.host(2).data_dir / "images"
        subprocess.run(["chattr", "+i", images], check=True, timeout=60)
        try:
            self.mark("go").touch()
            wait_for(
                "the failure", lambda: "last files" in str(self.record(self.first)["warnings"])
            )
            yield
        finally:
            subprocess.run(["chattr", "-i", images], check=True, timeout=60)

    @contextlib.contextmanager
    def silent_host(self):
        self.lab.cut(2)
        try:
            yield
        finally:
            self.lab.heal()
            wait_for("both hosts", lambda: all(map(self.lab.is_whole, self.lab.hosts)))


def test_after_a_failed_commit_work_is_queued_and_a_client_gets_an_error(lab):
    scene = Scene(lab)
    app = hostd.App(scene.name)
    volume = hostd.Volume.from_name(scene.name, client=lab.host(1).client())

    @app.function(serialized=True, cpu=0.1, volumes={"/v": volume})
    def read():
        with open("/v/model") as file:
            return file.read()

    app.deploy(client=lab.host(1).client())
    reason = f"volume {scene.name} lacks the last files of job first on host"
    with scene.failing_commit():
        second, call = scene.job(1, READ, mode=":ro"), read.spawn()
        scene.wait_until_queued(second, reason)
        assert reason in lab.ctl("explain", second)
        lab.job(1, "true", "--wait")
        refused = scene.get()
        assert (refused.stdout, reason in refused.stderr) == ("", True)
        assert scene.get("--version", "1").stdout == "last week\n"
    assert "read today" in scene.output(second)
    assert call.get(timeout=120) == "today\n"
    lab.ctl("-y", "app", "stop", scene.name)


def test_cancelling_the_work_whose_commit_has_failed_ends_the_wait(lab):
    scene = Scene(lab)
    with scene.failing_commit():
        second = scene.job(1, READ)
        scene.wait_until_queued(second, "cancelling that work ends the wait")
        lab.api("POST", f"/jobs/{scene.first}/cancel")
        assert "read last week" in scene.output(second)
    wait_for("the files", lambda: scene.get().stdout == "today\n")


@pytest.mark.parametrize("order", ["cancel", "time limit"])
def test_a_writer_waits_for_a_grace_period_and_a_reader_does_not(lab, order):
    scene = Scene(lab, "--time", "2s" if order == "time limit" else "10m")
    if order == "cancel":
        lab.api("POST", f"/jobs/{scene.first}/cancel")
    wait_for("its signal", scene.mark("stop").exists)
    assert "read last week" in scene.output(scene.job(1, READ, mode=":ro"))
    second = scene.job(1, f"{READ}; echo final >/v/model")
    scene.wait_until_queued(second, "that work is being stopped")
    scene.mark("go").touch()
    assert "read today" in scene.output(second)
    assert scene.get().stdout == "final\n"


@pytest.mark.long
def test_work_is_queued_for_as_long_as_its_predecessors_host_is_silent(lab):
    scene = Scene(lab)
    lab.api("POST", f"/jobs/{scene.first}/cancel")
    with scene.silent_host():
        second = scene.job(1, READ, mode=":ro")
        scene.mark("go").touch()
        scene.wait_until_queued(second, "that host does not answer")
        assert "that host does not answer" in scene.get().stderr
    assert "read today" in scene.output(second)


@pytest.mark.long
def test_declaring_the_host_lost_ends_the_wait(lab):
    scene = Scene(lab)
    with scene.silent_host():
        second = scene.job(1, READ)
        scene.wait_until_queued(second, "hostctl host lost")
        lab.ctl("-y", "host", "lost", lab.id(2))
        assert "read last week" in scene.output(second)
        lab.api("POST", f"/jobs/{scene.first}/cancel")


@pytest.mark.long
def test_a_start_that_waits_long_for_a_slow_commit_gives_its_room_back(lab):
    scene = Scene(lab, ballast_bytes=40_000_000)
    lab.throttle(1, 1)
    try:
        scene.mark("go").touch()
        wait_for("its exit", lambda: "processes have ended" in scene.record(scene.first)["reason"])
        second = scene.job(1, READ)
        scene.wait_until_queued(second, "they are being committed")
        assert not sum(each["cpu"] for each in lab.api("GET", "/shares")["items"])
    finally:
        lab.throttle(1, None)
    assert "read today" in scene.output(second)


@pytest.mark.long
def test_jobs_on_a_silent_host_wait_neither_for_themselves_nor_for_each_other():
    settings = {"runtime.patience_min_s": 5, "runtime.patience_max_s": 5}
    with SmallLab(2, settings=settings) as lab:
        lab.ctl("volume", "create", "shared")
        options = ("--no-files", "--image", "box", "--cpu", "0.1", "--volume", "shared:/v")
        script = "[ $HOSTD_ATTEMPT != 1 ] || exec sleep 900"
        with only_open(lab, lab.host(2)):
            jobs = [lab.ctl("submit", *options, "--", "sh", "-c", script).strip() for _ in range(2)]

            def states():
                return {lab.api("GET", f"/jobs/{job}")["state"] for job in jobs}

            wait_for("their starts", lambda: states() == {"running"})
        lab.cut(2)
        try:
            wait_for("their next attempts", lambda: states() == {"succeeded"})
        finally:
            lab.heal()
