"""What hosts of one cluster do for each other: renew certificates, and wait for older versions."""

import asyncio
import datetime
import ssl
from contextlib import asynccontextmanager

import pytest

from hostd.errors import AuthError, VersionMismatchError
from hostd.peer import apply_pending, request_join, save_pending
from hostd.peer.late_renewal import renew_late
from hostd.peer.trust import new_key, signing_request
from hostd.store import SCHEMA_VERSION, SetHostState
from hostd.store.memory_snapshots import DropExpiredMemorySnapshots
from hostd.store.rollback.schema_upgrade import SchemaUpgrade
from hostd.store.versions import RaiseSchema
from tests.daemon_process import free_port
from tests.unit.peer.hosts_on_loopback import NOW, trusts
from tests.unit.peer.one_host import one_host


@asynccontextmanager
async def worker_of(host, data):
    token, listen = await host.token(role="worker"), f"127.0.0.1:{free_port()}"
    pending = await asyncio.to_thread(
        request_join, host.address, token, listen=listen, advertise="127.0.0.1"
    )
    save_pending(data, pending)
    joined = apply_pending(data)
    async with asyncio.timeout(60), one_host(data, joined=(joined.reply.host_id, listen)) as worker:
        yield worker


async def test_a_member_renews_the_certificate_of_a_worker(host, tmp_path, monkeypatch):
    monkeypatch.setattr("hostd.peer.cluster.RENEW_S", 0.01)
    async with worker_of(host, tmp_path / "worker") as worker:
        name, port = worker.address.split(":")

        async def shown() -> str:
            ca = str(host.config.data_dir / "pki/ca.crt")
            return await asyncio.to_thread(
                ssl.get_server_certificate, (name, int(port)), ca_certs=ca
            )

        first = await shown()
        assert worker.cluster.trust.ca_key is None
        assert await shown() == first
        monkeypatch.setattr("hostd.peer.trust.RENEW_DAYS", 100_000)
        while await shown() == first:  # noqa: ASYNC110 - only the port tells
            await asyncio.sleep(0.01)


async def test_a_worker_comes_back_after_its_certificate_has_expired(host, tmp_path, monkeypatch):
    data = tmp_path / "worker"
    async with worker_of(host, data) as worker:
        await worker.store.barrier(timeout_s=60)
        trust, joined = worker.cluster.trust, (worker.cluster.host_id, worker.address)
    long_ago = NOW - datetime.timedelta(days=400)
    expired = host.cluster.trust.sign(trust.renewal_request(), trust.host_id, long_ago)
    (data / "pki/host.crt").write_text(expired)
    # This leader's port was chosen by the kernel, so the state does not have it.
    monkeypatch.setattr(
        "hostd.peer.cluster.renew_late",
        lambda trust, member, _: renew_late(trust, member, host.address),
    )
    async with one_host(data, joined=joined) as worker:
        await worker.cluster.peers.wait_connected(host.cluster.host_id, timeout_s=60)
        assert not worker.cluster.trust.is_due(NOW)


@pytest.mark.parametrize("flaw", ["removed", "another key", "another cluster", "no request"])
async def test_only_a_host_of_the_cluster_gets_a_late_renewal(host, tmp_path, flaw):
    async with worker_of(host, tmp_path / "worker") as worker:
        trust = worker.cluster.trust
    if flaw == "removed":
        await host.cluster.remove(host.cluster.hosts[trust.host_id])
    elif flaw == "another cluster":
        (other,) = trusts(tmp_path / "other", 1)
        (tmp_path / "worker/pki/host.crt").write_text(
            other.sign(trust.renewal_request(), trust.host_id, NOW)
        )
        trust.reload()
    else:
        trust.renewal_request = lambda: signing_request(new_key()) if flaw == "another key" else ""
    with pytest.raises(AuthError):
        await renew_late(trust, host.cluster.host_id, host.address)


async def test_commands_that_an_older_host_does_not_know_are_refused(tmp_path, monkeypatch):
    monkeypatch.setattr(SchemaUpgrade, "raise_schema", lambda _: asyncio.sleep(0))
    async with one_host(tmp_path / "leader") as host:  # Upgraded: its state has schema 2.
        await host.token()
        monkeypatch.setattr("hostd.peer.peers.SCHEMA_VERSION", 2)
        async with worker_of(host, tmp_path / "older") as older:
            with pytest.raises(VersionMismatchError, match="RaiseSchema"):
                await host.store.propose(RaiseSchema(at_us=2, version=3))
            cordon = SetHostState(at_us=3, id=older.cluster.host_id, state="cordoned")
            await host.store.propose(cordon)


async def test_a_host_that_is_older_than_the_state_turns_no_rule_off(host, tmp_path, monkeypatch):
    await host.token()
    await host.store.propose(RaiseSchema(at_us=1, version=SCHEMA_VERSION))
    monkeypatch.setattr("hostd.peer.peers.SCHEMA_VERSION", 4)
    async with worker_of(host, tmp_path / "older"):
        assert host.cluster.peers.common_schema() == 4
        assert host.store.all_hosts_know(SCHEMA_VERSION)


@pytest.mark.parametrize("older", ["", "0.9.3"])
async def test_an_older_release_cannot_join_and_leaves_the_token_unused(host, monkeypatch, older):
    token = await host.token()
    monkeypatch.setattr("hostd.peer.cluster.__version__", "0.10.1")
    monkeypatch.setattr("hostd.peer.joining.__version__", older)
    with pytest.raises(VersionMismatchError, match=r"the cluster runs hostd 0\.10\.1"):
        await host.join(token)
    monkeypatch.setattr("hostd.peer.joining.__version__", "0.10.0")
    assert (await host.join(token)).reply.role == "member"


async def test_schema_is_raised_when_every_host_has_been_seen_with_it(tmp_path, monkeypatch):
    async def until(is_true):
        async with asyncio.timeout(60):
            while not is_true():  # noqa: ASYNC110 - the cluster's loop decides
                await asyncio.sleep(0.01)

    raise_schema = SchemaUpgrade.raise_schema
    monkeypatch.setattr(SchemaUpgrade, "raise_schema", lambda _: asyncio.sleep(0))
    async with one_host(tmp_path / "leader") as leader:  # Upgraded: its state has schema 2.
        await leader.token()
        monkeypatch.setattr("hostd.peer.peers.SCHEMA_VERSION", 2)
        async with worker_of(leader, tmp_path / "worker") as older:
            joined = (older.cluster.host_id, older.config.peer.listen)
            await until(lambda: leader.cluster.peers.connected)
            await raise_schema(leader.cluster.schema_upgrade)
            assert not leader.store.all_hosts_know(3)
        await until(lambda: not leader.cluster.peers.connected)
        await raise_schema(leader.cluster.schema_upgrade)
        assert (leader.store.schema, leader.store.storable_owner("ada")) == (2, "")
        await leader.store.propose_once(DropExpiredMemorySnapshots(at_us=1), "a request")
        assert await leader.store.answers.find("a request", 1) is None

        monkeypatch.undo()
        async with one_host(tmp_path / "worker", joined=joined) as upgraded:
            await until(lambda: upgraded.store.schema == SCHEMA_VERSION)
        await until(lambda: not leader.cluster.peers.connected)
        assert (leader.store.schema, leader.store.storable_owner("ada")) == (SCHEMA_VERSION, "ada")
