"""Keeps the live volumes of this host as the state says, and answers requests for them."""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

from hostd.clock import scaled
from hostd.errors import ConflictError, Error
from hostd.fs.durable import storage_errors
from hostd.fs.garbage import Needed
from hostd.ids import HostId, now_us
from hostd.log import get_logger
from hostd.peer import Peers
from hostd.runtime.homes.home_sizes import LIVE_VOLUMES, HomeSizes
from hostd.runtime.volumes.live.hosted_volume import HostedVolume
from hostd.runtime.volumes.live.parts import LiveParts
from hostd.runtime.volumes.live.relay_program import GREETING_BYTES, MAGIC
from hostd.runtime.volumes.live.requests import SERVICE, Answer, Request
from hostd.store.files.live_volumes import LiveRow, PlaceVolume

log = get_logger(__name__)

CHECK_EVERY_S: Final = scaled(1.0)


class LiveKeeper:
    """Used on the event loop."""

    def __init__(self, parts: LiveParts, sizes: HomeSizes) -> None:
        self._parts, self._sizes = parts, sizes
        self._hosted: dict[str, HostedVolume] = {}
        self._busy: dict[str, asyncio.Future[None]] = {}
        self._told: dict[str, str] = {}
        parts.requests.answer_here = self._answer
        for top in (parts.data_dir / LIVE_VOLUMES, parts.servers):
            for path in top.glob("vo-*.*"):
                self._volume(path.name)

    def offer(self, peers: Peers) -> None:
        """Answer other hosts, and take the connections of their NFS clients."""
        peers.answer(SERVICE, Request, self._answer)
        peers.takers[MAGIC[:1]] = self._take

    async def needed(self) -> Needed:
        """Return the copies that the state may not name yet (``fs.garbage.GarbageRoots``)."""
        volumes = self._hosted.values()
        images = (i for each in volumes for i in (each.directory.saved(), *each.incoming))
        return Needed(images=frozenset(filter(None, images)))

    async def run(self) -> None:
        """Serve, save and delete directories, until cancelled."""
        parts, here = self._parts, self._parts.cluster.host_id
        while True:
            for row in await parts.store.live_volumes.claimed():
                if row.host_id == here:
                    self._volume(row.directory_name)
                for claim in row.claims:
                    if claim.host_id == here and not claim.has_ended:
                        self._end_if_stale(row.id, claim.container_id)
            for volume in list(self._hosted.values()):
                self._tend(volume, await parts.store.live_volumes.get(volume.id))
            await asyncio.sleep(CHECK_EVERY_S)

    async def close(self) -> None:
        """Stop the NFS servers, because this host stops. Their clients wait for its return."""
        for volume in self._hosted.values():
            volume.cancel_saves()
        for task in (tasks := list(self._busy.values())):
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        await asyncio.gather(*(asyncio.to_thread(e.server.stop) for e in self._hosted.values()))

    def _volume(self, name: str) -> HostedVolume:
        if name not in self._hosted:
            self._hosted[name] = HostedVolume(self._parts, self._sizes, name)
        return self._hosted[name]

    def _end_if_stale(self, volume_id: str, container_id: str) -> None:
        async def end() -> None:
            if (volume_id, container_id) not in self._parts.claims:
                await self._parts.end_claim(volume_id, container_id)

        self._start(f"ending a claim of {container_id} on {volume_id}", end)

    def _is_here(self, volume: HostedVolume, row: LiveRow | None) -> bool:
        here = self._parts.cluster.host_id
        return row is not None and (row.directory_name, row.host_id) == (volume.name, here)

    def _is_needed(self, volume: HostedVolume, row: LiveRow | None) -> bool:
        if row is None or not self._is_here(volume, row):
            return False
        return not row.is_dormant and bool(row.name or row.is_restorable)

    def _tend(self, volume: HostedVolume, row: LiveRow | None) -> None:
        is_written = self._is_here(volume, row) and row is not None and not row.is_saved
        self._sizes.set_stopper(volume.name, volume.stop_for_disk if is_written else None)
        if not self._is_needed(volume, row):
            self._start(f"deleting {volume.name}", partial(self._let_go, volume, row))
        elif row is not None and row.name:
            self._start(f"serving {volume.name}", volume.keep_serving)
            self._start(f"saving {volume.name}", volume.save_if_due)

    async def _let_go(self, volume: HostedVolume, row: LiveRow | None) -> None:
        """Delete a directory that is not needed. One with unsaved files stays for an admin."""
        directory = volume.directory
        self._parts.pending.note_saved(volume.name)
        if not self._is_here(volume, row) and directory.unsaved_mark.exists():
            if not directory.orphan_mark.exists():
                await self._parts.store.barrier()
                if self._is_here(volume, await self._parts.store.live_volumes.get(volume.id)):
                    return
                await asyncio.to_thread(volume.server.stop)
                directory.orphan_mark.write_text("It may have files that were never saved.\n")
                log.warning("a live volume has left unsaved files here", path=str(directory.path))
            if not directory.has_expired():
                return
        if not await volume.delete_unless(partial(self._is_needed, volume)):
            return
        if not volume.requests:
            del self._hosted[volume.name]
        if row is not None and not (row.name or row.is_restorable):
            await self._parts.store.propose(
                PlaceVolume(
                    at_us=now_us(), volume_id=row.id, epoch=row.epoch, place=None, is_forced=True
                )
            )

    def _start(self, what: str, work: Callable[[], Awaitable[None]]) -> None:
        """Do work in the background, unless the same is still under way."""

        async def run() -> None:
            try:
                await work()
                self._told.pop(what, None)
            except (Error, OSError) as error:
                if self._told.get(what) != str(error):
                    self._told[what] = str(error)
                    log.warning("work on a live volume has failed", what=what, why=str(error))
            finally:
                del self._busy[what]

        if what not in self._busy:
            self._busy[what] = asyncio.ensure_future(run())  # noqa: TID251 - ``close`` ends it

    async def _answer(self, _asker: HostId, request: Request) -> Answer:
        await self._parts.store.barrier()
        volume = self._volume(f"{request.volume_id}.{request.epoch}")
        volume.requests += 1
        try:
            with storage_errors():
                if request.action == "prepare":
                    if volume.is_recovered:  # The new work must learn which files have shrunk.
                        with contextlib.suppress(Error, OSError):  # The save reports its failure.
                            await volume.save("save")
                    await volume.prepare()
                    return Answer(0)
                if request.action in ("apply", "remove"):
                    return Answer(await volume.change(request))
                return Answer(await volume.save(request.action))
        except OSError as error:
            if isinstance(error, Error):
                raise
            text = f"the directory of volume {volume.id} cannot be used: {error.strerror}"
            raise ConflictError(text, hint="running work may be changing the same path") from error
        finally:
            volume.requests -= 1

    def _take(self, connection: socket.socket) -> None:
        """Hand a connection to its volume's server. A client that is turned away dials again."""
        with connection, contextlib.suppress(OSError, ValueError, KeyError):
            greeting = connection.recv(GREETING_BYTES)
            magic, name, _ = greeting.split()
            if magic == MAGIC and len(greeting) == GREETING_BYTES:
                self._hosted[name.decode()].server.hand_over(greeting, connection)
