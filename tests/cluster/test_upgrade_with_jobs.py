"""A rolling upgrade of three hosts that run the code of release 0.1.0, with a job on each."""

from __future__ import annotations

import asyncio
import subprocess
from functools import partial

import pytest

from hostd import __version__
from hostd.sdk.asking import ask
from tests.base_image import copy_base_image
from tests.bundle import bundle_of
from tests.cluster import jobs
from tests.cluster.lab import Lab, installed, make_environment, wait_for
from tests.daemon_process import ROOT, record_layers

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.long]

RELEASE = "4e35cd1"
BASE_KEY = """
from hostd.build import base
from tests.base_image import site_of_this_machine
print(base.recipe_key(site_of_this_machine()))
"""


def test_jobs_of_the_release_keep_their_processes(tmp_path, monkeypatch):
    monkeypatch.delenv("PYTHONPATH", raising=False)
    release = tmp_path / "release"
    release.mkdir()
    files = subprocess.run(["git", "archive", RELEASE], cwd=ROOT, capture_output=True, check=True)
    subprocess.run(["tar", "-xC", release], input=files.stdout, check=True)
    lab = Lab(3, install=partial(installed, version="0.1.0", source=release))

    def python_of_release(*arguments):
        done = subprocess.run(
            [lab.programs / "versions/0.1.0/bin/python", *arguments],
            env={**lab.hosts[0].environ, "PYTHONPATH": str(release)},
            cwd=release, capture_output=True, text=True, timeout=120, check=False,
        )  # fmt: skip
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()

    def submit(marker):
        words = ("submit", "-o", "id", "--no-files", "--", "sh", "-c", jobs.WAITS, marker)
        return python_of_release("-m", "hostd.cli", *words)

    # The hosts have no network: the release finds the base image under its own key.
    _, image = copy_base_image(lab.programs.with_name("base"))
    lab.hosts[0].data_dir.mkdir()
    asyncio.run(record_layers(lab.hosts[0].data_dir, {python_of_release("-c", BASE_KEY): image}))
    with lab:
        lab.join_all()
        lab.wait_safe()
        asked = lab.hosts[0]
        assert versions(asked) == {"0.1.0"}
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
        policy = ask(asked.client(), "GET", "/api/v1/cluster/policy")
        assert policy.keys() >= {"ownership", "preemption", "slurm"}
        assert not any(policy.values())
        jobs.assert_untouched(lab, works)
        for work in works:
            work.finish(asked)
            assert [each["outcome"] for each in work.shown(asked)["attempts"]] == ["succeeded"]


def versions(host):
    return {each["version"] for each in host.client().request("GET", "/api/v1/hosts")["items"]}
