"""Running work under faults of daemons and of the network, judged by its processes.

The hosts' least patience is short here, and still longer than the short faults.
"""

from __future__ import annotations

import signal
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psutil
import pytest
from playwright.sync_api import expect

import hostd
from hostd.sdk.logs import read_lines
from hostd.sdk.submission.job_files import list_files
from tests.browser import Tab
from tests.cluster import jobs
from tests.cluster.jobs import Work, assert_untouched, host_id_of, pids_of
from tests.cluster.lab import Lab, wait_for
from tests.cluster.test_hosts import browser_of

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.long]

PROGRAMS = Path(__file__).parent / "programs"
sys.path.insert(0, str(PROGRAMS))
PATIENCE_S = 40
LONG_SILENCE_S = 160
"""More than ``survivors.RESUME_S``."""


@pytest.fixture(scope="module")
def lab():
    made = Lab(3)
    for host in made.hosts:
        host.settings["runtime.patience_min_s"] = PATIENCE_S
    with made:
        made.join_all()
        made.wait_safe()
        deployed = made.hosts[0].hostctl("deploy", str(PROGRAMS / "lasting.py"))
        assert deployed.returncode == 0, deployed.stderr
        yield made


def spawn(lab, host, function="wait"):
    found = hostd.Function.from_name("lasting", function, client=host.client())
    return jobs.start(lab, host, lambda marker: found.spawn(marker).object_id)


def number_of(lab, host):
    return lab.hosts.index(host) + 1


def hang_up(lab, host):
    jobs.restart(host)


def kill_and_start(lab, host):
    host.kill9()
    time.sleep(1)
    host.start()


def stop_for_10_s(lab, host):
    host.process.send_signal(signal.SIGSTOP)
    time.sleep(10)
    host.process.send_signal(signal.SIGCONT)


def cut_off_for_7_s(lab, host):
    lab.cut(number_of(lab, host))
    time.sleep(7)
    lab.heal()


@pytest.fixture(scope="module")
def works(lab):
    """A job, a spawned call and an exclusive one on each host."""
    return [
        work
        for host in lab.hosts
        for work in (jobs.submit(lab, host), spawn(lab, host), spawn(lab, host, "wait_alone"))
    ]


@pytest.mark.parametrize("victim", ["leader", "follower"])
@pytest.mark.parametrize("fault", [hang_up, kill_and_start, stop_for_10_s, cut_off_for_7_s])
def test_a_short_fault_restarts_nothing(lab, works, fault, victim):
    leader = lab.leader()
    created = [each.shown(leader)["created_at_us"] for each in works]
    fault(lab, leader if victim == "leader" else next(h for h in lab.hosts if h is not leader))
    assert_untouched(lab, works)
    shown = [each.shown(leader) for each in works]
    assert [each["created_at_us"] for each in shown] == created
    assert [[(a["host_id"], a["outcome"]) for a in each["attempts"]] for each in shown] == [
        [(each.host_id, "running")] for each in works
    ]


def test_a_silence_of_minutes_restarts_nothing_that_is_older(lab, works):
    leader = lab.leader()
    asked = next(host for host in lab.hosts if host is not leader)
    youngest_s = max(each.shown(asked)["attempts"][0]["started_at_us"] for each in works) / 1e6
    time.sleep(max(youngest_s + LONG_SILENCE_S + 40 - time.time(), 0))
    lab.cut(number_of(lab, leader))
    try:
        time.sleep(LONG_SILENCE_S)
        said = [each.explained(asked)["sentence"] for each in works]
    finally:
        lab.heal()
    assert sum("waits for host" in each for each in said) == 3, said
    assert_untouched(lab, works)


def test_a_new_version_of_the_app_and_a_new_leader_restart_nothing(lab, works, tmp_path):
    changed = tmp_path / "lasting.py"
    changed.write_text((PROGRAMS / "lasting.py").read_text() + "VERSION = 2\n")
    assert lab.hosts[0].hostctl("deploy", str(changed)).returncode == 0
    jobs.restart(lab.leader())
    assert_untouched(lab, works)


