"""Every program in ``examples/``, run as its first lines say, does what it says."""

import json
import re
import signal
import subprocess
import sys
import urllib.request
import uuid

import pytest

from tests.daemon_process import ROOT, DaemonProcess, free_port, shared_data_dir

pytestmark = pytest.mark.takes_turns

DEADLINE_S = 300
"""For one example; an image may have to be built for it."""

PRINTS = {
    "hello.py": [r"one: 49", r"many: \[0, 1, 4, 9, 16\]"],
    "sweep.py": [r"alpha=0\.01 +r2=0\.4\d+", r"best: alpha=0\.\d+"],
    "word_count.py": [r"\d+ words, \d+ different", r" +\d+ count"],
    "scraper.py": [r"30 pages, each read once, by 3 workers", r"last: Page 30"],
    "embeddings.py": [r"a batch of \d", r"0\.2\d  Money is returned within two weeks\."],
    "volume_files.py": [rf"csv/day-{day}\.csv: 24 values, mean {day}\.\d+" for day in range(1, 9)],
    "code_runner.py": [
        r"works: 285",
        r"fails: ZeroDivisionError: division by zero",
        r"hangs: took too long",
        r"phones home: OSError: .*(Network is unreachable|No route to host)",
    ],
    "dockerfile/app.py": [r"2 \^ 100 = 1267650600228229401496703205376"],
}
"""Lines of what ``hostctl run`` writes, as patterns; logs of containers may stand between them."""


@pytest.fixture(scope="module")
def daemon():
    """One that serves web endpoints."""
    settings = {"web.listen": f"127.0.0.1:{free_port()}"}
    with DaemonProcess(shared_data_dir(), **settings) as process:
        yield process


def check(done, patterns):
    assert done.returncode == 0, done.stderr
    lines = done.stdout.splitlines()
    for pattern in patterns:
        assert any(re.fullmatch(pattern, line) for line in lines), (pattern, done.stdout)


INSTALL_MUCH = ("sweep.py", "embeddings.py")


@pytest.mark.parametrize(
    "name", [pytest.param(n, marks=pytest.mark.long) if n in INSTALL_MUCH else n for n in PRINTS]
)
def test_it_prints_what_it_says(daemon, name):
    check(daemon.hostctl("run", f"examples/{name}", cwd=ROOT, timeout_s=DEADLINE_S), PRINTS[name])


@pytest.mark.long
def test_training_goes_on_after_its_last_checkpoint(daemon):
    command = ["run", "examples/training.py", "--run", uuid.uuid4().hex]
    done = daemon.hostctl(*command, cwd=ROOT, timeout_s=DEADLINE_S)
    check(done, ["epoch 100: checkpoint", "going on after epoch 100", r"accuracy 0\.9\d+"])
    assert done.stdout.count("epoch 100: checkpoint") == 1


def test_a_process_pool_is_replaced(daemon):
    command = [sys.executable, "examples/process_pool.py"]
    done = subprocess.run(
        command, cwd=ROOT, env=daemon.environ, capture_output=True, text=True, timeout=DEADLINE_S
    )
    check(done, [r"pi is about 3\.1\d+"])


def test_a_plain_script_is_a_batch_job(daemon):
    command = ["submit", "--wait", "batch_job.py", "2"]
    done = daemon.hostctl(*command, cwd=ROOT / "examples", timeout_s=DEADLINE_S)
    check(done, ["below 2,000 the chain from 1161 is the longest: 181 steps"])
    assert "collatz" in daemon.hostctl("job", "list", "--all").stdout


@pytest.mark.long
def test_the_service_answers_until_ctrl_c(daemon):
    command = [sys.executable, "-m", "hostd.cli", "run", "examples/fastapi_service.py::service"]
    with subprocess.Popen(
        command, cwd=ROOT, env=daemon.environ, stdout=subprocess.PIPE, text=True
    ) as run:
        try:
            url = run.stdout.readline().strip()
            with urllib.request.urlopen(f"{url}items/3?q=x", timeout=DEADLINE_S) as answer:
                assert json.load(answer) == {"item": 3, "q": "x"}
            greet = run.stdout.readline().strip()
            with urllib.request.urlopen(f"{greet}?name=ada", timeout=DEADLINE_S) as answer:
                assert json.load(answer) == "hello ada"
        finally:
            run.send_signal(signal.SIGINT)
        assert run.wait(DEADLINE_S) == 130


def test_the_report_is_deployed_and_called(daemon):
    done = daemon.hostctl("deploy", "examples/nightly_report.py", cwd=ROOT, timeout_s=DEADLINE_S)
    assert done.returncode == 0, done.stderr
    try:
        assert "nightly.report" in daemon.hostctl("schedule", "list").stdout
        call = daemon.hostctl("schedule", "run", "nightly.report", "-o", "id").stdout.strip()
        check(daemon.hostctl("attach", call), [r"\d{4}-\d\d-\d\d  +(19|20)\.\d{3} °C"])
        assert "mean over all stations" in daemon.hostctl("logs", "nightly").stdout
    finally:
        assert daemon.hostctl("app", "stop", "nightly").returncode == 0
