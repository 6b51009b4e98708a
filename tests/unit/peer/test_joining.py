"""Joining a cluster: what a token admits, and the attacks that it must stop."""

from __future__ import annotations

import asyncio
import io
import ssl
import zipfile
from contextlib import suppress
from pathlib import Path

import pytest

from hostd.errors import AuthError, ConflictError, ConnectionError, InvalidError
from hostd.ids import HostId, new_id
from hostd.peer import (
    JoinToken,
    apply_leaving,
    apply_pending,
    mark_leaving,
    request_join,
    save_pending,
)
from hostd.peer.installer import install_script, wheel
from hostd.peer.trust import CA_KEY, Trust
from hostd.store import SetHostState
from tests.unit.peer.hosts_on_loopback import NOW
from tests.unit.peer.one_host import Host


async def test_host_that_is_alone_has_no_certificate_and_no_open_port(host: Host) -> None:
    assert host.cluster.peers is None
    assert [row.address for row in await host.store.hosts.all()] == [""]


async def test_admitted_machine_becomes_the_host_that_the_cluster_named(
    host: Host, tmp_path: Path
) -> None:
    pending = await host.join(await host.token(labels={"rack": "a"}))
    there = tmp_path / "there"
    save_pending(there, pending)  # type: ignore[arg-type]
    (there / "state.db").write_text("of a cluster of one")
    assert apply_pending(there) is not None
    assert apply_pending(there) is None
    trust = Trust(there / "pki")
    row = await host.store.hosts.find(trust.host_id)
    assert (row.address, row.role, row.labels) == ("10.0.0.9:7901", "member", {"rack": "a"})
    assert trust.cluster_id == await host.store.hosts.cluster_id()
    assert (there / "api-token").read_text() == "hd_token\n"
    assert (there / "state.db.before-join").read_text() == "of a cluster of one"
    assert trust.ca_key is not None


async def test_last_member_cannot_leave_its_workers(host: Host) -> None:
    await host.join(await host.token(role="worker"))
    leaving = SetHostState(at_us=1, id=host.cluster.host_id, state="leaving")
    with pytest.raises(ConflictError, match="last member of its cluster"):
        await host.store.propose(leaving)
    await host.join(await host.token())
    await host.store.propose(leaving)


def test_host_that_left_keeps_nothing_of_the_cluster_but_its_old_state(tmp_path: Path) -> None:
    assert not apply_leaving(tmp_path)
    (tmp_path / "pki").mkdir()
    for name in ("host-id", "secret-key", "pki/ca.key", "state.db", "state.db.before-leave-wal"):
        (tmp_path / name).write_text(name)
    mark_leaving(tmp_path)
    assert apply_leaving(tmp_path)
    assert [path.name for path in tmp_path.iterdir()] == ["state.db.before-leave"]


async def test_worker_gets_no_key_that_admits_others(host: Host, tmp_path: Path) -> None:
    pending = await host.join(await host.token(role="worker"))
    save_pending(tmp_path / "there", pending)  # type: ignore[arg-type]
    apply_pending(tmp_path / "there")
    assert not (tmp_path / "there/pki" / CA_KEY).exists()


async def test_token_admits_as_many_hosts_as_it_says(host: Host) -> None:
    token = await host.token(uses=2)
    await host.join(token)
    await host.join(token)
    with pytest.raises(AuthError, match="unknown, or was used already"):
        await host.join(token)
    assert len(await host.store.hosts.all()) == 3


async def test_wrong_secret_expired_and_foreign_tokens_are_refused(host: Host) -> None:
    token = await host.token()
    other = JoinToken(ca_pin=token.ca_pin, id=token.id, secret="a" * 32)
    with pytest.raises(AuthError, match="unknown"):
        await host.join(other)
    with pytest.raises(AuthError, match="expired"):
        await host.join(await host.token(valid_s=-1))
    with pytest.raises(AuthError, match="not the cluster that the join token is from"):
        await host.join(JoinToken(ca_pin=bytes(32), id=token.id, secret=token.secret))
    await host.join(token)


async def test_man_in_the_middle_learns_no_secret(host: Host, tmp_path: Path) -> None:
    """It shows the real CA certificate, but its own key is not signed by that CA."""
    token = await host.token()
    name = await host.store.hosts.cluster_id()
    assert name is not None
    evil = Trust.found(tmp_path / "evil", name, HostId(new_id("ho")), NOW)
    heard = []

    async def pretend(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(OSError, asyncio.IncompleteReadError):
            while request := await reader.readuntil(b"\r\n\r\n"):
                heard.append(request)
                ca = (host.cluster._pki / "ca.crt").read_bytes()
                writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s" % (len(ca), ca))
        writer.close()

    server = await asyncio.start_server(pretend, "127.0.0.1", 0, ssl=evil.server_context())
    async with server:
        port = server.sockets[0].getsockname()[1]
        with pytest.raises(AuthError, match="not a host of this cluster"):
            await asyncio.to_thread(request_join, f"127.0.0.1:{port}", token, listen="0.0.0.0:1")
    assert len(heard) == 1
    assert token.secret.encode() not in heard[0]


async def test_nobody_at_the_address_is_said_so() -> None:
    token = JoinToken.new(bytes(32))
    with pytest.raises(ConnectionError, match="no host answers at 127.0.0.1:1"):
        await asyncio.to_thread(request_join, "127.0.0.1:1", token, listen="0.0.0.0:7901")


@pytest.mark.parametrize("text", ["", "hj1.a.b", "hj1.zz.a.b", "hj2.a.b.c"])
def test_damaged_token_is_refused_before_anything_is_sent(text: str) -> None:
    with pytest.raises(InvalidError):
        JoinToken.parse(text)


def test_token_survives_being_printed_and_read() -> None:
    token = JoinToken.new(bytes(range(32)))
    assert JoinToken.parse(f" {token}\n") == token


def test_served_wheel_holds_the_program_and_the_installer() -> None:
    with zipfile.ZipFile(io.BytesIO(wheel())) as archive:
        names = archive.namelist()
    wanted = {"hostd/daemon.py", "hostd/install.sh", "hostd/runner/boot.py", "hostd/ui/app.js"}
    assert wanted <= set(names)
    assert len(names) == len(set(names))
    assert not [name for name in names if "__pycache__" in name]
    script = install_script("10.0.0.1:7901", "sha256//a+b=")
    assert "SERVED_BY=https://10.0.0.1:7901\nSERVED_PIN=sha256//a+b=\n" in script


async def test_leader_is_deposed_by_a_later_term_although_it_leads_again(host: Host) -> None:
    term = await host.cluster.wait_elected()
    async with asyncio.timeout(10):
        await host.cluster.wait_deposed(term - 1)
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0.01):
            await host.cluster.wait_deposed(term)


async def test_certificate_that_is_due_is_replaced_on_the_open_port(
    host: Host, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("hostd.peer.cluster.RENEW_S", 0.01)
    token = await host.token()
    name, port = host.address.split(":")

    async def shown() -> str:
        return await asyncio.to_thread(ssl.get_server_certificate, (name, int(port)), timeout=10)

    first = await shown()
    assert await shown() == first
    with monkeypatch.context() as due:
        due.setattr("hostd.peer.trust.RENEW_DAYS", 100_000)
        async with asyncio.timeout(10):
            while await shown() == first:  # noqa: ASYNC110 - only the port tells
                await asyncio.sleep(0.01)
    assert await host.join(token), "tokens from before the renewal still admit"
