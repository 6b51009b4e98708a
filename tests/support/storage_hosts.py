"""The stores of several hosts in one process, with real files, sockets and one shared state."""

import asyncio
import os
from contextlib import asynccontextmanager
from types import SimpleNamespace

from hostd.assembly.storage import Storage
from hostd.clock import SystemClock
from hostd.config import Config
from hostd.fs import CAS, Fetcher, ImageStore
from hostd.fs.cas import Space
from hostd.model.health import Condition
from hostd.peer import Cluster
from hostd.peer.exchange import BlobServer, sources_of
from hostd.peer.storage.lab_inventory import NeededWithGuesses
from hostd.peer.storage.layout_updates import update_layout
from hostd.store import Store
from tests.unit.peer.hosts_on_loopback import hosts, meet

CLOCK = SystemClock()


async def nothing(*_):
    return None


async def until(is_true):
    async with asyncio.timeout(60):
        while not is_true():  # noqa: ASYNC110
            await asyncio.sleep(0.01)


async def no_uploads(*_):
    return set()


EMPTY_STATE = SimpleNamespace(
    barrier=nothing,
    images=SimpleNamespace(find=nothing, is_recorded=nothing),
    storage_layout=SimpleNamespace(get=nothing),
    mentions=SimpleNamespace(uploaded_since=no_uploads),
)


class Named:
    """Stands for the tables of the state."""

    def __init__(self, images=(), blobs=()):
        self.images, self.blobs, self.error = set(images), set(blobs), None
        self.guessed = set()

    async def needed(self):
        if self.error is not None:
            raise self.error
        return NeededWithGuesses(
            frozenset(self.images | self.guessed),
            frozenset(self.blobs),
            guessed_images=frozenset(self.guessed),
        )


def storage_of(
    images, fetcher, *, named=None, peers=None, rows=None, store=EMPTY_STATE, external=None
):
    """Wire one host's storage. The first of ``rows`` leads."""
    own = peers.host_id if peers else "ho-alone"
    leader = next(iter(rows or [own]))
    cluster = SimpleNamespace(
        host_id=own,
        peers=peers,
        hosts=rows or {},
        conditions={},
        unwell_hosts=lambda: Cluster.unwell_hosts(cluster),
        is_guest=bool(peers and peers.is_guest),
        is_elected=own == leader,
        leader=lambda: leader,
        wait_leader=lambda: asyncio.sleep(0, leader),
    )
    storage = Storage(
        Config(),
        store,
        CLOCK,
        cluster,
        images=images,
        fetcher=fetcher,
        external=external,
        deleted=nothing,
    )
    storage.inventory.roots = [named or Named()]
    if peers:
        storage.offer(peers)
    return storage


class StorageHost:
    def __init__(self, directory, peers, external, **shared):
        self.id, self.peers = peers.host_id, peers
        self.cas = CAS(directory / self.id / "cas")
        self.images = ImageStore(self.cas, directory / self.id / "images")
        self.bucket = external and external(self.images)
        self.fetcher = Fetcher(self.cas, [], 60.0)
        self.storage = storage_of(
            self.images, self.fetcher, peers=peers, external=self.bucket, **shared
        )
        hosts = sources_of(peers, self.storage.holders)
        self.fetcher.sources = [*hosts, *filter(None, [self.bucket])]
        self.keeper, self.copies = self.storage.keeper, self.storage.copies
        server = BlobServer(self.cas, self.images, self.fetcher, self.keeper)
        server.open_upload = self.storage.streams.open_file
        server.offer(peers)
        self.set_free(10**9)

    def set_free(self, size):
        self.cas.space = lambda: Space(10**9, size)

    def image(self, blobs):
        files = [(f"/{name[7:]}", name, 0o644, "file", None) for name in blobs]
        return self.images.source_index(files)

    def write(self, count, size=2_000):
        return [self.cas.put_bytes(os.urandom(size), sync=False) for _ in range(count)]


class StorageLab:
    def __init__(self, directory, everybody, store, external):
        self.store, self.named = store, Named()
        ids = [each.host_id for each in everybody]
        self.rows = {each: SimpleNamespace(id=each, name=each, state="active") for each in ids}
        shared = {"named": self.named, "rows": self.rows, "store": store}
        self.hosts = [StorageHost(directory, peers, external, **shared) for peers in everybody]
        self.leader = self.hosts[0].storage

    async def connect(self, present):
        """Let these hosts reach each other, and the rest nobody."""
        self.present = present
        meet(*(each.peers for each in present))
        for host in set(self.hosts) - set(present):
            meet(host.peers)
        await until(lambda: all(len(each.peers.lab) == len(present) - 1 for each in present))

    def set_unwell(self, *unwell):
        stalled = (Condition(part="data", path="/data", since_us=1),)
        for host in self.hosts:
            host.storage.holders.placements.cluster.conditions = {e.id: stalled for e in unwell}

    async def lay_out(self, *, is_counted=True):
        await update_layout(self.store, CLOCK, self.leader.holders, is_counted=is_counted)

    async def save(self, host, blobs, **options):
        """Secure an image of these blobs, and name it in place of ``after``."""
        image = host.image(blobs)
        await host.copies.secure(images=[image], **options)
        self.named.images = self.named.images - {options.get("after")} | {image}
        return image

    async def repair(self):
        """Repair until nothing more can be done, and return the last count."""
        for _ in range(20):
            count = await self.leader.counter.count()
            if not await self.leader.repair.repair_once(count):
                return count.total
        raise AssertionError("the repair does not end")

    def holders(self, blob):
        return {each for each in self.present if each.cas.path(blob).exists()}

    async def owners(self, blob):
        owners = (await self.store.storage_layout.get()).owners[int(blob[7:9], 16)]
        return {each for each in self.hosts if each.id in owners}


@asynccontextmanager
async def storage_lab(directory, count, *, is_counted=True, external=None):
    """``external`` makes a host's view of the bucket from its images."""
    store = await Store.open(directory / "state.db", clock=CLOCK, ballast_bytes=0)
    try:
        async with hosts(directory, count) as everybody:
            lab = StorageLab(directory, everybody, store, external)
            await lab.connect(lab.hosts)
            await lab.lay_out(is_counted=is_counted)
            yield lab
    finally:
        await store.close()
