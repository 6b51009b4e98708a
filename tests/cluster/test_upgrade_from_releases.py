"""A rolling upgrade of three hosts that run the code of a release, with work on each."""

import signal
import sqlite3
import subprocess
from contextlib import closing
from functools import partial

import pytest

import hostd
from hostd import __version__
from hostd.store import SCHEMA_VERSION
from tests.cluster import jobs
from tests.cluster.lab import Lab, installed, wait_for
from tests.releases import SCHEMAS, unpack_release

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.long]


def schemas(lab):
    found = []
    for host in lab.hosts:
        with closing(sqlite3.connect(f"file:{host.data_dir}/state.db?mode=ro", uri=True)) as db:
            found += db.execute("PRAGMA user_version").fetchone()
    return found


class Writers:
    """A job, and a workspace if the release has them, that write to one volume on one host."""

    def __init__(self, lab, host, *, has_workspace):
        self.host, self.steps = host, []
        self.volume = hostd.Volume.from_name("data", create_if_missing=True, client=host.client())
        self.volume.hydrate()
        options = ("--cpu", "0.1", "--volume", "data:/data")
        submit = ("submit", "--no-files", *options, "--", "sh", "-c", jobs.WAITS)
        self.job = jobs.start(lab, host, lambda marker: self.run(*submit, marker).strip())
        self.shells = {"job": ("exec", self.job.id, "--", "sh", "-c")}
        if has_workspace:
            image = hostd.Job.from_id(self.job.id, host.client()).provenance()["image_id"]
            options += ("--image", image, "--host", jobs.host_id_of(host))
            self.run("workspace", "create", "dev", *options)
            self.shells["workspace"] = ("ssh", "dev")
            self.run("ssh", "dev", "touch /dev/shm/first-run")

    def run(self, *words):
        done = self.host.hostctl("-qy", *words, stdin=subprocess.DEVNULL)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def write(self, step):
        """Let each append a line to its journal and replace its marker by one with a new name."""
        self.steps.append(step)
        for name, shell in self.shells.items():
            script = f"rm -f /data/{name}-*; echo {step} | tee -a ~/steps /steps /data/{name}"
            self.run(*shell, f"{script} /data/{name}-{step}")

    def committed(self):
        paths = [each.path for each in self.volume.listdir("/")]
        return {path: b"".join(self.volume.read_file(path)).decode().split() for path in paths}

    def written(self):
        markers = {f"{name}-{self.steps[-1]}": self.steps[-1:] for name in self.shells}
        return dict.fromkeys(self.shells, self.steps) | markers

    def wait_for_commits(self):
        wait_for("their commits", lambda: self.committed() == self.written())

    def finish(self, other_host):
        self.write("last")
        assert self.job.pids == {self.job.pid}
        self.job.finish(self.host)
        if "workspace" in self.shells:
            self.run("ssh", "dev", "test -e /dev/shm/first-run")
            self.run("workspace", "stop", "dev")
            self.run("workspace", "move", "dev", jobs.host_id_of(other_host))
            assert self.run("ssh", "dev", "cat ~/steps /steps").split() == self.steps * 2
        assert self.committed() == self.written()


@pytest.mark.parametrize("old", ["0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0"])
def test_work_goes_on_and_until_the_last_host_one_can_go_back(tmp_path, monkeypatch, old):
    monkeypatch.delenv("PYTHONPATH", raising=False)
    source = unpack_release(old, tmp_path)
    with Lab(3, install=partial(installed, version=old, source=source)) as lab:
        lab.join_all()
        lab.wait_safe()
        current, (first, *others) = lab.programs / "current", lab.hosts
        current.unlink()
        installed(lab.programs)

        writers = Writers(lab, first, has_workspace=SCHEMAS[old] >= 4)

        def change(host, version):
            writers.write(f"step{len(writers.steps)}")
            current.unlink()
            current.symlink_to(f"versions/{version}")
            host.process.send_signal(signal.SIGHUP)
            status = partial(host.client().request, "GET", "/api/v1/status")
            wait_for(f"version {version}", lambda: status()["version"] == version)
            wait_for("all hosts are back", lambda: all(map(lab.is_whole, lab.hosts)))
            writers.wait_for_commits()

        def run_on_each_host():
            for host in lab.hosts:
                with jobs.only_open(lab, host):
                    done = first.hostctl("-q", "submit", "--no-files", "--wait", "echo", "ran")
                assert done.stdout == "ran\n", done.stderr

        works = [jobs.submit(lab, host) for host in others]
        with jobs.only_open(lab, first):
            box = hostd.Sandbox.create(client=first.client(), timeout=1_800)
        change(first, __version__)
        run_on_each_host()
        assert schemas(lab) == [SCHEMAS[old]] * 3
        change(first, old)
        for host in (*others, first):
            change(host, __version__)
        wait_for("the new schema", lambda: schemas(lab) == [SCHEMA_VERSION] * 3)

        run_on_each_host()
        assert box.exec("echo", "alive").stdout.read() == "alive\n"
        box.terminate()
        writers.finish(others[0])
        assert [work.pids for work in works] == [{work.pid} for work in works]
        for work in works:
            work.finish(first)
            assert first.hostctl("logs", work.id).stdout == "waiting\n"
        names = [each["name"] for each in first.client().request("GET", "/api/v1/hosts")["items"]]
        assert len(set(names)) == 3