def test_results_that_came_while_the_leader_was_cut_off_count(lab, works):
    leader = lab.leader()
    asked = next(host for host in lab.hosts if host is not leader)
    lab.cut(number_of(lab, leader))
    for work in works:
        psutil.Process(work.pid).send_signal(signal.SIGUSR1)
    time.sleep(7)
    lab.heal()
    for work in works:
        wait_for("its result", lambda work=work: work.shown(asked)["state"] == "succeeded")
    assert_untouched(lab, [])
    for work in works:
        wait_for("its record", lambda work=work: outcomes(work, asked) == ["succeeded"])


def outcomes(work, asked):
    return [each["outcome"] for each in work.shown(asked)["attempts"]]


def test_a_client_s_long_call_on_the_leader_survives_its_restart(lab, monkeypatch):
    import lasting

    leader = lab.leader()
    asked = next(host for host in lab.hosts if host is not leader)
    monkeypatch.setenv("HOSTD_SOCKET", str(asked.socket))
    with lasting.app.run(), ThreadPoolExecutor(1) as pool:
        running = []

        def begin(marker):
            running.append(pool.submit(lasting.wait.remote, marker))
            return wait_for("the call", lambda: open_calls(asked))[0]["id"]

        work = jobs.start(lab, leader, begin)
        try:
            wait_for("its record", lambda: outcomes(work, asked) == ["running"])
            created = work.shown(asked)["created_at_us"]
            time.sleep(1)  # The record is shown before the store has it.
            kill_and_start(lab, leader)
            [again] = wait_for("its client asks again", lambda: open_calls(asked))
            work.id = again["id"]
            assert_untouched(lab, [work])
            assert (work.shown(asked)["created_at_us"], outcomes(work, asked)) == (
                created,
                ["running"],
            )
        finally:
            for pid in work.pids:
                psutil.Process(pid).send_signal(signal.SIGUSR1)
        assert running[0].result(60) == work.marker


def open_calls(host):
    calls = host.client().request("GET", "/api/v1/calls")["items"]
    return [each for each in calls if each["state"] == "running"]


def test_a_host_that_is_silent_for_long_is_given_up_and_its_copy_ends(lab, tmp_path):
    silent = lab.leader()
    asked = next(host for host in lab.hosts if host is not silent)
    work = jobs.submit(lab, silent)
    created = work.shown(asked)["created_at_us"]
    lab.cut(number_of(lab, silent))
    cut_s = time.monotonic()
    try:
        wait_for("its wait", lambda: "waits for host" in work.explained(asked)["sentence"])
        [attempt] = work.explained(asked)["attempts"]
        name = asked.client().request("GET", f"/api/v1/hosts/{work.host_id}")["name"]
        assert f"waits for host {name}," in work.explained(asked)["sentence"]
        assert attempt["waits_until_us"] > created + PATIENCE_S * 1e6
        [second] = wait_for("the second attempt", lambda: work.pids - {work.pid})
        assert time.monotonic() - cut_s > PATIENCE_S
    finally:
        lab.heal()
    wait_for("the old copy ends", lambda: work.pids == {second}, deadline_s=30)
    told = "came back with an earlier attempt"
    wait_for("a word in its log", lambda: told in log_of(work, asked))
    assert "attempt 2 starts on host" in log_of(work, asked)
    work.finish(asked)
    shown = work.shown(asked)
    assert shown["created_at_us"] == created
    assert shown["phases_us"]["earlier_attempts"] > PATIENCE_S * 1e6
    assert shown["phases_us"].get("queue", 0) < PATIENCE_S * 1e6 / 2

    assert_untouched(lab, [])
    jobs.restart(lab.leader())
    assert_untouched(lab, [])
    first, last = work.shown(asked)["attempts"]
    assert (first["host_id"], first["outcome"], last["outcome"]) == (
        work.host_id, "lost", "succeeded",
    )  # fmt: skip
    assert "did not answer" in first["reason"]
    assert "came back" in first["reason"]
    assert first["started_at_us"] < first["ended_at_us"] <= last["started_at_us"]
    said = asked.hostctl("explain", work.id).stdout
    assert first["reason"] in said, said
    with browser_of(asked, tmp_path) as browser:
        tab = Tab(browser, asked)
        rows = tab.open(f"/jobs/{work.id}?tab=attempts").locator("[aria-label=attempts] tbody tr")
        expect(rows).to_contain_text(["did not answer", "succeeded"])
        assert tab.wrong == []


