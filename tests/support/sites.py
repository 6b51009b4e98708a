"""Hosts of a lab and guests of one site on the loopback, with stores that fetch from each other."""

from contextlib import asynccontextmanager

from hostd.fs import CAS, Fetcher, ImageStore
from hostd.peer.crossings import Crossings
from hostd.peer.exchange import BlobServer, sources_of
from tests.integration.fs.fs_host import until
from tests.unit.peer.hosts_on_loopback import hosts, meet


class Received:
    """A sink that keeps what it gets."""

    def __init__(self):
        self.data = bytearray()

    def write(self, data):
        self.data += data


class SiteHost:
    def __init__(self, directory, peers):
        self.peers, self.id = peers, peers.host_id
        self.cas = CAS(directory / self.id)
        self.images = ImageStore(self.cas, directory / self.id / "images")
        self.fetcher = Fetcher(self.cas, [], 120.0)
        crossings = Crossings(peers, self.fetcher) if peers.is_guest else None
        self.fetcher.sources = sources_of(peers, crossings=crossings)
        BlobServer(self.cas, self.images, self.fetcher, None).offer(peers)

    def sent_to(self, other):
        """Return the bytes that this host has sent to another, over all their connections."""
        bulk = self.peers.bulk_server.sent_bytes[other.id]
        return bulk + self.peers._connections[other.id].sent_bytes


@asynccontextmanager
async def site(directory, *, lab=1, guests=0):
    """Yield the lab's hosts and then the guests, when all are connected."""
    async with hosts(directory, lab, guests) as everybody:
        made = [SiteHost(directory, peers) for peers in everybody]
        meet(*everybody)
        await until(lambda: all(len(each.connected) == len(made) - 1 for each in everybody))
        yield made
