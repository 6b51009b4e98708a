"""Checks a large image at the cost of what has changed since the last check.

The versions of a volume share their *parts*: an index and a few patches. Each part is checked once.
Its finding stays true, because the store hashes every blob that it takes in, and the watch names
every blob that anything else touches. Those blobs are checked again by name. If the watch loses
events, all findings are dropped. An absent blob does no harm: its read fetches it, or fails.

After a reboot, roots need the check layer anyway (``checkfs.py``), which verifies each blob at its
first use. So a part's check then runs in the background. The kernel caches that layer's answers,
which makes this safe only if the watch has seen everything since hostd-fs was mounted.
"""

from __future__ import annotations

import asyncio
import os
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import ExitStack, suppress
from functools import partial
from typing import Final
from weakref import WeakValueDictionary

from hostd.errors import BlobError
from hostd.fs.checking.findings import Finding, hash_slowly
from hostd.fs.checking.survey import KEY, STAMPED_KEY, Survey, survey
from hostd.fs.fetch import Fetcher
from hostd.fs.image import ImageManifest, ImageStore
from hostd.fs.reclaim.partitions import paced
from hostd.fs.tree import Tree
from hostd.fs.versions.patches import Patch
from hostd.fs.watch import BlobWatch
from hostd.ids import Digest, ImageId, digest, hex_of
from hostd.pool.processes import POOL
from hostd.pool.tasks import Lane, Task

VOLUME_ENTRIES_MIN: Final = 10_000
IMAGE_ENTRIES_MIN: Final = 100_000
"""Smaller container images gain more from the blobs that ``layers.py`` remembers one by one."""
PARTS_MAX: Final = 10_000
SAMPLE_BLOBS: Final = 64
FINISH_TIMEOUT_S: Final = 600.0

_Check = Callable[[], Awaitable[tuple[bool, bytearray]]]
"""Returns whether a blob is absent, and the packed hashes of the unhashed ones."""


def is_large(manifest: ImageManifest) -> bool:
    """Return whether an image is checked here."""
    return manifest.entries >= (VOLUME_ENTRIES_MIN if manifest.volume else IMAGE_ENTRIES_MIN)


