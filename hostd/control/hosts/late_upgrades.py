"""Upgrades the hosts that have missed the lab's switch to its release, as soon as they are back.

The leader has each of them install the lab's release, and then restart as it. Their containers go
on meanwhile, and the leader keeps waiting for those (``allocations/lost_hosts.py``).

Without a leader, a host restarts the others only if all of them have installed its release. An
upgrade has then been interrupted after its trials, and the lab may have no majority of either
release until it is completed.
"""

from __future__ import annotations

import asyncio
from typing import Final

from hostd import __version__
from hostd.clock import Clock, scaled
from hostd.errors import ConflictError, Error
from hostd.ids import HostId, is_guest
from hostd.log import get_logger
from hostd.model.upgrades import release_order
from hostd.peer import Cluster, Upgrades
from hostd.peer.peers import Peers
from hostd.peer.upgrade import CHANGE, INSTALL, TELL, Bundle, Nothing, Progress

log = get_logger(__name__)

LOOK_S: Final = 0.25
RETRY_US: Final = round(scaled(300.0) * 1e6)
"""An installation that has failed is repeated after this time, since its cause may be mended."""


class LateUpgrades:
    """Runs on every host of the lab."""

    def __init__(self, cluster: Cluster, upgrades: Upgrades, clock: Clock) -> None:
        self._cluster = cluster
        self._upgrades = upgrades
        self._clock = clock
        self._sent: dict[HostId, Bundle] = {}
        """The bundle that this host has asked each of the others to install."""
        self._retry_at_us: dict[str, int] = {}
        """When each daemon, by its hello's ``boot``, may be asked to install the release again."""
        self._restarting: set[str] = set()
        """The daemons that have agreed to restart."""

    async def run(self) -> None:
        """Look after the connected hosts of older releases, until cancelled."""
        if self._cluster.is_guest:
            return
        peers = await self._cluster.wait_peers()
        while True:
            await peers.wait_other_release()
            await self._round(peers)
            await asyncio.sleep(LOOK_S)

    async def _round(self, peers: Peers) -> None:
        is_leader = self._cluster.is_elected
        if self._cluster.leader() is not None and not is_leader:
            return
        older = {
            host_id: hello.boot
            for host_id, hello in peers.other_releases().items()
            if release_order(hello.version) < release_order(__version__)
            and hello.boot not in self._restarting
        }
        answers = await asyncio.gather(*(_progress_of(peers, each) for each in older))
        progress = dict(zip(older, answers, strict=True))
        installed = Progress("installed", __version__)
        if not is_leader:
            if any(progress[each] != installed for each in older if not is_guest(each)):
                return
            older = {each: boot for each, boot in older.items() if not is_guest(each)}
        await asyncio.gather(
            *(self._advance(peers, each, boot, progress[each]) for each, boot in older.items())
        )

    async def _advance(
        self, peers: Peers, host_id: HostId, boot: str, progress: Progress | None
    ) -> None:
        """Take the next step with one host."""
        if progress is None or progress.state == "installing":
            return
        try:
            if progress == Progress("installed", __version__) and await self._restart(
                peers, host_id
            ):
                log.info("a host restarts as the lab's release", host=host_id)
                self._restarting.add(boot)
            elif self._cluster.is_elected and self._is_due(boot):
                log.info("a host has missed the switch, and installs the release", host=host_id)
                self._sent[host_id] = await self._upgrades.bundle()
                await peers.request(host_id, INSTALL, self._sent[host_id], Progress)
        except (Error, OSError) as error:
            log.warning("a host is not upgraded yet", host=host_id, why=str(error))

    def _is_due(self, boot: str) -> bool:
        now_us = self._clock.monotonic_us()
        if now_us < self._retry_at_us.get(boot, 0):
            return False
        self._retry_at_us[boot] = now_us + RETRY_US
        return True

    async def _restart(self, peers: Peers, host_id: HostId) -> bool:
        """Return whether a host restarts. It refuses if it has installed another bundle."""
        bundle = self._sent.get(host_id) or await self._upgrades.origin()
        try:
            await peers.request(host_id, CHANGE, bundle, Progress)
        except ConflictError:
            return False
        return True


async def _progress_of(peers: Peers, host_id: HostId) -> Progress | None:
    try:
        return await peers.request(host_id, TELL, Nothing(), Progress)
    except Error:  # It is starting or stopping, and the next round asks again.
        return None
