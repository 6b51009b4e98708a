"""Stores that offer their content to other hosts on the loopback."""

from pathlib import Path

from hostd.fs import CAS, Fetcher, ImageStore
from hostd.peer.exchange import BlobServer, PeerSource
from hostd.peer.peers import Peers


def fetching_store(directory: Path, peers: Peers) -> tuple[CAS, Fetcher]:
    """Return a store that the host offers, and the fetcher that fills it from the others."""
    cas = CAS(directory)
    fetcher = Fetcher(cas, [PeerSource(peers)], 30.0)
    images = ImageStore(cas, directory / "images")
    BlobServer(cas, images, fetcher, None).offer(peers)  # type: ignore[arg-type]  # promises nothing
    return cas, fetcher
