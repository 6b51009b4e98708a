"""Which machines may become guests, which host a machine is, and the tunnel through an sshd."""

import io
import os
import socket
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import AsyncMock

import paramiko
import pytest

from hostd.cloud.bootstrap import bootstrap
from hostd.cloud.bootstrap.user_data import new_pair
from hostd.cloud.rented import steps, tunnel
from hostd.cloud.rented.machines import same_machine
from hostd.cloud.rented.tunnel import Door, Tunnel
from hostd.errors import AuthError, ConflictError
from hostd.peer import installer
from hostd.peer.bulk import GREETING
from hostd.peer.joining import parse_address
from hostd.store import HostRow
from hostd.store.cloud.rented import Rental

CA = "-----BEGIN\nours\n-----END\n"
FIT = {"system": "Linux", "architecture": "x86_64", "name": "box", "systemd": "yes"}
TLS = b"\x16"


def facts_of(**changes):
    lines = [f"hostd-{key}={value}" for key, value in (FIT | changes).items() if value]
    return steps.read_facts("\n".join(["Welcome!", *lines]), "box", CA)


@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        ({"system": "Darwin"}, "runs Darwin"),
        ({"systemd": ""}, "probably a container"),
        ({"id": "ho-1"}, "hostd of its own"),
        ({"data": "/srv/hostd"}, "hostd of its own"),
        ({"moved": "yes"}, "hostd of its own"),
        ({"id": "hg-1", "ca": "-----BEGINtheirs-----END"}, "another lab"),
    ],
)
def test_an_unfit_machine_is_refused_with_the_reason(changes, reason):
    with pytest.raises(ConflictError, match=reason):
        facts_of(**changes)


def test_a_guest_of_this_lab_may_be_added_again():
    facts = facts_of(id="hg-1", ca="-----BEGINours-----END", data="/var/lib/hostd")
    assert facts.host_id == "hg-1"


def test_gpus_are_counted_on_the_bus_with_or_without_their_driver(tmp_path):
    def count():
        script = steps.COUNT_GPUS.replace(steps.PCI_DEVICES, str(tmp_path))
        return subprocess.check_output(["sh", "-euc", script], text=True)

    assert count() == "hostd-gpus=0\n"
    devices = {
        "H100": ("0x10de", "0x030200", None),
        "GeForce": ("0x10de", "0x030000", "nouveau"),
        "its sound": ("0x10de", "0x040300", "snd_hda_intel"),
        "NVSwitch": ("0x10de", "0x068000", None),
        "passed on": ("0x10de", "0x030200", "vfio-pci"),
        "console": ("0x1a03", "0x030000", "ast"),
    }
    for name, (vendor, kind, driver) in devices.items():
        (device := tmp_path / name).mkdir()
        (device / "vendor").write_text(f"{vendor}\n")
        (device / "class").write_text(f"{kind}\n")
        if driver:
            (device / "driver").symlink_to(f"../../bus/pci/drivers/{driver}")
    assert count() == "hostd-gpus=2\n"


@pytest.mark.parametrize(("said", "tested"), [("8", 8), ("", 0), ("1; reboot", 0)])
async def test_the_self_test_requires_every_gpu_of_the_machine(monkeypatch, said, tested):
    payload = SimpleNamespace(name="hostd.tar", size=0, pieces=list)
    monkeypatch.setattr(steps, "payload_for", lambda *_: payload)
    root = SimpleNamespace(run=AsyncMock(return_value=bootstrap.REQUEST_MARK))
    machine = steps.Steps(login=None, host_key="", as_user=None, as_root=root)
    await machine.install(facts_of(gpus=said), "", print)
    assert root.run.call_args.args[1].endswith(f"request --gpus {tested}")


ROW = HostRow(
    id="hg-1", name="box", address="box:22", role="guest", state="active", reason="", labels={},
    drain_until_us=0, joined_at_us=0, member="",
    rental=Rental(account="ada", host_key="key", sealed_key=""),
)  # fmt: skip


@pytest.mark.parametrize(
    ("address", "host_key", "claimed_id", "row"),
    [
        ("box:22", "key", "", ROW),
        ("moved:22", "key", "hg-1", ROW),
        ("of-the-same-image:22", "key", "", None),
        ("mistaken:22", "other", "hg-1", None),
    ],
)
def test_a_machine_is_known_by_its_key_with_its_id_or_address(address, host_key, claimed_id, row):
    assert same_machine([ROW], address=address, host_key=host_key, claimed_id=claimed_id) is row


def test_another_machine_at_a_known_address_does_not_take_the_place_of_that_host():
    with pytest.raises(ConflictError, match="another SSH host key"):
        same_machine([ROW], address="box:22", host_key="other", claimed_id="hg-1")


