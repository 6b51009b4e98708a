"""Watches the live volumes that this host's containers have mounted.

It tells their owners of waits and warnings, and frees killed containers that wait for a server.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import time
from collections.abc import Collection, Mapping
from pathlib import Path
from typing import Final

from hostd.clock import scaled
from hostd.errors import ConflictError, Error, StorageFullError
from hostd.log import get_logger
from hostd.model import VolumeMount
from hostd.runtime.allocation import Allocation
from hostd.runtime.volumes.live.attached import AttachedLiveVolume, dismantle
from hostd.runtime.volumes.live.nfs_client import NFSClient
from hostd.runtime.volumes.live.parts import LiveParts
from hostd.runtime.volumes.notices import VolumeUser
from hostd.store.files.live_volumes import LiveRow

log = get_logger(__name__)

CHECK_EVERY_S: Final = scaled(1.0)
EXIT_S: Final = 2.0
"""A killed container that is still there after so long is taken to wait for its absent server."""
FLUSH_S: Final = 20.0
"""A killed container has so long to write out its open files, if the server is there."""
GANG_WAIT_S: Final = scaled(300.0)
"""Ranks that outlast rank 0 wait so long for its host, which has their directory."""
WRITING_BYTES, WRITING_S = 256 * 1024, 300.0
"""A container counts as writing if it has written so much, anywhere, within about so long."""


class _Watch:
    """What is known about one mount, and what its owner has been told."""

    def __init__(self, volume: AttachedLiveVolume, allocations: Mapping[str, Allocation]) -> None:
        self.volume, self._allocations = volume, allocations
        self._is_waiting = self._is_revoked = self._has_dropped = False
        self._told: set[str] = set()
        self._reached_s = time.monotonic()
        self._written_bytes, self._sampled_s = (0, 0), time.monotonic()

    @property
    def _title(self) -> str:
        row = self.volume.row
        return row.title if row else f"the live volume at {self.volume.mount.path}"

    def check_link(self) -> None:
        """Say when the server goes and comes, and fail the requests of killed work."""
        volume, client = self.volume, self.volume.client
        if not client.orders or self._is_revoked:
            return
        why, host = client.why_waiting, volume.row.host_name if volume.row else ""
        if host and bool(why) != self._is_waiting and self._is_running():
            self._is_waiting = bool(why)
            volume.user.notify(
                f"reads and writes of {self._title} wait for its host {host}, which is away ({why})"
                if why
                else f"host {host} is back, and {self._title} with it"
            )
        ending_s = self._ending_since_s()
        if ending_s < time.monotonic() - (EXIT_S if why else FLUSH_S):
            client.refuse()
            if not (self._has_dropped or volume.mount.read_only):
                volume.user.notify(
                    f"writes to {self._title} that were neither closed nor synced may be lost:"
                    " work has ended while the volume's host did not answer"
                )
            self._has_dropped = True
        elif self._has_dropped and ending_s == math.inf and self._is_running():
            client.refuse(is_on=False)  # It was a command that borrowed this workspace's mounts.
            self._has_dropped = False

    def _is_running(self) -> bool:
        allocation = self._allocations.get(self.volume.container_id)
        return bool(allocation and allocation.container and allocation.container.is_running)

    def _users(self) -> list[Allocation]:
        own = self.volume.container_id
        return [each for each in self._allocations.values() if own in (each.id, each.lender_id)]

    def _ending_since_s(self) -> float:
        containers = (each.container for each in self._users())
        times = (each.killed_at_s for each in containers if each and each.is_running)
        return min(filter(None, (self.volume.closing_since_s, *times)), default=math.inf)

    async def check_state(self, parts: LiveParts, row: LiveRow | None) -> None:
        """Pass the volume's warnings on, and end the container if the state says so."""
        volume = self.volume
        if row is None or not self._is_claimed(row):
            await parts.store.barrier()
            row = await parts.store.live_volumes.get(volume.mount.volume_id)
        if not volume.is_open:
            return
        if row is None or not self._is_claimed(row):
            self._is_revoked = True
            volume.client.refuse()
            loss = f": {row.status.loss}" if row and row.status.loss else ""
            text = f"{self._title} was moved or deleted{loss}"
            await self._end(ConflictError(text, hint="start the work again"))
            return
        before, volume.row = volume.row or row, row
        if volume.client.orders:
            volume.client.order(**volume.server_address(row)._asdict())
            await asyncio.to_thread(volume.client.keep_relay)
        if self._is_running():
            self._warn(row)
            await self._check_rank_0(parts, row)
        if not volume.mount.read_only:
            await self._check_writes(row, must_stop=row.status.stops > before.status.stops)

    async def _check_rank_0(self, parts: LiveParts, row: LiveRow) -> None:
        """Requeue a gang whose directory is away. The leader does so only if a rank runs there."""
        if not (row.follows_gang and self._is_waiting and parts.requests.is_away(row)):
            self._reached_s = time.monotonic()
        elif time.monotonic() > self._reached_s + GANG_WAIT_S:
            rows = await parts.store.jobs.attempts(row.job_id, 0)
            is_watched = any(e.host_id == row.host_id and not e.ended_at_us for e in rows)
            allocation = self._allocations.get(self.volume.container_id)
            if not is_watched and allocation is not None and allocation.requeue is not None:
                allocation.requeue(f"host {row.host_name} is away with {row.title}", 0)

    def _is_claimed(self, row: LiveRow) -> bool:
        return any(each.container_id == self.volume.container_id for each in row.claims)

    def _warn(self, row: LiveRow) -> None:
        for text in set(row.warnings) - self._told:
            self.volume.user.notify(f"{row.title}: {text}")
        self._told = set(row.warnings)

    async def _check_writes(self, row: LiveRow, *, must_stop: bool) -> None:
        if not must_stop and time.monotonic() < self._sampled_s + WRITING_S:
            return
        containers = filter(None, (each.container for each in self._users()))
        pids = [pid for each in containers for pid in each.cgroup.processes()]
        written = await asyncio.to_thread(_written_bytes, pids)
        if not must_stop:
            self._written_bytes, self._sampled_s = (
                (self._written_bytes[1], written),
                time.monotonic(),
            )
        elif written - self._written_bytes[0] >= WRITING_BYTES:
            hint = f"the files are kept; hostctl volume rm {row.name} PATH removes some"
            await self._end(StorageFullError(row.status.stop_reason, hint=hint))

    async def _end(self, error: Error) -> None:
        allocation = self._allocations.get(self.volume.container_id)
        if allocation is not None and allocation.shortage is None and self._is_running():
            async with allocation.evicting(error):
                pass


