"""Commands on a laptop whose network fails, against a real host over TLS."""

import os
import pty
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from types import SimpleNamespace

import pytest

from hostd.sdk.link.messages import SETTLING_S
from tests.cluster.lab import wait_for
from tests.daemon_process import free_port
from tests.support.flaky_network import FlakyNetwork
from tests.support.waiting_commands import COMMANDS, FAULT_AFTER_BYTES, FAULTS, NOTICE, started
from tests.support.workspaces import created, workspace_lab

CHEAP = ("run", "exec", "submit --wait", "volume put")
TABLE = [
    pytest.param(command, fault, marks=() if is_cheap else pytest.mark.long)
    for fault in FAULTS
    for command in COMMANDS
    for is_cheap in [command in CHEAP and fault != "sleep"]
]
RUNS_AT_ONCE = 12
HOLDS = {
    "run": "exec hostctl run program.py::hold",
    "shell": "exec hostctl shell $SMALL -c 'echo holding; exec sleep 900'",
}


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    port = free_port()
    # The daemon takes this spelling of the loopback for a host name, and so speaks TLS.
    settings = {"api.listen": f"127.1:{port}", "web.listen": f"127.0.0.1:{free_port()}"}
    with workspace_lab(tmp_path_factory, **settings) as made:
        url, ca = (
            f"https://127.0.0.1:{port}",
            made.host.client().request("POST", "/api/v1/access")["ca"],
        )
        made.ada.env.update(HOSTD_URL=url, DIRECT_URL=url, HOSTD_CA=ca, IMAGE=made.image)
        made.port, made.folder = port, tmp_path_factory.mktemp("laptop")
        with created(made, made.ada, "dev", "--cpu", "0.1"):
            serve = "cd /tmp; seq 1000000 > numbers; setsid python -m http.server >/dev/null 2>&1 &"
            wait = "until echo 2>/dev/null >/dev/tcp/127.0.0.1/8000; do sleep 0.2; done"
            made.ada.run("exec", "dev", "--", "bash", "-c", serve + wait, check=True)
            yield made


@contextmanager
def laptop(lab, script, *, grace="", **options):
    environ = lab.host.environ | lab.ada.env | {"HOSTD_LINK_GRACE": grace}
    with (
        FlakyNetwork(lab.port) as network,
        started(script, network, environ, lab.folder, **options) as process,
    ):
        yield network, process


def outcome(lab, script, fault=None):
    began_s = time.monotonic()
    with laptop(lab, script) as (network, process):
        if fault is not None:
            network.after(FAULT_AFTER_BYTES, lambda: FAULTS[fault](network, process))
        out, err = process.communicate(timeout=600)
    assert process.returncode == 0, err[-3_000:]
    return SimpleNamespace(
        lines=out.splitlines(),
        err=err,
        has_struck=network.has_struck,
        took_s=time.monotonic() - began_s,
    )


@pytest.fixture(scope="module")
def runs(lab, request):
    """Run the selected rows of the table side by side, because most of their time is waiting."""
    rows = [
        (each.callspec.params["command"], each.callspec.params["fault"])
        for each in request.session.items
        if getattr(each, "function", None) is test_a_lost_link_is_a_pause
    ]
    rows += {(command, None) for command, _ in rows}
    with ThreadPoolExecutor(RUNS_AT_ONCE) as pool:
        return {row: pool.submit(outcome, lab, COMMANDS[row[0]], row[1]) for row in rows}


@pytest.mark.timeout(1_800)
@pytest.mark.parametrize(("command", "fault"), TABLE)
def test_a_lost_link_is_a_pause(runs, command, fault):
    undisturbed, disturbed = runs[command, None].result(), runs[command, fault].result()
    assert undisturbed.lines
    assert disturbed.has_struck
    assert disturbed.lines == undisturbed.lines
    # An overloaded host can fall silent too, which the client takes for another outage.
    assert 1 <= disturbed.err.count(NOTICE) <= 1 + disturbed.took_s / SETTLING_S, disturbed.err


