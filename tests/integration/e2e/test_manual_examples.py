"""The examples of the researchers' and the admins' pages run as they are written.

``tests/unit/test_docs_commands.py`` parses the blocks that a page marks as not run.
"""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.daemon_process import ROOT, DaemonProcess, free_port, shared_data_dir
from tests.fakes.simulated_driver import SimulatedDriver
from tests.support.manual_examples import blocks_of, pages_of, script_of
from tests.unix_accounts import person

pytestmark = pytest.mark.root

HAVE_OWN_TESTS = {
    "use/a-day-in-the-lab",
    "admin/tutorial",
    "admin/set-up-a-lab",
}
LONG = {"use/workspaces"}
PROMISED = {
    "use/run-jobs": "epoch 5/5 val_accuracy",
    "use/results": "SCORE (val_accuracy)",
    "use/when-a-run-goes-wrong": "--lr 0.001",
    "use/functions": "[0, 1, 4, 9, 16]",
    "use/gangs": "rank 1 of 2",
    "use/where-to-keep-files": "0.2,1",
}
"""What a page's commands must have printed."""


def pages_with_examples(part):
    return [
        pytest.param(page, marks=pytest.mark.long if page in LONG else ())
        for page in pages_of(part)
        if page not in HAVE_OWN_TESTS and script_of(page)
    ]


def lab(data_dir, gpu_dir):
    host = DaemonProcess(data_dir, **{"api.listen": f"127.0.0.1:{free_port()}"})
    host.prefix = SimulatedDriver(gpu_dir, 2).prefix
    return host


def follow(script, home, environ):
    """Run a script in an empty directory of the reader's home, and return all that it printed."""
    (home / "work").mkdir()
    path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    done = subprocess.run(
        ["sh", "-exc", 'sudo() { "$@"; }\n' + script],
        cwd=home / "work",
        env={**environ, "HOME": str(home), "PATH": path},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=800,
    )
    assert done.returncode == 0, done.stdout[-6_000:]
    return "".join(each for each in done.stdout.splitlines(keepends=True) if each[0] != "+")


class TestResearchers:
    @pytest.fixture(scope="class")
    @classmethod
    def host(cls, tmp_path_factory):
        with lab(shared_data_dir(), tmp_path_factory.mktemp("gpus")) as made:
            yield made

    @pytest.mark.parametrize("page", pages_with_examples("use"))
    def test_a_member_follows_the_page(self, host, page, tmp_path):
        train = next(each for each in blocks_of("use/run-jobs") if each.saved_as == "train.py")
        with person(host, f"reader-of-{Path(page).name}"[:32]) as member:
            said = follow(train.script + script_of(page), tmp_path, host.environ | member.env)
        assert PROMISED.get(page, "") in said, said

    def test_the_demo_s_sweep_is_ranked_by_its_validation_score_without_a_warning(self, host):
        line = "submit --wait --name fit --each lr=0.01,0.1,0.5 fit_line.py --lr {lr}"
        host.hostctl(*line.split(), cwd=ROOT / "examples", check=True)
        compared = host.hostctl("job", "compare", "fit", check=True)
        assert "SCORE (val_loss)" in compared.stdout
        assert "warning" not in compared.stdout + compared.stderr


@pytest.mark.parametrize("page", pages_with_examples("admin"))
def test_an_admin_follows_the_page(page, tmp_path, tmp_path_factory):
    with lab(tmp_path_factory.mktemp("data"), tmp_path_factory.mktemp("gpus")) as host:
        follow(script_of(page), tmp_path, host.environ)