def _written_bytes(pids: Collection[int]) -> int:
    """Return what processes and their ended children have written (proc(5)). Blocks."""
    total = 0
    for pid in pids:
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            lines = Path(f"/proc/{pid}/io").read_text().splitlines()
            counts = dict(line.split(": ") for line in lines)
            total += max(int(counts["wchar"]), int(counts["write_bytes"]))
    return total


class LiveMounts:
    """Makes and watches the mounts. Used on the event loop."""

    def __init__(self, parts: LiveParts) -> None:
        self.allocations = parts.allocations
        self._parts, self._directory = parts, parts.run_dir / "live-mounts"
        self._watches: dict[str, _Watch] = {}

    def new(self, user: VolumeUser, number: int, mount: VolumeMount) -> AttachedLiveVolume:
        """Return a container's mount, which is then opened or adopted."""
        name = f"{user.author.container_id}-{number}"
        volume = AttachedLiveVolume(self._parts, user, self._directory / name, mount)
        self._watches[name] = _Watch(volume, self.allocations)
        return volume

    async def run(self) -> None:
        """Watch until cancelled. A container must be freed even while the state does not answer."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._follow_state())
            for path in self._directory.glob("*"):
                if path.name not in self._watches:  # An earlier daemon has died during its start.
                    tasks.create_task(_remove(NFSClient(path)))
            while True:
                for name, watch in list(self._watches.items()):
                    if watch.volume.is_closed:
                        del self._watches[name]
                    with contextlib.suppress(OSError):  # Its directory is just being removed.
                        watch.check_link()
                await asyncio.sleep(CHECK_EVERY_S)

    async def close(self) -> None:
        """Remove whatever is still mounted when the daemon stops, so that no shutdown hangs."""
        await asyncio.gather(*(_remove(NFSClient(path)) for path in self._directory.glob("*")))

    async def _follow_state(self) -> None:
        while True:
            if watches := [each for each in self._watches.values() if each.volume.is_open]:
                rows = {row.id: row for row in await self._parts.store.live_volumes.claimed()}
                for watch in watches:
                    try:
                        await watch.check_state(self._parts, rows.get(watch.volume.mount.volume_id))
                    except (Error, OSError) as error:
                        log.warning("a live volume's mount is not checked", why=str(error))
            await asyncio.sleep(CHECK_EVERY_S)


async def _remove(client: NFSClient) -> None:
    try:
        client.refuse()
        await asyncio.to_thread(client.keep_relay)
        await asyncio.to_thread(dismantle, client)
    except OSError as error:
        log.warning("a live volume's mount is left", path=str(client.directory), why=str(error))
