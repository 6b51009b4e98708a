"""Names the objects whose content is on no host, and the secrets that no key opens."""

from __future__ import annotations

import asyncio
import builtins
import math
from contextlib import suppress
from dataclasses import dataclass, field

from hostd.backup.restoring import named
from hostd.config import Config
from hostd.control.storage.content_search import ContentSearch
from hostd.errors import InvalidError
from hostd.fs import CAS, Fetcher, ImageStore
from hostd.ids import Digest, HostId, ImageId, is_guest
from hostd.model import DoctorCheck
from hostd.peer import Cluster
from hostd.store import Sealer, Store

LIMIT_S = 20.0
"""Below the time that hostctl waits for an answer."""
RECENT_S = 60.0
NAMED_MAX = 50
_FIX = "hostd restore brings back a backup; or write, build or deploy these again, or delete them"


@dataclass
class ContentCheck:
    """Runs at most one content check at a time, and caches its result."""

    config: Config
    store: Store
    host_id: HostId
    cluster: Cluster
    sealer: Sealer
    cas: CAS
    images: ImageStore
    fetcher: Fetcher
    _check_lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    _found: list[DoctorCheck] = field(default_factory=list)
    _checked_at_s: float = -math.inf

    async def findings(self, *, is_fresh: bool) -> list[DoctorCheck]:
        """Return the findings. Unless they must be fresh, they may be a minute old.

        The web UI asks at every change.
        """
        clock = asyncio.get_running_loop().time
        since_s = clock() - (0 if is_fresh else RECENT_S)
        async with self._check_lock:
            if self._checked_at_s < since_s:
                begun_s = clock()
                self._found = [await self._content(), *await self._keys()]
                self._checked_at_s = begun_s
            return self._found

    async def _content(self) -> DoctorCheck:
        holders = await self.store.holders.all()
        search, lacking, looked = (
            ContentSearch(self.config, self.cluster, self.cas, self.images, self.fetcher),
            list[str](),
            0,
        )
        blobs = [Digest(name) for name in holders if not name.startswith("im-")]
        with suppress(builtins.TimeoutError):
            async with asyncio.timeout(LIMIT_S):
                lacking += await search.absent(blobs)
                looked += len(blobs)
                for name in holders:
                    if name.startswith("im-"):
                        lacking += [] if await search.is_whole(ImageId(name)) else [name]
                        looked += 1
        if lacking:
            holders = await self.store.holders.all()  # What was deleted meanwhile is not missed.
        broken = list(dict.fromkeys(each for name in lacking for each in holders.get(name, ())))
        if broken:
            text, peers = named(broken[:NAMED_MAX], len(broken)), self.cluster.peers
            here = (self.host_id, *peers.lab) if peers is not None else ()
            rows = self.cluster.hosts.values() if peers is not None else ()
            away = [row.name for row in rows if row.id not in here and not is_guest(row.id)]
            return DoctorCheck(
                id="content",
                status="fail",
                found=f"on no host{' that answers' if away else ''}: content of {text}",
                why="reading them fails, and no backup is whole",
                fix=f"start {', '.join(away)}; else {_FIX}" if away else _FIX,
            )
        if looked < len(holders):
            return DoctorCheck(
                id="content",
                status="warn",
                found=f"{looked:,} of {len(holders):,} images and blobs were looked for, and found",
                why=f"this check ends after {LIMIT_S:.0f} s",
                fix="hostctl backup create looks for all, and names what is missing",
            )
        return DoctorCheck(id="content", status="ok", found="every object has its content")

    async def _keys(self) -> list[DoctorCheck]:
        closed = []
        for row in await self.store.objects.all("secret"):
            if (secret := await self.store.secrets.named(row.name, row.environment)) is not None:
                try:
                    self.sealer.open(secret.sealed)
                except InvalidError:
                    closed.append(row.name)
        if not closed:
            return []
        return [
            DoctorCheck(
                id="keys",
                status="fail",
                found=f"made with another key: secret {named(closed[:NAMED_MAX], len(closed))}",
                why="work that uses them cannot start",
                fix="put the former secret-key into the data directory and restart,"
                " or set them again",
            )
        ]
