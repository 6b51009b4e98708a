"""What hosts of one cluster do for each other: renew certificates, and wait for older versions."""

import asyncio
import ssl
from contextlib import asynccontextmanager

import pytest

from hostd.errors import VersionMismatchError
from hostd.peer import apply_pending, request_join, save_pending
from hostd.store import SetHostState
from hostd.store.memory_snapshots import DropExpiredMemorySnapshots
from tests.daemon_process import free_port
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


async def test_commands_that_an_older_host_does_not_know_are_refused(host, tmp_path, monkeypatch):
    await host.token()
    await host.store.propose(DropExpiredMemorySnapshots(at_us=1))
    monkeypatch.setattr("hostd.peer.peers.SCHEMA_VERSION", 1)
    async with worker_of(host, tmp_path / "older") as older:
        with pytest.raises(VersionMismatchError, match="DropExpiredMemorySnapshots"):
            await host.store.propose(DropExpiredMemorySnapshots(at_us=2))
        await host.store.propose(SetHostState(at_us=3, id=older.cluster.host_id, state="cordoned"))
