"""A workspace behaves as a machine that somebody uses: it stays on, and shows its own memory."""

import subprocess
import sys
from contextlib import ExitStack

import pytest

from tests.cluster.lab import wait_for
from tests.support.workspaces import created, workspace_lab

DETACHED = "setsid -f sh -c '{}' < /dev/null > /dev/null 2>&1"
KEEP_IN_USE = "until test -e .set-up; do touch /tmp/.workspace-in-use; sleep 1; done"


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    with workspace_lab(tmp_path_factory) as made:
        yield made


def start_client(stack, workspace, *words):
    command = [sys.executable, "-m", "hostd.cli", *words]
    environ = workspace.who.daemon.environ | workspace.who.env
    streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.DEVNULL}
    stack.callback(stack.enter_context(subprocess.Popen(command, env=environ, **streams)).terminate)


def download(way):
    def begin(stack, made):
        line = "touch begun; while head -c 65536 /dev/zero; do sleep 0.25; done"
        words = (line,) if way == "ssh" else ("--", "sh", "-c", line)
        start_client(stack, made, way, made.name, *words)
        made.sh("until test -e begun; do sleep 0.1; done")

    return begin


def in_background(line):
    return lambda _, made: made.sh(DETACHED.format(line))


USES = {
    "ssh": download("ssh"),
    "exec": download("exec"),
    "home": in_background("while sleep 1; do date >> log; done"),
    "nfs": in_background("while sleep 1; do date; done > /h/ada/log"),
    "wait": in_background("hostctl submit --no-files --cpu 0.1 --grace 1 --wait sleep 600"),
}


@pytest.mark.parametrize(
    "uses",
    [("ssh", "home", "wait"), pytest.param(("exec", "nfs"), marks=pytest.mark.long)],
    ids="-".join,
)
def test_only_the_workspace_stops_in_which_an_editor_writes_its_log(lab, uses):
    with ExitStack() as stack:
        stack.callback(lab.ada.run, "--yes", "job", "cancel", "--mine")
        busy = []
        for name in uses:
            options = ("--host-dir", f"{lab.homes}:/h") if name == "nfs" else ()
            made = stack.enter_context(
                created(lab, lab.ada, name, "--idle-timeout", "6s", *options)
            )
            made.sh(DETACHED.format(KEEP_IN_USE))
            USES[name](stack, made)
            busy.append(made)
        idle = stack.enter_context(created(lab, lab.ada, "idle", "--idle-timeout", "10s"))
        idle.sh(DETACHED.format(KEEP_IN_USE))
        idle.sh(DETACHED.format("mkdir .editor; while sleep 1; do date; done > .editor/log"))
        for each in (*busy, idle):
            each.sh("touch .set-up")
        wait_for("the idle one stops", lambda: idle.info()["state"] == "stopped")
        assert {each.name: each.info()["state"] for each in busy} == dict.fromkeys(uses, "running")


@pytest.fixture(scope="module")
def small(lab):
    with created(lab, lab.ada, "small", "--memory", "256M") as made:
        yield made


def test_a_workspace_and_a_borrowed_command_show_their_own_memory(small):
    total = "awk '/MemTotal/ { print $2 / 1024 }' /proc/meminfo"
    assert small.sh(f"{total}; hostctl gpu run --memory 300M {total}").split() == ["256", "300"]
    assert "Read-only" in small.run("echo 1 > /proc/meminfo").stderr
    hold = "data = b'1' * (150 << 20)\nwhile int(open('/proc/meminfo').read().split()[7]) > 106 << 10: pass"
    small.sh(f'timeout 60 python -c "{hold}"')


def test_a_connection_outlasts_many_small_programs_that_fill_the_memory(lab, small):
    hog = "head -c 12M /dev/zero | tail -c 12M | sleep 600"
    kills = "cat /sys/fs/cgroup/memory.events /sys/fs/cgroup/memory/memory.oom_control 2> /dev/null"
    line = f"""until {kills} | grep -q 'oom_kill [1-9]'; do ({hog}) > /dev/null 2>&1 & sleep 0.1; done
        echo connected"""
    assert lab.ada.run("ssh", "small", line, timeout_s=120).stdout == "connected\n"
    wait_for(
        "the log says so", lambda: "at the memory limit" in lab.ada.run("logs", "small").stdout
    )
    small.ask("stop")


def test_a_program_whose_file_asks_for_raw_sockets_starts_without_them(small):
    net_raw = "bytes.fromhex('01000002' '00200000' + '00' * 12)"
    mark = f"import os; os.setxattr('ping', 'security.capability', {net_raw})"
    line = f'cp /bin/grep ping; python -c "{mark}"; ./ping CapEff /proc/self/status'
    assert int(small.sh(line).split()[1], 16) & 1 << 13 == 0