def test_the_command_of_the_labs_key_deletes_its_own_line_only(tmp_path):
    line, other = steps.key_line("ssh-ed25519 A", "hg-1"), steps.key_line("ssh-ed25519 B", "hg-2")
    keys = tmp_path / ".ssh/authorized_keys"
    keys.parent.mkdir()
    keys.write_text(f"own\n{line}\n{other}\n")
    command = line.partition('command="')[2].partition('"')[0]
    subprocess.run(["sh", "-c", command], env={**os.environ, "HOME": str(tmp_path)}, check=True)
    assert keys.read_text() == f"own\n{other}\n"


def test_a_plain_addition_names_the_role_guest_if_the_machine_cannot_reach_the_lab():
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{closed.getsockname()[1]}"
        script = installer.join_script(address, "sha256//" + "A" * 43 + "=", "token")
        check = script.partition("#!/bin/sh")[0]
        env = {**os.environ, "no_proxy": "*"}
        done = subprocess.run(["sh"], input=check, env=env, capture_output=True, text=True)
    assert done.returncode == 5
    assert "hostctl host add --role guest" in done.stdout


class EchoingSshd(paramiko.ServerInterface):
    """Accepts one key, and sends back what comes through a forwarded connection."""

    def __init__(self):
        (host, host_public), (private, self._public) = new_pair(), new_pair()
        self._key = paramiko.Ed25519Key(file_obj=io.StringIO(host))
        self.answer = paramiko.OPEN_SUCCEEDED
        self.connections = []
        self._listener = socket.create_server(("127.0.0.1", 0))
        address = f"127.0.0.1:{self._listener.getsockname()[1]}"
        self.door = Door(address=address, account="ada", host_key=host_public, private_key=private)
        threading.Thread(target=self._serve, daemon=True).start()

    def hang_up(self):
        for each in self.connections:
            each.close()

    def close(self):
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()
        self.hang_up()

    def check_auth_publickey(self, username, key):
        is_right = key.get_base64() == self._public.split()[1]
        return paramiko.AUTH_SUCCESSFUL if is_right else paramiko.AUTH_FAILED

    def check_channel_direct_tcpip_request(self, chanid, origin, destination):
        return self.answer

    def _serve(self):
        with suppress(OSError):
            while True:
                transport = paramiko.Transport(self._listener.accept()[0])
                transport.add_server_key(self._key)
                self.connections.append(transport)
                transport.start_server(threading.Event(), self)
                threading.Thread(target=self._echo, args=(transport,), daemon=True).start()

    def _echo(self, transport):
        while (channel := transport.accept(60)) is not None:
            with suppress(OSError, EOFError), channel:
                while piece := channel.recv(65_536):
                    channel.sendall(piece)


@pytest.fixture
def sshd(monkeypatch):
    monkeypatch.setattr(tunnel, "FAILURE_PAUSE_S", 0.01)
    with closing(EchoingSshd()) as made:
        yield made


def echo_of(through, data):
    with (
        socket.create_connection(parse_address(through.address), 60) as sock,
        ThreadPoolExecutor(1) as pool,
        sock.makefile("rb") as reader,
    ):
        pool.submit(sock.sendall, data)
        with suppress(ConnectionResetError):
            return reader.read(len(data))
    return b""


def test_large_content_passes_whole_over_a_connection_of_its_own(sshd):
    content = GREETING + os.urandom(5 * 2**20)
    with closing(Tunnel(sshd.door)) as through:
        assert echo_of(through, TLS) == TLS
        assert echo_of(through, TLS) == TLS
        assert len(sshd.connections) == 1
        assert echo_of(through, content) == content
        assert len(sshd.connections) == 2


def test_a_tunnel_logs_in_again_after_a_lost_connection(sshd):
    with closing(Tunnel(sshd.door)) as through:
        assert echo_of(through, TLS) == TLS
        sshd.hang_up()
        assert echo_of(through, TLS) == TLS


def test_a_tunnel_says_when_only_the_daemon_is_missing(sshd):
    sshd.answer = paramiko.OPEN_FAILED_CONNECT_FAILED
    with closing(Tunnel(sshd.door)) as through:
        assert echo_of(through, TLS) == b""
        assert "but hostd does not" in through.problem


def test_a_refused_key_is_not_offered_at_every_dial(sshd):
    with closing(Tunnel(replace(sshd.door, private_key=new_pair()[0]))) as through:
        assert [echo_of(through, TLS) for _ in range(3)] == [b""] * 3
        assert "does not accept the lab's key" in through.problem
    assert len(sshd.connections) == 1


def test_a_machine_with_another_host_key_is_refused(sshd):
    with pytest.raises(AuthError, match="another host key"):
        replace(sshd.door, host_key=new_pair()[1]).check()


def test_an_sshd_that_forwards_nothing_is_refused(sshd):
    sshd.answer = paramiko.OPEN_FAILED_ADMINISTRATIVELY_PROHIBITED
    with pytest.raises(AuthError, match="does not forward ports"):
        sshd.door.check()
