"""The wiring of copies: their owners, their count and repair, and the room on this host."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from hostd.clock import Clock
from hostd.config import Config
from hostd.control.storage.holdings import StateRoots
from hostd.fs import Fetcher, ImageStore, StoreKeeper
from hostd.fs.reclaim.local_store import LocalStore
from hostd.peer import Cluster, Peers
from hostd.peer.storage.copies import Copies
from hostd.peer.storage.counting import CopyCounter
from hostd.peer.storage.external import ExternalStore
from hostd.peer.storage.holder import Holder
from hostd.peer.storage.holders import Holders
from hostd.peer.storage.lab_inventory import LabInventory
from hostd.peer.storage.lab_view import LabView
from hostd.peer.storage.moves import Moves
from hostd.peer.storage.placement import Placements
from hostd.peer.storage.repair import Repair
from hostd.peer.storage.replicated_images import ReplicatedImages
from hostd.peer.storage.upload_streams import UploadStreams
from hostd.peer.storage.uploaded_copies import UploadedCopies
from hostd.store import Store


class Storage:
    """The parts that keep this host's share of the lab's content."""

    def __init__(
        self,
        config: Config,
        store: Store,
        clock: Clock,
        cluster: Cluster,
        *,
        images: ImageStore,
        fetcher: Fetcher,
        external: ExternalStore | None,
        deleted: Callable[[], Awaitable[None]],
    ) -> None:
        """``deleted`` is awaited when blobs were deleted on purpose."""
        self.local = LocalStore(images, budget_bytes=config.fs.cas_bytes_max)
        here = Holder(
            self.local, fetcher, external=external, capacity_bytes=config.peer.capacity_bytes
        )
        placements = Placements(
            cluster, store, replicas=lambda: config.peer.replicas, external=external
        )
        if not cluster.is_guest:  # A guest has no state, and also fetches from other guests.
            images.is_recorded = store.images.is_recorded
        self.holders = Holders(placements, here)
        self.copies = Copies(self.holders, fetcher)
        self.inventory = LabInventory(store, clock, self.holders)
        self.inventory.roots = [StateRoots(store, clock)]
        self.counter = CopyCounter(self.holders, self.inventory)
        self.keeper = StoreKeeper(
            self.local, fetcher, LabView(self.holders, self.inventory), deleted
        )
        self.uploaded = UploadedCopies(self.holders, self.copies, self.keeper)
        self.streams = UploadStreams(self.holders, self.copies, self.uploaded)
        moves = Moves(self.holders, self.uploaded)
        self.repair = Repair(self.holders, self.inventory, self.counter, moves)
        self.keeper.evictor.place_on_owners = self.copies.place_on_owners
        here.room, self.copies.count_soon = self.keeper.room, self.repair.count_soon
        self.keeper.room.replicate = self.copies.place_elsewhere
        self.copies.is_counted = self.counter.has_enough_copies
        self.copies.replicated = ReplicatedImages(
            images,
            placements,
            find_record=store.images.find,
            found_all_copies=self.counter.found_all_copies,
        )

    def offer(self, peers: Peers) -> None:
        """Register the services for the other hosts of the lab."""
        if not peers.is_guest:
            self.holders.here.offer(peers)
            self.inventory.offer(peers)
            self.repair.offer(peers)
            self.holders.transfers.offer(peers)
            self.uploaded.offer(peers)
            self.streams.offer(peers)
