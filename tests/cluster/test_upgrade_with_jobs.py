"""A rolling upgrade of three hosts that run the code of release 0.1.0, with a job on each."""

from __future__ import annotations

import subprocess
from functools import partial

import pytest

from hostd import __version__
from tests.bundle import bundle_of
from tests.cluster import jobs
from tests.cluster.lab import Lab, installed, make_environment, wait_for
from tests.daemon_process import ROOT

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.long]

RELEASE = "4e35cd1"


@pytest.fixture(autouse=True)
def _leaves_nothing():
    """Daemons restart within the test; the lab ends them all, and what they started."""


def test_jobs_of_the_release_keep_their_processes(tmp_path, monkeypatch):
    monkeypatch.delenv("PYTHONPATH", raising=False)
    release = tmp_path / "release"
    release.mkdir()
    files = subprocess.run(["git", "archive", RELEASE], cwd=ROOT, capture_output=True, check=True)
    subprocess.run(["tar", "-xC", release], input=files.stdout, check=True)
    with Lab(3, install=partial(installed, version="0.1.0", source=release)) as lab:
        lab.join_all()
        lab.wait_safe()
        asked = lab.hosts[0]
        assert versions(asked) == {"0.1.0"}
        image = asked.client().request("GET", "/api/v1/images")["items"][0]["id"]

        def submit(marker):
            done = subprocess.run(
                [lab.programs / "versions/0.1.0/bin/python", "-m", "hostd.cli", "submit", "-o", "id",
                 "--no-files", "--image", image, "--", "sh", "-c", jobs.WAITS, marker],
                env={**asked.environ, "PYTHONPATH": str(release)},
                cwd=release, capture_output=True, text=True, timeout=120, check=False,
            )  # fmt: skip
            assert done.returncode == 0, done.stderr
            return done.stdout.strip()

        works = [jobs.start(lab, host, submit) for host in lab.hosts]
        make_environment(lab.programs, __version__)
        bundle = tmp_path / "new.whl"
        bundle.write_bytes(bundle_of(__version__))
        done = asked.hostctl("upgrade", "apply", str(bundle), timeout_s=600)
        assert done.returncode == 0, done.stderr
        assert versions(asked) == {__version__}
        jobs.assert_untouched(lab, works)

        # The new leader has put them on record: the next one waits for their hosts.
        for work in works:
            wait_for("its record", lambda work=work: work.shown(asked)["attempts"])
        leader = lab.leader()
        leader.kill9()
        leader.start()
        jobs.assert_untouched(lab, works)
        for work in works:
            work.finish(asked)
            assert [each["outcome"] for each in work.shown(asked)["attempts"]] == ["succeeded"]


def versions(host):
    return {each["version"] for each in host.client().request("GET", "/api/v1/hosts")["items"]}
