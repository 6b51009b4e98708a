"""What hosts of one cluster do for each other: renew certificates, and wait for older versions."""

import asyncio
import datetime
import ssl
from contextlib import asynccontextmanager

import pytest

from hostd.allocations.lost_hosts import HostStates
from hostd.clock import SystemClock
from hostd.errors import AuthError, ConnectionError, VersionMismatchError
from hostd.peer import apply_pending, request_join, save_pending
from hostd.peer.channel import Priority
from hostd.peer.cluster import RENEW
from hostd.peer.joining import JoinRequest
from hostd.peer.late_renewal import renew_late
from hostd.peer.trust import new_key, signing_request
from hostd.peer.upgrade import TELL, Nothing, Progress
from hostd.runtime.patience import Patience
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


async def test_a_host_of_another_release_gets_only_the_upgrade(host, tmp_path, monkeypatch):
    async def tell(*_):
        return Progress("installed", "9.9.9")

    await host.token()
    peers = host.cluster.peers
    peers.answer(TELL, Nothing, tell)
    monkeypatch.setattr("hostd.peer.peers.__version__", "9.9.9")
    async with worker_of(host, tmp_path / "other") as other:
        async with asyncio.timeout(60):
            await peers.wait_other_release()
            await other.cluster.peers.wait_other_release()
        assert peers.connected == ()
        assert host.cluster.other_releases() == {other.cluster.host_id: "9.9.9"}
        states = HostStates(host.cluster, SystemClock(), lambda _: Patience(60, 60))
        assert states.of(other.cluster.host_id).has_other_release

        its_peers, leader = other.cluster.peers, host.cluster.host_id
        assert (await its_peers.request(leader, TELL, Nothing(), Progress)).state == "installed"
        channel = its_peers._connection_to(leader).open(RENEW, Priority.NORMAL)
        with pytest.raises(ConnectionError, match=r"and not 9\.9\.9"):
            await channel.receive()


@pytest.mark.parametrize("other", ["", "0.1.0", "9.9.9"])
async def test_another_release_cannot_join_and_leaves_the_token_unused(host, other):
    token = await host.token()
    request = JoinRequest(
        token_id=token.id,
        secret=token.secret,
        signing_request="",
        name="",
        address="",
        version=other,
    )
    with pytest.raises(VersionMismatchError, match="the cluster runs hostd"):
        await host.cluster.admit(request)
    assert (await host.join(token)).reply.role == "member"