def log_of(work, asked):
    done = asked.hostctl("logs", work.id)
    return done.stdout + done.stderr


def test_an_exclusive_input_ends_before_it_starts_again_when_its_daemon_is_dead(lab):
    asked = lab.leader()
    dead = next(host for host in lab.hosts if host is not asked)
    work = spawn(lab, dead, "wait_alone")
    dead.kill9()
    seen = [{work.pid}]

    def has_moved():
        if (now := pids_of(work.marker)) != seen[-1]:
            seen.append(now)
        return now - {work.pid}

    try:
        # An election on a busy machine begins the wait anew.
        second = wait_for("the second attempt", has_moved, deadline_s=600)
    finally:
        dead.start()
    assert seen == [{work.pid}, set(), second]
    work.finish(asked)
    assert_untouched(lab, [])


def moves_before_its_patience_ends(work: Work, asked, release):
    """The reason of the attempt that ``release`` has ended."""
    until_us = wait_for("its wait", lambda: work.shown(asked)["attempts"][0]["waits_until_us"])
    release()
    wait_for("the second attempt", lambda: work.pids - {work.pid})
    first = work.shown(asked)["attempts"][0]
    assert first["ended_at_us"] < until_us
    return first["reason"]


def test_a_host_that_is_declared_lost_needs_no_patience(lab, monkeypatch):
    asked = lab.leader()
    lost = next(host for host in lab.hosts if host is not asked)
    work = jobs.submit(lab, lost)
    monkeypatch.setenv("HOSTD_SOCKET", str(asked.socket))
    with jobs.only_open(lab, lost):
        sandbox = hostd.Sandbox.create("sleep", "600", isolation="runc")
    refused = asked.hostctl("host", "lost", work.host_id)
    assert "is connected" in refused.stderr
    lost.kill9()

    def declare():
        done = asked.hostctl("host", "lost", work.host_id, "--reason", "power supply")
        assert done.returncode == 0, done.stderr

    try:
        assert "power supply" in moves_before_its_patience_ends(work, asked, declare)
        assert sandbox.poll() == 137
    finally:
        lost.start()
    wait_for("the old copy ends", lambda: work.pid not in work.pids, deadline_s=30)
    work.finish(asked)
    assert_untouched(lab, [])


def test_a_host_that_has_rebooted_needs_no_patience(lab, tmp_path):
    asked = lab.leader()
    host = next(each for each in lab.hosts if each is not asked)
    work = jobs.submit(lab, host)
    # Until the state has the end of this phase, a rebooted host starts the same attempt again.
    wait_for("the record of its start", lambda: "place" in work.shown(asked)["phases_us"])
    host.kill9()
    psutil.Process(work.pid).parent().kill()  # Its runner: the container ends.
    boot_id = tmp_path / "boot_id"
    boot_id.write_text("6f1c2a34-0000-4000-8000-000000000001\n")
    # The one file that tells boots apart, for this daemon's patience module alone.
    other_boot = f"import hostd.runtime.patience as p; p.BOOT_ID_PATH = {str(boot_id)!r}"
    program = host.program
    main = "import sys, hostd.daemon; sys.exit(hostd.daemon.main())"
    host.program = [sys.executable, "-c", f"{other_boot}; {main}"]
    try:
        reason = moves_before_its_patience_ends(work, asked, host.start)
        assert reason == "was lost: its host was rebooted"
    finally:
        host.program = program
    work.finish(asked)
    host.stop()  # A later test would take the return to the true boot id for another reboot.
    host.start()
    assert_untouched(lab, [])


