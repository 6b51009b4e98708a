"""The wiring of content: blobs, images, their mounts, and their copies on other hosts."""

from __future__ import annotations

import os
from collections.abc import Collection, Sequence
from functools import partial
from pathlib import Path

from hostd.assembly.state import State
from hostd.assembly.storage import Storage
from hostd.cloud.bootstrap.instance import MachineEnd, offer_instance
from hostd.cloud.buckets.blob_bucket import BlobBucket, open_blob_place
from hostd.config import Config
from hostd.control.storage.external.monitor import ExternalMonitor
from hostd.control.storage.holdings import StoredTraces
from hostd.fs import (
    CAS,
    BlobSource,
    DirectorySource,
    Fetcher,
    FileSystem,
    ImageStore,
    StoreKeeper,
)
from hostd.fs.disks.roster import attach
from hostd.fs.fetching.prefetch import Prefetcher
from hostd.fs.fetching.read_around import ReadAround
from hostd.fs.streaming.blocking import BlockingReader
from hostd.ids import ImageId, is_guest
from hostd.peer import Peers
from hostd.peer.crossings import Crossings
from hostd.peer.exchange import BlobServer, sources_of
from hostd.peer.external_reads import ExternalReads, ExternalSource
from hostd.peer.first_reads import LabTraces, offer_traces
from hostd.peer.joining import PKI
from hostd.peer.signed_reads import SignedSource, offer_addresses
from hostd.peer.site import Sites, join_site
from hostd.peer.trust import Trust
from hostd.runtime.disk_guard import reserve_of
from hostd.scheduler.staging import offer_staging


def blob_sources(config: Config) -> list[BlobSource]:
    """Where missing blobs are asked for."""
    if not config.fs.source_dir:
        return []
    return [DirectorySource(Path(config.fs.source_dir))]


def open_bucket(config: Config, images: ImageStore) -> BlobBucket | None:
    """The bucket that holds all content too, if there is one."""
    if not config.peer.bucket:
        return None
    place = open_blob_place(config.peer.bucket, config.peer.bucket_endpoint, os.environ)
    return BlobBucket(config.peer.bucket, place, images)


class Content:
    """The content store of this host, and the parts that fetch, mount and replicate it."""

    def __init__(self, state: State) -> None:
        self._state = state
        self._signed_source: SignedSource | None = None
        attach(state.data / "cas", state.config.fs.directory_list())
        self.cas = CAS(state.data / "cas")
        self.cas.disks.conditions = lambda: state.cluster.conditions.get(state.host_id, ())
        self.cas.reserve_bytes = reserve_of(state.data, state.config.runtime.disk_reserve_mib)
        self.images = ImageStore(self.cas, state.data / "images")

    async def start(self, *, keep: Collection[str], spare: Sequence[Path]) -> None:
        """Start the file system. The mounts in ``keep`` and ``spare`` are still in use."""
        state = self._state
        config, data = state.config, state.data
        self.bucket = None if is_guest(state.host_id) else open_bucket(config, self.images)
        self.bucket_monitor = ExternalMonitor(
            config.peer, state.store, state.clock, state.cluster, self.bucket
        )
        await self.bucket_monitor.start()
        sources = [*blob_sources(config), *self._buckets()]
        self.fetcher = Fetcher(self.cas, sources, config.fs.fetch_timeout_s)
        # Containers that outlived the last daemon ask before ``_join_blobs`` has run.
        self.fetcher.expects_sources = Trust.exists(data / PKI)
        self.traces = (
            LabTraces() if is_guest(state.host_id) else StoredTraces(state.store, state.clock)
        )
        self.fs = FileSystem(
            cas=self.cas,
            images=self.images,
            data_dir=data,
            run_dir=state.run,
            mode=config.fs.mode,
            fetcher=self.fetcher,
            traces=self.traces,
            may_hide=config.fs.fuse_bypass,
        )
        self.images.chunks.ask_holder = BlockingReader(self.fs.reader).chunk_list
        await self.fs.start(keep=keep, spare=spare)
        state.stack.push_async_callback(self.fs.close)
        self.prefetcher = Prefetcher(
            self.images, self.fetcher, budget_bytes=config.fs.cas_bytes_max
        )
        self.fetcher.on_miss = ReadAround(
            self.images, self.fetcher, self.prefetcher, self.fs, self.fs.may_lack
        ).note_miss
        self.storage = Storage(
            config,
            state.store,
            state.clock,
            state.cluster,
            images=self.images,
            fetcher=self.fetcher,
            external=self.bucket,
            deleted=self.fs.let_go_of_deleted,
        )
        self.copies = self.storage.copies
        self.sites = Sites(partial(state.store.hosts.all, removed=True))

    def offer(self, keeper: StoreKeeper, machine_end: MachineEnd) -> None:
        """Let other hosts fetch content from this one."""
        cluster = self._state.cluster
        blobs = BlobServer(self.cas, self.images, self.fetcher, keeper)
        blobs.open_upload = self.storage.streams.open_file
        cluster.offer(partial(self._join_blobs, blobs))
        cluster.offer(self.storage.offer)
        cluster.offer(partial(offer_staging, self.prefetcher.stage))
        cluster.offer(partial(self._join_site, machine_end))

    async def secure(
        self, image: ImageId, *, after: ImageId | None = None, writer: str = ""
    ) -> None:
        """Return when enough hosts have an image; see ``fs.garbage.Secure``."""
        if self._state.lab is not None:
            await self._state.lab.deliver(image)
        else:
            await self.copies.secure(images=[image], after=after, writer=writer)

    def _join_blobs(self, server: BlobServer, peers: Peers) -> None:
        """Let hosts have each other's blobs. The bucket comes last, but on a guest second."""
        server.offer(peers)
        config = self._state.config
        own = blob_sources(config)
        if peers.is_guest:
            site, lab = sources_of(peers, crossings=Crossings(peers, self.fetcher))
            bucket = self._signed_source = SignedSource(peers)
            self._state.stack.push_async_callback(bucket.close)
            self.fetcher.sources = [*own, site, bucket, lab, ExternalSource(peers)]
        else:
            hosts = sources_of(peers, self.storage.holders)
            self.fetcher.sources = [*own, *hosts, *self._buckets()]
            ExternalReads([*own, *self._buckets()], config.fs.fetch_timeout_s).offer(peers)
            offer_addresses(peers, self.bucket.signed_address if self.bucket else None)

    def bucket_problem(self) -> str:
        """Return why this guest cannot read the lab's bucket, or nothing."""
        return "" if self._signed_source is None else self._signed_source.problem

    def _buckets(self) -> list[BlobSource]:
        return [] if self.bucket is None else [self.bucket]

    def _join_site(self, machine_end: MachineEnd, peers: Peers) -> None:
        """What a guest hears from the lab, or what the lab has for guests."""
        if isinstance(self.traces, LabTraces):
            self.traces.offer(peers)
            join_site(peers)
            offer_instance(self._state.clock, peers, machine_end)
        else:
            offer_traces(self.traces, self.fs, self.images, peers)
            self.sites.offer(peers)
