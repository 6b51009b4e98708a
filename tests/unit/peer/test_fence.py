"""Real states and TLS connections of a lab that was recovered while its voter was away."""

import asyncio
import shutil
import socket
from contextlib import asynccontextmanager

import pytest

from hostd.clock import SystemClock
from hostd.config import Config, PeerConfig
from hostd.errors import AuthError, ConflictError, TimeoutError
from hostd.ids import GUEST_PREFIX, new_id
from hostd.peer import Cluster, apply_pending, request_join, save_pending
from hostd.peer.fence import fence_findings, lift_fence
from hostd.peer.peers import Peers
from hostd.peer.trust import HOST_CERTIFICATE, Trust, sign_host
from hostd.store import RecordHost, Store, recovery
from hostd.store.memory_snapshots import DropExpiredMemorySnapshots
from tests.daemon_process import free_port
from tests.unit.peer.hosts_on_loopback import NOW

CHANGE = DropExpiredMemorySnapshots(at_us=1)


class Machine:
    def __init__(self, data):
        data.mkdir()
        self.data, self.id, self.address = data, new_id("ho"), f"127.0.0.1:{free_port()}"

    @asynccontextmanager
    async def running(self, *, listen=""):
        """Start as a daemon does. With another port, no host can dial this one."""
        clock, joins = SystemClock(), (self.data / "hosts.json").exists()
        self.store = await Store.open(
            self.data / "state.db", clock=clock, ballast_bytes=0, joins=joins
        )
        peer = PeerConfig(listen=listen or self.address, advertise=self.address)
        config = Config(data_dir=self.data, run_dir=self.data, peer=peer)
        self.cluster = Cluster(config=config, store=self.store, host_id=self.id, clock=clock)
        self.cluster.begin()
        self.cluster.leads = True
        running = asyncio.get_running_loop().create_task(self.cluster.run())
        try:
            await self.cluster.ask_members()
            yield self.cluster
        finally:
            running.cancel()
            await self.cluster.close()
            await self.store.close()

    async def join(self, other):
        token, _ = await other.cluster.make_token(role="member", uses=1, valid_s=600, labels={})
        pending = await asyncio.to_thread(request_join, other.address, token, listen=self.address)
        save_pending(self.data, pending)
        self.id = apply_pending(self.data).reply.host_id

    def recover(self):
        recovery.recover(self.data / "state.db")

    async def remove(self, other):
        await self.cluster.remove(await self.store.hosts.find(other.id))

    async def assert_fenced(self, why):
        assert not self.cluster.is_elected
        with pytest.raises(ConflictError, match=why):
            await self.cluster.wait_leader()
        with pytest.raises(TimeoutError):  # A lone voter would elect itself within a second.
            await self.store.propose(CHANGE, timeout_s=1.2)


async def until(is_true):
    async with asyncio.timeout(30):
        while not is_true():  # noqa: ASYNC110 - the hosts' own loops decide
            await asyncio.sleep(0.01)


@pytest.fixture
async def pair(tmp_path, monkeypatch):
    """The voter of a lab and its other host, both stopped."""
    monkeypatch.setattr("hostd.peer.cluster.REFRESH_S", 0.02)
    monkeypatch.setattr("hostd.peer.cluster.ASK_MEMBERS_S", 30)
    monkeypatch.setattr("hostd.store.keeping.CHECK_S", 0.02)
    old, new = Machine(tmp_path / "old"), Machine(tmp_path / "new")
    async with old.running():
        await new.join(old)
        async with new.running():
            await new.store.barrier(timeout_s=60)
    return old, new


@pytest.fixture
async def fenced_pair(pair):
    old, new = pair
    new.recover()
    async with new.running(), old.running():
        await until(lambda: fence_findings(old.data))
    return pair


@pytest.mark.parametrize("why", ["recovered without it", "removed from its cluster"])
async def test_a_lone_voter_asks_before_it_leads(pair, why):
    old, new = pair
    new.recover()
    async with new.running():
        if "removed" in why:
            await new.remove(old)
        async with old.running(listen="127.0.0.1:0"):
            await old.assert_fenced(why)
            await new.store.propose(CHANGE)


async def test_it_leads_if_nobody_answers_and_stops_when_it_is_dialled(pair):
    old, new = pair
    new.recover()
    async with old.running():
        await old.store.propose(CHANGE)
        async with new.running(listen="127.0.0.1:0"):
            await old.assert_fenced("recovered without it")


async def test_it_does_not_wait_long_for_a_silent_host(pair, monkeypatch):
    old, new = pair
    monkeypatch.setattr("hostd.peer.cluster.ASK_MEMBERS_S", 0.1)
    monkeypatch.setattr("hostd.peer.peers.GREETING_S", 600)
    with socket.create_server(("127.0.0.1", int(new.address.split(":")[1]))):
        async with asyncio.timeout(30), old.running():
            await old.store.propose(CHANGE)


async def test_a_host_that_is_removed_in_its_own_epoch_is_fenced(pair):
    voter, other = pair
    async with voter.running(), other.running():
        await voter.remove(other)
        await until(lambda: fence_findings(other.data))


async def test_it_stays_fenced_after_a_restart_without_the_witness(fenced_pair):
    old, _ = fenced_pair
    async with old.running():
        await old.assert_fenced("recovered without it")


async def test_it_does_not_connect_to_hosts_of_its_own_epoch_to_vote_for_them(pair):
    voter, other = pair
    async with other.running():
        other.cluster.fence.judge(new_id("ho"), 1, is_removed=False, names=("other", "third"))
        await other.cluster.found()
        async with voter.running():
            assert other.cluster.peers.statistics().refused
            assert voter.cluster.peers.connected == ()


async def test_a_lifted_fence_stays_lifted_and_the_old_lab_cannot_fence_the_new(fenced_pair):
    old, new = fenced_pair
    async with old.running():
        assert "fenced" in lift_fence(old.data)
        await old.store.propose(CHANGE, timeout_s=30)
    async with new.running(), old.running():
        assert old.cluster.is_elected
        await old.remove(new)
    async with old.running():
        await old.cluster.found()
        async with new.running():
            assert old.cluster.peers.statistics().refused
            assert not new.cluster.was_removed


async def test_it_joins_the_later_epoch_as_a_new_host(fenced_pair):
    old, new = fenced_pair
    async with new.running():
        await new.remove(old)
        await old.join(new)
        async with old.running():
            await old.store.propose(CHANGE, timeout_s=30)
            assert (old.store.epoch, fence_findings(old.data)) == (1, [])


@pytest.mark.parametrize("prefix", ["ho", GUEST_PREFIX])
async def test_neither_a_restored_copy_nor_a_guest_is_a_witness(pair, tmp_path, prefix):
    old, _ = pair
    pki, host_id = shutil.copytree(old.data / "pki", tmp_path / "pki"), new_id(prefix)
    trust = Trust(pki)
    (pki / HOST_CERTIFICATE).write_text(
        sign_host(trust.ca_certificate, trust.ca_key, trust.renewal_request(), host_id, NOW)
    )
    other = Peers(Trust(pki), address="")
    other.epoch = lambda: 1
    async with old.running():
        if prefix == GUEST_PREFIX:
            row = RecordHost(at_us=1, id=host_id, name="guest", address="127.0.0.1:0", member="")
            await old.store.propose(row)
            await old.cluster.refresh()
        with pytest.raises(AuthError, match="epoch"):
            await other._dial(old.id, old.address)
        assert old.cluster.is_elected
