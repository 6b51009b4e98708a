"""Three hosts of a release stop at different places in the log, and are equal after migrating."""

import asyncio
import os
import subprocess
import sys

import pytest

from hostd.store import SCHEMA_VERSION
from tests.integration.store.stores import Stores, until
from tests.releases import LAST, SCHEMAS, tree_of_release
from tests.support.databases import query
from tests.support.upgrading_lab import tables_of

STOP_ONE_BY_ONE = """
import asyncio, os, pathlib, sys, traceback
import hostd
from hostd.clock import SystemClock
from hostd.errors import Error
from hostd.store import RecordLayer, RecordSandbox, Store
from hostd.store.raft import Membership, core

top, version, schema, endpoints = sys.argv[1:]
assert hostd.__version__ == version
hosts = []
core.ELECTION_TICKS *= 100  # The first host must keep the lead, also if its disk stalls.

class Host:
    hears_up_to = float("inf")

    async def open(self):
        path = pathlib.Path(top, str(len(hosts)), "state.db")
        options = dict(clock=SystemClock(), transport=self, joins=bool(hosts), ballast_bytes=0)
        if endpoints:
            from hostd.config import StoreConfig
            from hostd.store.etcd import EtcdStore
            config = StoreConfig(engine="etcd", endpoints=endpoints)
            self.store = await EtcdStore.open_on(config, path, **options)
        else:
            self.store = await Store.open(path, **options)
        self.disk = self.store._disk
        hosts.append(self)
        return self

    async def close(self):
        hosts.remove(self)
        await self.store.close()

    def attach(self, receiver):
        pass

    def reaches(self, member):
        return next((each.store for each in hosts if each.store.identity == member), None)

    def send(self, member, frame):
        for each in hosts:
            if each.store.identity == member and each.disk.log_last < each.hears_up_to:
                each.store.receive(self.store.identity, frame)

    async def send_snapshot(self, member, path):
        async def chunks():
            yield path.read_bytes()
        await self.reaches(member).receive_snapshot(self.store.identity, chunks())

async def retried(work):
    while True:
        try:
            return await work()
        except Error:
            await asyncio.sleep(0.02)

async def main():
    ahead, behind, furthest = [await Host().open() for _ in range(3)]
    store, members = ahead.store, [each.store.identity for each in hosts]
    for count in (1, 2):
        voters, new = tuple(members[:count]), (members[count],)
        for wanted in (Membership(voters, new), Membership(voters + new)):
            await retried(lambda: store.change_members(store.cluster.membership_index, wanted))
    if int(schema) > 2:
        from hostd.store.versions import RaiseSchema
        await store.propose(RaiseSchema(at_us=1, version=int(schema)), timeout_s=60)

    async def record(name):
        await store.propose(RecordSandbox(at_us=3, id=name, app="old", name=None, tags={},
                            image_id="im-" + "a" * 26, isolation="runc", host_id="ho-old"),
                            timeout_s=60)

    await record("sb-of-all")
    await retried(furthest.store.barrier)
    await furthest.close()
    await record("sb-of-two")
    await store.propose(RecordLayer(at_us=4, key="old", image_id="x"), timeout_s=60)
    await retried(behind.store.barrier)
    if endpoints:
        await behind.close()
    # With the embedded log, it stores the last entry, and never learns that this was committed.
    behind.hears_up_to = behind.disk.log_last + 1
    await record("sb-of-one")
    await asyncio.gather(*(each.close() for each in list(hosts)))

try:
    asyncio.run(main())
except Exception:
    traceback.print_exc()
    os._exit(1)  # The threads of open stores would keep this process.
"""
SANDBOXES = "SELECT id, ended_at_us IS NOT NULL FROM sandboxes ORDER BY id"
"""The migration ends these sandboxes, so the result depends on where in the log it runs."""


def releases_and_engines():
    for version in SCHEMAS:
        marks = () if version in ("0.2.0", LAST) else pytest.mark.long
        for engine in ("embedded",) if version == "0.1.0" else ("embedded", "etcd"):
            yield pytest.param(version, engine, marks=marks)


@pytest.mark.parametrize("first_leader", ["ahead", "behind"])
@pytest.mark.parametrize(("version", "engine"), list(releases_and_engines()))
async def test_all_take_the_first_leaders_state_and_lose_no_command(
    tmp_path, etcd, version, engine, first_leader
):
    config = etcd.config() if engine == "etcd" else None
    async with Stores(tmp_path, config) as stores:
        hosts = ahead, behind, furthest = [stores.new() for _ in range(3)]
        arguments = tmp_path, version, SCHEMAS[version], config.endpoints if config else ""
        await asyncio.to_thread(
            subprocess.run,
            [sys.executable, "-c", STOP_ONE_BY_ONE, *map(str, arguments)],
            cwd=tree_of_release(version),
            env={"PATH": os.environ["PATH"]},
            check=True,
            timeout=120,
        )
        assert [len(query(each.path, SANDBOXES)) for each in hosts] == [3, 2, 1]

        leader, late = (ahead, behind) if first_leader == "ahead" else (behind, ahead)
        await leader.open()
        if config is not None:  # With the embedded log, the longer log wins the election.
            await leader.write("alone")
        await furthest.open()
        await leader.write("new")
        assert leader.store.cluster.is_leader
        await late.open()
        await leader.write("newest")

        await until(lambda: all(tables_of(each.path) == tables_of(leader.path) for each in hosts))
        assert tables_of(late.path)["schema"] == SCHEMA_VERSION
        ends = {"sb-of-all": True, "sb-of-two": True, "sb-of-one": leader is ahead}
        assert dict(query(late.path, SANDBOXES)) == ends
        for host in hosts:
            assert [await host.read(key) for key in ("old", "new", "newest")] == ["x"] * 3
