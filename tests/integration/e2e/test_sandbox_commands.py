"""A command in a sandbox lives as it does under a shell, with and without gVisor."""

import itertools
import os
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import hostd
from hostd.errors import ConflictError, InvalidError
from hostd.ids import new_id
from tests.cluster.lab import wait_for
from tests.daemon_process import DaemonProcess, shared_data_dir
from tests.newer_gvisor import newer_gvisor


@pytest.fixture(scope="module")
def daemon():
    process = DaemonProcess(shared_data_dir())
    process.prefix = ["env", f"PATH={newer_gvisor()}:{os.environ['PATH']}"]
    with process, pytest.MonkeyPatch.context() as patch:
        patch.setenv("HOSTD_SOCKET", str(process.socket))
        yield process
        assert "Traceback" not in process.log()


@pytest.fixture(scope="module", params=["runc", "gvisor"])
def box(daemon, request):
    with hostd.Sandbox.create(timeout=900, isolation=request.param) as made:
        yield made


def run(box, line, **options):
    process = box.exec("bash", "-c", line, **options)
    return process.stdout.read() + process.stderr.read(), process.wait()


def sleepers(box, seconds):
    """Return how many processes sleep for this time."""
    line = f"cat /proc/[0-9]*/cmdline 2>/dev/null | tr '\\0' '\\n' | grep -cx 0*{seconds}"
    return int(run(box, line)[0])


def test_results_stay_until_they_are_read(daemon):
    with hostd.Sandbox.create(isolation="runc") as box:
        started = [box.exec("sh", "-c", f"echo {n}; exit {n}") for n in range(70)]
        assert [each.wait() for each in started] == list(range(70))
        found = [(each.stdout.read(), each.stderr.read()) for each in started]
    assert found == [(f"{n}\n", "") for n in range(70)]


def test_the_output_of_ended_sandboxes_stays_until_it_is_read(daemon):
    def make(number):
        made = hostd.Sandbox.create("echo", str(number), isolation="runc", block_network=True)
        made.wait()
        return made

    with ThreadPoolExecutor(4) as pool:
        boxes = list(pool.map(make, range(40)))
    assert [each.stdout.read() for each in boxes] == [f"{n}\n" for n in range(40)]


def test_a_timeout_ends_all_that_the_command_started_and_nothing_else(box):
    assert box.exec("bash", "-c", "sleep 7001 &>/dev/null &", timeout=60).wait() == 0
    line = """
        trap '' TERM HUP
        (sleep 7002 &); (setsid sleep 7002 &); setsid env -i sleep 7002 & nohup sleep 7002 &>/dev/null &
        (set -m; sleep 7002 &)
        echo begun; sleep 7002 | cat
    """
    assert run(box, line, timeout=3) == ("begun\n", -1)
    assert box.exec("env", "-i", "/bin/sleep", "7002", timeout=1).wait() == -1
    assert box.exec("bash", "-c", "sleep 7002 | cat", timeout=1, pty=True).wait() == -1
    assert (sleepers(box, 7002), sleepers(box, 7001)) == (0, 1)


def test_a_timeout_finds_a_daemon_that_has_left_everything_behind(daemon):
    with hostd.Sandbox.create(isolation="runc") as box:
        assert run(box, "(setsid env -i sleep 7003 &); echo begun; sleep 60", timeout=2)[1] == -1
        assert sleepers(box, 7003) == 0


def test_commands_can_fork_after_the_timeout_of_a_program_that_took_all_processes(daemon):
    program = (
        "import os, time\n"
        "while True:\n"
        "    try: os.fork() or os.setsid()\n"
        "    except OSError: time.sleep(0.2)"
    )
    with hostd.Sandbox.create(isolation="runc") as box:
        (limit,) = cgroup_files(box, "pids.max")
        limit.write_text("60")
        assert box.exec("python3", "-c", program, timeout=3).wait() == -1
        assert run(box, "for n in $(seq 40); do sleep 0.5 & done; wait") == ("", 0)


def cgroup_files(box, name):
    places = (f"*/{box.object_id}/{name}", f"pids/**/{box.object_id}/{name}")
    return [path for place in places for path in Path("/sys/fs/cgroup").glob(place)]


def chatter(box, name):
    """Leave a program behind that fills its streams whenever it is asked to."""
    loop = f"while :; do if rm /tmp/{name} 2>/dev/null; then seq 50000 && seq 50000 >&2 && touch /tmp/{name}-done; fi; sleep 0.05; done"
    assert box.exec("bash", "-c", f"{loop} &", timeout=60).wait() == 0

    def ask():
        line = f"touch /tmp/{name}; until rm /tmp/{name}-done 2>/dev/null; do sleep 0.05; done"
        assert run(box, line, timeout=60) == ("", 0)

    return ask


def test_output_that_follows_the_exit_by_a_moment_is_kept(box):
    assert run(box, "exec > >(sleep 0.2; cat); echo late") == ("late\n", 0)


def test_a_flood_from_the_background_does_not_keep_a_command_alive(box):
    process = box.exec("bash", "-c", "yes & echo $! >&2", stdout=hostd.StreamType.DEVNULL)
    assert process.wait() == 0
    assert run(box, f"kill {process.stderr.read()}") == ("", 0)