def test_a_leader_that_stops_in_order_is_not_waited_for(lab):
    leader = lab.leader()
    asked = next(host for host in lab.hosts if host is not leader)
    work, other = jobs.submit(lab, leader), jobs.submit(lab, asked)
    assert work.host_id == host_id_of(leader)
    leader.stop()
    try:
        wait_for("the second attempt", lambda: work.pids - {work.pid})
        assert outcomes(work, asked) == ["interrupted", "running"]
    finally:
        leader.start()
    assert_untouched(lab, [other])
    for each in (work, other):
        each.finish(asked)


COUNTS = (
    "trap 'echo total $i; exit 0' USR1; i=0; while :; do echo line $((i += 1)); sleep 0.01; done"
)


@pytest.mark.parametrize("kind", ["job", "call"])
def test_no_log_line_is_lost_or_doubled_by_faults_of_the_leader_and_the_network(lab, kind):
    host = lab.hosts[0]
    with jobs.only_open(lab, host):
        if kind == "job":
            done = host.hostctl("submit", "-o", "id", "--no-files", "--", "sh", "-c", COUNTS)
            work_id = done.stdout.strip()
        else:
            run = hostd.Function.from_name("lasting", "run", client=host.client())
            work_id = run.spawn(COUNTS).object_id
        work = Work(work_id, "", 0, host_id_of(host))
        wait_for("it runs", lambda: work.is_followed(host))
    for fault in (cut_off_for_7_s, kill_and_start, hang_up):
        for victim in {lab.leader(), host}:
            fault(lab, victim)
            assert_untouched(lab, [])
            wait_for("the leader follows it", lambda: work.is_followed(host))
    shells = [
        p for p in psutil.process_iter(["cmdline"]) if p.info["cmdline"] == ["sh", "-c", COUNTS]
    ]
    assert shells, host.hostctl("explain", work.id).stdout
    min(shells, key=psutil.Process.create_time).send_signal(signal.SIGUSR1)
    wait_for("its result", lambda: work.shown(host)["state"] == "succeeded")
    stored = read_lines(host.client(), work.id, tail=1_000_000, follow=False)
    *lines, last = [each["text"] for each in stored if each["stream"] == "stdout"]
    assert len(lines) > 500
    assert lines.count("line 1") == 1, host.hostctl("explain", work.id).stdout
    assert (lines, last) == ([f"line {n + 1}" for n in range(len(lines))], f"total {len(lines)}")


def test_a_job_s_files_and_lines_outlive_its_host_and_are_followed_across_attempts(lab):
    asked = lab.leader()
    lost = next(host for host in lab.hosts if host is not asked)
    lost_id = host_id_of(lost)
    script = "test -f saved && exec cat saved; seq 2000 | tee saved | tail -n 1; sleep 600"
    with jobs.only_open(lab, lost):
        done = asked.hostctl("submit", "-o", "id", "--no-files", "--", "sh", "-c", script)
        job_id = done.stdout.strip()
        following = read_lines(asked.client(), job_id, tail=10, follow=True)
        first = next(following)["text"]
    wait_for("a save", lambda: list_files(asked.client(), job_id))
    lost.kill9()
    try:
        wait_for("it is given up", lambda: not asked.hostctl("host", "lost", lost_id).returncode)
        followed = [first, *(each["text"] for each in following)]
        stored = read_lines(asked.client(), job_id, tail=10_000, follow=False)
        assert [each["text"] for each in stored] == followed
    finally:
        lost.start()
    assert followed[0] == "2000"
    assert followed[1].endswith("its last lines may be missing")
    assert followed[2].startswith("attempt 2 starts on host")
    assert followed[3:] == [str(n + 1) for n in range(2000)]
    assert_untouched(lab, [])