class LargeImages:
    """Remembers the findings of parts. Its methods run on the daemon's loop."""

    def __init__(
        self, images: ImageStore, fetcher: Fetcher, watch: BlobWatch, *, is_server_new: bool
    ) -> None:
        """``is_server_new`` says that no root has used hostd-fs before the watch began."""
        self._images = images
        self._cas = images.cas
        self._fetcher = fetcher
        self._watch = watch
        self._is_server_new = is_server_new
        self._findings = OrderedDict[tuple[str, int], Finding]()
        """The key is the part's digest, with the watch's count of gaps when its check began."""
        self._last_indexes: dict[str, Digest] = {}
        """The key is the volume."""
        self._locks = WeakValueDictionary[str, asyncio.Lock]()
        self._touched_lock = asyncio.Lock()
        self._deferred: set[asyncio.Task[None]] = set()

    async def finish_checks(self) -> None:
        """Wait for the checks that run in the background, so that torn blobs are in quarantine."""
        if self._deferred:
            await asyncio.wait(self._deferred, timeout=FINISH_TIMEOUT_S)

    async def check(self, image: ImageId) -> list[Finding]:
        """Check an image, plain or patched, whose index and patches are here."""
        await self._check_touched()
        manifest = await asyncio.to_thread(self._images.manifest, image)
        sample = await asyncio.to_thread(self._sample, image)
        may_defer = sample.needs_check_layer and self._is_server_new
        parts: list[tuple[str | None, _Check]]
        parts = [(manifest.index, partial(self._check_index, manifest))]
        for patch in manifest.patches.parts if manifest.patches else ():
            parts.append((patch.digest, partial(asyncio.to_thread, self._check_patch, patch)))
        # The sample also shows when a data set has been evicted since its check.
        findings = [Finding(may_lack=sample.may_lack)]
        for name, check in parts:
            if name is None:  # A patch that lies in the manifest has only a few files.
                findings.append(await self._run(check, Finding()))
            else:
                findings.append(await self._finding_of(name, check, may_defer=may_defer))
        return findings

    async def absent(self, image: ImageId) -> list[Digest]:
        """Return the absent blobs of an image that can be mounted, by a pass over its files."""
        manifest = await asyncio.to_thread(self._images.manifest, image)
        found = await self._survey(manifest, None)

        def listed() -> list[Digest]:
            added = self._images.patch_blob_sizes(image) if manifest.patches else {}
            return [*_unpacked(found.absent), *(e for e in added if not self._cas.has(e))]

        return await asyncio.to_thread(listed)

    async def _check_touched(self) -> None:
        # A second start must wait here until the blobs that the first has taken are in quarantine.
        async with self._touched_lock:
            names = set(self._watch.suspects)
            self._watch.suspects.clear()
            try:
                await asyncio.to_thread(self._cas.invalid, names, is_wanted=False)
            except BaseException:
                self._watch.suspects.update(names)
                raise
            if self._cas.disks.silent():
                self._watch.suspects.update(names)

    def _sample(self, image: ImageId) -> Finding:
        names = self._images.open_index(self._images.base_of(image)).sample_blobs(SAMPLE_BLOBS)
        here = [each for each in names if self._cas.has(each)]
        return Finding(bool(self._cas.unhashed(here)), may_lack=len(here) < len(names))

    async def _finding_of(self, name: str, check: _Check, *, may_defer: bool) -> Finding:
        async with self._locks.setdefault(name, asyncio.Lock()):
            key = name, self._watch.gaps
            if key in self._findings:
                self._findings.move_to_end(key)
                return self._findings[key]
            finding = Finding(needs_check_layer=True)
            disks = self._cas.disks
            sees_all_disks = len(await disks.readable()) == len(disks.all)
            if may_defer and sees_all_disks and not self._watch.gaps:
                if task := self._fetcher.spawn(self._run_deferred(key, check, finding)):
                    self._deferred.add(task)
                    task.add_done_callback(self._deferred.discard)
            else:
                await self._run(check, finding)
            # A disk that was away brings unchecked blobs back.
            if sees_all_disks and not disks.silent():
                self._findings[key] = finding
            if len(self._findings) > PARTS_MAX:
                self._findings.popitem(last=False)
            return finding

    async def _run_deferred(self, key: tuple[str, int], check: _Check, finding: Finding) -> None:
        try:
            await self._run(check, finding)
        except BaseException:
            self._findings.pop(key, None)
            raise

    async def _run(self, check: _Check, finding: Finding) -> Finding:
        finding.may_lack, unhashed = await check()
        if self._cas.disks.silent():
            finding.needs_check_layer = True
            return finding
        finding.needs_check_layer = bool(unhashed)
        if unhashed:
            self._fetcher.spawn(hash_slowly(self._cas, self._fetcher, finding, _unpacked(unhashed)))
        return finding

    async def _check_index(self, manifest: ImageManifest) -> tuple[bool, bytearray]:
        """Check an index's blobs, apart from those that its volume's last index had too."""
        volume = manifest.volume or ""
        last_index = self._last_indexes.get(volume)
        last = self._findings.get((last_index or "", self._watch.gaps))
        if last is None or last.needs_check_layer:
            last_index, last = None, Finding()
        found = await self._survey(manifest, last_index)
        if len(self._last_indexes) > PARTS_MAX:
            self._last_indexes.clear()
        self._last_indexes[volume] = Digest(manifest.index)
        has_damaged, unhashed = await asyncio.to_thread(self._compare_stamps, found.present)
        return last.may_lack or has_damaged or bool(found.absent), unhashed

    async def _survey(self, manifest: ImageManifest, checked_index: Digest | None) -> Survey:
        task = partial(survey, [str(each.objects) for each in await self._cas.disks.readable()])

        def submit() -> Task[Survey]:
            with ExitStack() as stack:
                files = [self._cas.open(Digest(manifest.index))]
                stack.callback(os.close, files[0])
                if checked_index is not None:
                    with suppress(BlobError):  # It may have gone as garbage.
                        files.append(self._cas.open(checked_index))
                        stack.callback(os.close, files[1])
                lane = Lane("checking blobs", manifest.volume or "")
                return POOL.submit(task, lane, descriptors=files)

        return await _result_of(await asyncio.to_thread(submit))

    def _compare_stamps(self, present: bytearray) -> tuple[bool, bytearray]:
        changed = []
        unhashed = bytearray()
        for key, stamp in paced(STAMPED_KEY.iter_unpack(present)):
            if self._cas.has_stamp(key, stamp, lately=True):
                continue
            if self._cas.has_stamp(key, stamp, lately=False):
                unhashed += key
            else:
                changed.append(digest(key.hex()))
        has_damaged, more = self._check_blobs(changed)
        return has_damaged, unhashed + more

    def _check_patch(self, patch: Patch) -> tuple[bool, bytearray]:
        nodes = Tree(self._images.patches.layer(patch)).walk()
        return self._check_blobs(node.digest for _, node in nodes if node.digest)

    def _check_blobs(self, names: Iterable[Digest]) -> tuple[bool, bytearray]:
        has_invalid = False
        unhashed = bytearray()
        for name in paced(names):
            if self._cas.invalid([name], is_wanted=False):
                has_invalid = True
            elif self._cas.unhashed([name]):
                unhashed += bytes.fromhex(hex_of(name))
        return has_invalid, unhashed


async def _result_of(task: Task[Survey]) -> Survey:
    try:
        return await asyncio.wrap_future(task.outcome)
    except asyncio.CancelledError:
        POOL.cancel(task)
        raise


def _unpacked(keys: bytearray) -> Iterator[Digest]:
    return (digest(key.hex()) for (key,) in KEY.iter_unpack(keys))