def test_a_cached_ca_counts_only_if_it_has_the_fingerprint(lab, tmp_path):
    environ = lab.ada.env | {"XDG_CACHE_HOME": str(tmp_path)}
    lab.host.hostctl("whoami", env=environ, check=True)
    [cached] = tmp_path.glob("hostd/ca/*")
    cached.rename(cached.with_stem("0" * 64))
    refused = lab.host.hostctl("whoami", env=environ | {"HOSTD_CA": "sha256:" + "0" * 64})
    assert "HOSTD_CA wants another" in refused.stderr


def containers(lab):
    return set((lab.host.run_dir / "rootfs").glob("ct-*"))


@contextmanager
def holding(lab, command, **options):
    """Yield a client whose work runs, and a function that waits for the end of that work."""
    before = containers(lab)
    with laptop(lab, HOLDS[command], **options) as (network, process):
        assert "holding" in process.stdout.readline()
        own = containers(lab) - before
        assert own
        yield network, process, lambda: wait_for("the work ends", lambda: not own & containers(lab))


@pytest.mark.parametrize("command", HOLDS)
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGHUP])
def test_ctrl_c_and_a_closed_terminal_end_the_work_without_a_grace_period(lab, command, number):
    with holding(lab, command) as (_, process, wait_for_end):
        process.send_signal(number)
        wait_for_end()


@pytest.mark.long
@pytest.mark.parametrize("command", HOLDS)
def test_ctrl_c_reaches_the_host_just_after_a_change_of_network(lab, command):
    with holding(lab, command) as (network, process, wait_for_end):
        network.change()
        process.send_signal(signal.SIGINT)
        assert process.wait(60) == 130
        wait_for_end()


@pytest.mark.long
@pytest.mark.parametrize(("command", "status"), [("run", 6), ("shell", 125)])
def test_both_sides_give_up_after_the_grace_period(lab, command, status):
    with holding(lab, command, grace="3s") as (network, process, wait_for_end):
        network.cut()
        assert "failed and did not come back in 3s: hostd will end" in process.stderr.read()
        assert process.wait() == status
        wait_for_end()


@pytest.mark.long
def test_a_function_does_not_start_again_after_a_sleep_beyond_the_grace_period(lab):
    with holding(lab, "run", grace="1s") as (_, process, wait_for_end):
        process.send_signal(signal.SIGSTOP)
        wait_for_end()
        process.send_signal(signal.SIGCONT)
        out, err = process.communicate(timeout=120)
    assert "failed for more than 1s: hostd has ended this client's calls" in err
    assert out == ""
    assert process.returncode == 6


def test_a_wait_that_gives_up_names_the_job_that_keeps_running(lab):
    script = (
        "hostctl submit --no-files $SMALL --name kept --wait -- sh -c 'echo on; exec sleep 900'"
    )
    with laptop(lab, script, grace="1s") as (network, process):
        assert process.stdout.readline() == "on\n"
        network.cut()
        _, err = process.communicate(timeout=120)
    job = lab.host.client().request("GET", "/api/v1/jobs?name=kept")["items"][0]
    lab.ada.run("stop", job["id"], check=True)
    assert job["state"] == "running"
    assert f"job {job['id']} keeps running" in err
    assert process.returncode == 6


@pytest.mark.long
@pytest.mark.parametrize("command", ["map", "volume put", "volume get", "submit --wait", "exec"])
def test_ctrl_c_does_not_wait_for_a_lost_link(lab, command):
    with laptop(lab, COMMANDS[command]) as (network, process):
        network.after(FAULT_AFTER_BYTES, network.cut)
        assert any(NOTICE in line for line in process.stderr)
        os.killpg(process.pid, signal.SIGINT)
        _, err = process.communicate(timeout=60)
    assert "Traceback" not in err


def test_ctrl_c_in_a_raw_terminal_leaves_a_session_whose_link_is_lost(lab):
    master, slave = pty.openpty()
    script = "exec hostctl exec dev -- sh -c 'echo on; exec sleep 900'"
    with (
        open(master, "r+b", buffering=0) as terminal,
        open(slave, "r+b", buffering=0) as ends,
        laptop(lab, script, stdin=ends, stdout=ends) as (network, process),
    ):
        assert terminal.readline().strip() == b"on"
        network.cut()
        assert NOTICE in process.stderr.readline()
        terminal.write(b"\3")
        assert process.wait(60) == 130
        assert "it ends the command within 15m" in process.stderr.read()
