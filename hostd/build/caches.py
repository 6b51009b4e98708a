"""Directories that builds share: ``RUN --mount=type=cache``, and the packages that pip and uv keep.

Each has an id and lies in the data directory, outside of images. What is in them may vanish at any
time between two steps; caches that no step used for a month go first, then the oldest ones while
all together are too large.

Tools do not sync what they write there, so a power cut can leave empty files under finished names.
A marker beside a cache is therefore on disk before a step gets that cache, and is removed only
after a sync that began when no step used it. A daemon that starts deletes each marked cache.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import shutil
import stat
import subprocess
from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Iterable
from functools import partial
from pathlib import Path

from blake3 import blake3

from hostd.clock import Clock
from hostd.fs.durable import sync_directory, syncfs
from hostd.ids import new_id
from hostd.log import get_logger
from hostd.runtime.finishing import finish_in_thread

log = get_logger(__name__)

AGE_MAX_S = 30 * 86_400.0
BYTES_MAX = 20 << 30
"""Of all caches, and at most a tenth of the disk."""
SYNC_DELAY_S = 1.0
"""The next step of a build begins within this time, so one sync serves all its steps."""
UNSYNCED = ".unsynced"
"""The suffix of a cache's marker."""


class Caches:
    """The caches of this host; on the event loop."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._locks: dict[str, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._users: Counter[str] = Counter()
        self._making = asyncio.Lock()
        """Held while a cache or a marker is made or removed."""
        self._unsynced: Counter[str] = Counter()
        """The caches that have a marker, each with the number of its uses since then."""
        self._released = asyncio.Event()
        self._emptied_for: dict[str, str] = {}

    @contextlib.asynccontextmanager
    async def use(
        self,
        name: str,
        *,
        sharing: str = "shared",
        mode: int = 0o755,
        uid: int = 0,
        gid: int = 0,
        first: Path | None = None,
        empty_for: str = "",
    ) -> AsyncIterator[Path]:
        """The directory of a cache, for one step.

        Args:
            sharing: ``shared``: others may use it now; ``locked``: wait for them; ``private``: an
                empty directory of this step's own, if others use it; ``never``: always that.
            mode: of a new one, as ``uid`` and ``gid``.
            first: a directory whose content a new one begins with.
            empty_for: the id of a build whose first use of the cache must find a new one.
        """
        key = blake3(name.encode()).hexdigest()[:32]
        async with contextlib.AsyncExitStack() as stack:
            if sharing == "locked":
                await stack.enter_async_context(self._locks[key])
            async with self._making:
                must_empty = bool(empty_for) and self._emptied_for.get(key) != empty_for
                if sharing == "never" or (
                    self._users[key] and (sharing == "private" or must_empty)
                ):
                    key = new_id("tmp")
                    stack.callback(shutil.rmtree, self._root / key, ignore_errors=True)
                else:
                    if must_empty:
                        await finish_in_thread(partial(_delete, self._root / key))
                        self._emptied_for[key] = empty_for
                    await self._mark(key)
                    self._users[key] += 1
                    stack.callback(self._release, key)
                await finish_in_thread(partial(_make, self._root / key, mode, uid, gid, first))
            yield self._root / key

    async def _mark(self, key: str) -> None:
        if key not in self._unsynced:
            await finish_in_thread(partial(_write_marker, self._marker(key)))
        self._unsynced[key] += 1

    def _release(self, key: str) -> None:
        self._users[key] -= 1
        self._released.set()

    def _marker(self, key: str) -> Path:
        return self._root / f"{key}{UNSYNCED}"

    async def keep_synced(self) -> None:
        """Sync the caches soon after each use, and once more when this is cancelled."""
        try:
            while True:
                await self._released.wait()
                await asyncio.sleep(SYNC_DELAY_S)
                self._released.clear()
                await self.sync()
        finally:
            await self.sync()

    async def sync(self) -> None:
        """Put the caches that no step uses on disk, and remove their markers."""
        idle = {key: uses for key, uses in self._unsynced.items() if not self._users[key]}
        if not idle:
            return
        try:
            await finish_in_thread(partial(_sync_file_system, self._root))
            async with self._making:
                # A step that has begun during the sync may have written after it.
                synced = [key for key, uses in idle.items() if self._unsynced[key] == uses]
                for key in synced:
                    del self._unsynced[key]
                await finish_in_thread(partial(self._remove_markers, synced))
        except OSError as error:
            log.warning("build caches cannot be synced", error=str(error))

    def _remove_markers(self, keys: Iterable[str]) -> None:
        for key in keys:
            self._marker(key).unlink(missing_ok=True)

    def sweep(self, clock: Clock) -> None:
        """Remove what may be damaged, is old or is too much. Blocking, before any use."""
        self._root.mkdir(mode=0o711, parents=True, exist_ok=True)
        for path in self._root.glob("tmp-*"):
            shutil.rmtree(path, ignore_errors=True)
        for marker in self._root.glob(f"*{UNSYNCED}"):
            log.info("build cache removed, it was in use at a crash", path=marker.stem)
            _delete(marker.with_suffix(""))
            marker.unlink()  # This comes last, in case the daemon dies again.
        for path in self._beyond_bounds(clock):
            _delete(path)

    async def sweep_unused(self, clock: Clock) -> None:
        """Remove what is old or too much while steps run: a cache that one of them uses stays."""
        await self.sync()
        with contextlib.suppress(OSError):
            for path in await asyncio.to_thread(self._beyond_bounds, clock):
                async with self._making:
                    if self._users[path.name]:
                        continue
                    doomed = await finish_in_thread(partial(_set_aside, path))
                await asyncio.to_thread(shutil.rmtree, doomed, ignore_errors=True)

    def _beyond_bounds(self, clock: Clock) -> list[Path]:
        oldest = clock.wall_us() / 1e6 - AGE_MAX_S
        room = min(BYTES_MAX, shutil.disk_usage(self._root).total // 10)
        caches = (
            path
            for path in self._root.iterdir()
            if not path.name.startswith("tmp-") and path.suffix != UNSYNCED
        )
        beyond = []
        for at, path in sorted(((path.stat().st_mtime, path) for path in caches), reverse=True):
            if at >= oldest and (size := _size(path)) <= room:
                room -= size
            else:
                log.info("build cache removed", path=path.name)
                beyond.append(path)
        return beyond


def _write_marker(path: Path) -> None:
    path.parent.mkdir(mode=0o711, parents=True, exist_ok=True)
    path.touch()
    sync_directory(str(path.parent))


def _sync_file_system(path: Path) -> None:
    fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        syncfs(fd)
    finally:
        os.close(fd)


def _set_aside(path: Path) -> Path:
    """Take a cache's name away for good, so that no crash leaves half of it under that name."""
    doomed = path.rename(path.with_name(new_id("tmp")))
    sync_directory(str(path.parent))
    return doomed


def _delete(path: Path) -> None:
    with contextlib.suppress(OSError):  # On a full disk, it may have to go under its own name.
        path = _set_aside(path)
    shutil.rmtree(path, ignore_errors=True)


def _make(path: Path, mode: int, uid: int, gid: int, first: Path | None) -> None:
    if path.exists():
        os.utime(path)
        return
    # Complete before it has its name: the daemon may die meanwhile.
    new = path.with_name(new_id("tmp"))
    new.mkdir(parents=True)
    if first is not None:
        subprocess.run(["cp", "-a", "--", f"{first}/.", str(new)], check=True)
    os.chown(new, uid, gid)
    new.chmod(mode)
    new.rename(path)


def _size(path: Path) -> int:
    total = 0
    for place, _, names in os.walk(path):
        for name in names:
            with contextlib.suppress(OSError):
                status = os.lstat(os.path.join(place, name))
                total += status.st_blocks * 512 if stat.S_ISREG(status.st_mode) else 0
    return total
