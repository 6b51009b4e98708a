"""Snapshots of a sandbox's memory, with the real gVisor."""

import os
import socket

import pytest

import hostd
from hostd.errors import ConflictError, InvalidError, NotFoundError
from tests.cluster.lab import wait_for
from tests.daemon_process import DaemonProcess, shared_data_dir
from tests.newer_gvisor import newer_gvisor

COUNTER = """
import itertools, os, socket, sys
server, log = socket.create_server(("", 8000)), open(sys.argv[1], "w")
print("listening", flush=True)
for count in itertools.count(1):
    client, _ = server.accept()
    print(count, file=log, flush=True)
    client.sendall(b"%d" % count)
"""
REMEMBERING = "read first; echo got it; read second; echo $first $second; exit 7"


@pytest.fixture(scope="module")
def daemon():
    process = DaemonProcess(shared_data_dir(), **{"runtime.oci": "runc"})
    process.prefix = ["env", f"PATH={newer_gvisor()}:{os.environ['PATH']}"]
    with process, pytest.MonkeyPatch.context() as patch:
        patch.setenv("HOSTD_SOCKET", str(process.socket))
        yield process


def count(sandbox) -> int:
    with socket.create_connection(sandbox.tunnels()[8000].tcp_socket, 60) as connection:
        return int(connection.recv(16))


def say(sandbox, line: str) -> None:
    sandbox.stdin.write(line + "\n")
    sandbox.stdin.drain()


def test_clones_go_on_where_a_server_was_and_so_does_it(daemon):
    with hostd.Sandbox.create(
        "python3", "-c", COUNTER, "/tmp/log", unencrypted_ports=[8000], enable_memory_snapshot=True
    ) as first:
        assert next(first.stdout) == "listening\n"
        assert [count(first), count(first)] == [1, 2]
        snapshot_id = first.snapshot_memory().object_id
        assert [count(first), count(first)] == [3, 4]
    snapshot = hostd.SandboxSnapshot.from_id(snapshot_id)
    with hostd.Sandbox.from_snapshot(snapshot) as one, hostd.Sandbox.from_snapshot(snapshot) as two:
        assert [count(one), count(one), count(two)] == [3, 4, 3]
        assert two.filesystem.read_text("/tmp/log") == "1\n2\n3\n"
        with hostd.Sandbox._experimental_from_snapshot(one._experimental_snapshot()) as later:
            assert count(later) == 5


def test_streams_and_return_code_belong_to_the_clone_also_across_daemons(daemon):
    with hostd.Sandbox.create(
        "sh", "-c", REMEMBERING, block_network=True, _experimental_enable_snapshot=True
    ) as first:
        say(first, "before")
        assert next(first.stdout) == "got it\n"
        daemon.kill9()
        daemon.start()
        snapshot_id = daemon.hostctl("sandbox", "checkpoint", first.object_id).stdout.split()[0]
        say(first, "itself")
        assert first.wait() == 7
    assert daemon.hostctl("sandbox", "restore", "--name", "clone", snapshot_id).returncode == 0
    clone = hostd.Sandbox.from_name("default", "clone")
    say(clone, "after")
    assert (clone.wait(), clone.stdout.read()) == (7, "before after\n")


def test_open_files_of_mounts_and_the_last_policy_come_along(daemon):
    volume = hostd.Volume.from_name("of-clones", create_if_missing=True)
    with hostd.Sandbox.create(
        "sh",
        "-c",
        'read go; python3 -c "$0" /work/log >/data/out',
        COUNTER,
        volumes={"/data": volume},
        unencrypted_ports=[8000],
        enable_memory_snapshot=True,
    ) as first:
        first.mount_image("/work", hostd.Image.from_scratch())
        first.set_outbound_network_policy(outbound_domain_allowlist=["example.org"])
        say(first, "go")
        wait_for("it listens", lambda: first.filesystem.read_text("/data/out"))
        assert count(first) == 1
        with hostd.Sandbox.from_snapshot(first.snapshot_memory()) as clone:
            assert count(clone) == 2
            assert clone.exec("cat", "/work/log", "/data/out").stdout.read() == "1\n2\nlistening\n"
            assert clone.exec("getent", "ahostsv4", "example.com").wait() != 0
            assert ("domain", "example.com") in clone.network_denials()


def test_what_cannot_be_saved_is_refused_and_the_sandbox_goes_on(daemon):
    with hostd.Sandbox.create(enable_memory_snapshot=True) as sandbox:
        reader = sandbox.exec("cat")
        with pytest.raises(ConflictError, match="exec still runs"):
            sandbox.snapshot_memory()
        reader.stdin.write_eof()
        reader.stdin.drain()
        assert reader.wait() == 0
        brief = sandbox.snapshot_memory(ttl=0.1)
        script = "exec </dev/null >/gone 2>&1; rm /gone; sleep 600 &"
        assert sandbox.exec("sh", "-c", script).wait() == 0
        with pytest.raises(ConflictError, match="deleted") as caught:
            sandbox.snapshot_memory()
        assert "gone" in caught.value.text
        assert sandbox.exec("true").wait() == 0

    def has_expired() -> bool:
        try:
            return not hostd.SandboxSnapshot.from_id(brief.object_id)
        except NotFoundError:
            return True

    wait_for("its time is over", has_expired)
    with hostd.Sandbox.create() as plain, pytest.raises(InvalidError, match="not made for"):
        plain.snapshot_memory()
    with pytest.raises(InvalidError, match="need gVisor"):
        hostd.Sandbox.create(isolation="runc", enable_memory_snapshot=True)


def test_commands_run_in_sandboxes_of_a_host_that_has_runc_and_no_crun(daemon):
    assert hostd.Sandbox.create("echo", "hello", isolation="runc").stdout.read() == "hello\n"


def test_programs_under_gvisor_get_a_signal_before_the_end(daemon):
    script = "trap 'echo saved; exit' TERM; echo ready; sleep 600 & wait"
    with hostd.Sandbox.create("sh", "-c", script, isolation="gvisor") as sandbox:
        assert next(sandbox.stdout) == "ready\n"
        assert sandbox.terminate(wait=True) == 137
        assert next(sandbox.stdout) == "saved\n"