@pytest.mark.parametrize("owner", [65_536, 1_234_567, 2_000_200_000, 4_294_967_294])
def test_files_of_any_owner_are_unpacked_and_kept_in_a_snapshot(daemon, box, owner):
    line = f"""
        mkdir -p /srv/{owner} && cd /srv/{owner} && echo x > f && tar cf t --owner=:{owner} --group=:{owner} f
        rm f && tar xf t && chmod 600 f && setpriv --reuid={owner} --regid={owner} --clear-groups cat f
    """
    assert run(box, line) == ("x\n", 0)
    path = f"/api/v1/sandboxes/{box.object_id}/stat?path=/srv/{owner}/f"
    assert daemon.client().request("GET", path)["uid"] == owner
    with hostd.Sandbox.create(image=box.snapshot_filesystem(), isolation="runc") as copy:
        assert run(copy, f"stat -c %u:%g /srv/{owner}/f") == (f"{owner}:{owner}\n", 0)


def test_the_files_of_names_are_a_sandboxs_own_and_no_part_of_its_snapshot(box):
    line = "echo 10.1.2.3 db >> /etc/hosts; echo '# own' >> /etc/resolv.conf; getent hosts db"
    assert run(box, line)[0].split() == ["10.1.2.3", "db"]
    assert "10.1.2.3 db" in box.filesystem.read_text("/etc/hosts")
    with hostd.Sandbox.create(isolation="runc") as other:
        other.mount_image("/mnt/copy", box.snapshot_filesystem())
        line = "cat /etc/hosts /etc/resolv.conf /mnt/copy/etc/{hosts,resolv.conf,hostname} 2>&1"
        seen = run(other, line)[0]
    assert not any(text in seen for text in ("10.1.2.3", "# own", box.object_id[-12:]))


@pytest.mark.parametrize(
    "options", [{"experimental_options": {"enable_docker": True}}, {"runtime": "vm"}]
)
def test_docker_in_a_sandbox_is_refused_with_the_reason(options):
    with pytest.raises(InvalidError, match="Docker and Compose cannot run in a sandbox, because"):
        hostd.Sandbox.create(**options)


def test_a_request_that_comes_again_starts_nothing_and_writes_nothing(daemon, box):
    client, path = daemon.client(), f"/api/v1/sandboxes/{box.object_id}/processes"
    request = {"id": new_id("pr"), "args": ["sh", "-c", "echo once >> /tmp/once; cat >> /tmp/once"]}
    with ThreadPoolExecutor(3) as pool:
        answers = list(pool.map(lambda _: client.request("POST", path, request), range(3)))
    assert [each["id"] for each in answers] == [request["id"]] * 3
    own = f"{path}/{request['id']}"
    for query, data in (("key=a", b"12"), ("key=a", b"1234"), ("key=a", b"1234"), ("eof=1", b"5")):
        list(client.chunks("POST", f"{own}/stdin?{query}", data))
    assert client.request("GET", f"{own}?wait_s=50")["returncode"] == 0
    assert client.request("POST", path, request)["returncode"] == 0
    assert box.filesystem.read_text("/tmp/once") == "once\n12345"
    with pytest.raises(ConflictError, match="another command"):
        client.request("POST", path, {**request, "args": ["true"]})
    with pytest.raises(InvalidError):
        client.request("POST", path, {**request, "id": "../main"})


def test_programs_pause_through_restarts_and_no_command_runs_twice(daemon, box):
    ask = chatter(box, "asked")
    unread = box.exec("seq", "2000000")
    assert unread.wait() == 0
    ask()
    is_over, rounds = threading.Event(), [0, 0, 0]

    def drive(driver):
        for number in itertools.count():
            name = f"/tmp/{driver}-{number}"
            box.filesystem.write_text("file", name)
            box.filesystem.rename(name, f"{name}.in")
            line = f"echo {number} >> /tmp/ran-{driver}; cat {name}.in; exit {number % 100}"
            assert run(box, line) == ("file", number % 100)
            rounds[driver] += 1
            if is_over.is_set():
                return

    def wait_for_rounds():
        before = list(rounds)
        wait_for(
            "the programs go on",
            lambda: all(each.done() or rounds[n] > before[n] for n, each in enumerate(drivers)),
        )

    cat = box.exec("cat")
    with ThreadPoolExecutor(4) as pool:
        drivers = [pool.submit(drive, driver) for driver in range(3)]
        try:
            wait_for_rounds()
            daemon.kill9()
            cat.stdin.write("typed")
            cat.stdin.write_eof()
            typing = pool.submit(cat.stdin.drain)
            daemon.start()
            typing.result()
            wait_for_rounds()
            begun = started_at(daemon)
            daemon.process.send_signal(signal.SIGHUP)
            wait_for("the daemon begins anew", lambda: started_at(daemon) != begun)
            wait_for_rounds()
        finally:
            is_over.set()
    for driver, each in enumerate(drivers):
        each.result()
        ran = box.filesystem.read_text(f"/tmp/ran-{driver}").split()
        assert ran == [str(number) for number in range(rounds[driver])]
    assert cat.stdout.read() == "typed"
    assert unread.stdout.read().split() == [str(number) for number in range(1, 2_000_001)]
    ask()


def started_at(daemon):
    return daemon.client().request("GET", "/api/v1/status")["started_at_us"]
