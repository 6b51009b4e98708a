"""Content on several hosts: nothing is acknowledged that one lost machine could take away.

The leader has what it accepts, and before it says so it lets ``replicas - 1`` other hosts fetch it.
Which ones, rendezvous hashing decides: each item has its own order of hosts, and a host that comes
or goes moves only its own share (Thaler and Ravishankar, 1998). ``run`` repairs: it goes through
all that the state names and sees to it again whenever hosts have changed or one of them failed.

Guests never count: they get no copies, and what they make is brought to the lab (``take``).
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import math
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator
from typing import TYPE_CHECKING

import msgspec

from hostd.errors import BlobMissingError, ConflictError, Error, NotFoundError, StorageFullError
from hostd.fs.garbage import Needed
from hostd.ids import Digest, HostId, ImageId
from hostd.log import get_logger
from hostd.peer.exchange import from_guest
from hostd.peer.storage.external import ExternalStore
from hostd.store import EMPTIED

if TYPE_CHECKING:
    from hostd.fs import CAS, FileSystem
    from hostd.peer.cluster import Cluster
    from hostd.peer.peers import Peers

log = get_logger(__name__)

BRING = "content.bring"
BRING_TIMEOUT_S = 300.0
"""For one image: gigabytes over a slow network; blobs of uploads take milliseconds."""
REPAIR_S = 10.0
RETRY_S = 60.0
"""After a host could not bring something: its disk may be full."""
BLOBS_MAX = 1_000
"""Of one request."""
PARALLEL = 4
KNOWN_MAX = 100_000
"""Items of which is remembered who has them; whoever is asked again answers at once."""


class Content(msgspec.Struct, frozen=True, array_like=True):
    """What a host shall have whole."""

    images: list[ImageId]
    blobs: list[Digest]


class Copies:
    """Sees that content is on enough hosts. Use it from the event loop."""

    def __init__(
        self,
        cluster: Cluster,
        fs: FileSystem,
        cas: CAS,
        *,
        replicas: int,
        vault: ExternalStore | None = None,
        vault_counts: bool = False,
    ) -> None:
        """With ``vault_counts`` the vault is one of the replicas."""
        self._vault = vault
        self._vault_counts = vault is not None and vault_counts
        self._unsaved = Content([], [])
        """What the vault gets in the background."""
        self._is_unsaved = asyncio.Event()
        self._cluster = cluster
        self._fs = fs
        self._cas = cas
        self._replicas = replicas
        self._safe: dict[str, frozenset[HostId]] = {}
        """Which hosts said that they have an image or blob, besides this one; the latest last."""
        self._retry_at = math.inf
        """On the loop's clock: when to go through everything again after a failure."""
        self._slots = asyncio.Semaphore(PARALLEL)

    def offer(self, peers: Peers) -> None:
        """Let others have content brought here."""
        peers.answer(BRING, Content, self._bring)

    async def take(
        self, guest: HostId, *, images: Collection[ImageId] = (), blobs: Collection[Digest] = ()
    ) -> None:
        """Return when what a guest has made is on this host's disk, and then as ``secure`` does.

        Raises:
            Error: some of it did not arrive, or is not what its name says.
        """
        with from_guest(guest):
            for image in images:
                await self._fs.have_index(image, is_suspect=True)
                await self._fs.complete_image(image)
            for d in blobs:
                await self._fs.have_blob(d)
        await asyncio.to_thread(self._cas.sync)
        await self.secure(images=images, blobs=blobs)

    async def _bring(self, _host: HostId, wanted: Content) -> Content:
        async with self._slots:
            got = Content([], [])
            for image in wanted.images:
                with _unless_lost(image):
                    await self._fs.have_index(image)
                    await self._fs.prepare_image(image)
                    await self._fs.complete_image(image)
                    got.images.append(image)
            for d in wanted.blobs:
                with _unless_lost(d):
                    await self._fs.have_blob(d)
                    got.blobs.append(d)
            await asyncio.to_thread(self._cas.sync)
        return got

    async def secure(
        self,
        *,
        images: Collection[ImageId] = (),
        blobs: Collection[Digest] = (),
        copies: int | None = None,
    ) -> list[Error]:
        """Return when enough hosts have it; at once on a host that is alone.

        With too few hosts there it returns as well: work must go on, and ``run`` makes up for it.

        Args:
            images: with all of their blobs.
            blobs: of uploads and results.
            copies: on other hosts; None: one less than ``replicas``, since this one has it too, and
                another one less when the vault counts.

        Returns:
            Why some hosts did not take theirs.
        """
        if not self._vault_counts:
            self._save_later(images, blobs)
        elif (error := await self._save(Content([*images], [*blobs]))) is not None:
            return [error]
        peers = self._cluster.peers
        if peers is None or not peers.lab:
            return []
        parts: dict[HostId, Content] = {}
        for kind, items in enumerate((images, blobs)):
            for item in items:
                hosts = self._hosts_of(item, peers.lab, copies)
                if not hosts <= self._safe.get(item, frozenset()):
                    for host_id in hosts:
                        part = parts.setdefault(host_id, Content([], []))
                        (part.images, part.blobs)[kind].append(item)  # type: ignore[arg-type]
        async with asyncio.TaskGroup() as tasks:
            asked = [
                tasks.create_task(self._ask(peers, host_id, part))
                for host_id, part in parts.items()
            ]
        return [error for task in asked if (error := task.result()) is not None]

    async def hand_over(self, needed: Needed) -> None:
        """Have all that the state names on other hosts, as if this one were not there.

        Raises:
            ConflictError: some of it could not be copied.
        """
        peers = self._cluster.peers
        if peers is None or not self._hosts_of("", peers.lab, 1):
            raise ConflictError(
                "no other host is there that could take the content of this one",
                hint="hostctl host list shows why: unreachable, or being drained",
            )
        self._safe.clear()  # They may have deleted some of it since, because it was here.
        # Build steps too: without them every image would be built from its beginning.
        everything = Needed(needed.images | needed.cached_images, needed.blobs)
        if errors := await self._secure_all(everything, copies=self._replicas):
            raise ConflictError(
                f"other hosts could not take all content of this one: {errors[0]}",
                hint="see to that, then try again; what was copied stays there",
            )

    async def _secure_all(self, needed: Needed, *, copies: int | None) -> list[Error]:
        errors = []
        for image in needed.images:
            errors += await self.secure(images=[image], copies=copies)
        blobs = sorted(needed.blobs)
        for start in range(0, len(blobs), BLOBS_MAX):
            errors += await self.secure(blobs=blobs[start : start + BLOBS_MAX], copies=copies)
        return errors

    async def put(self, data: bytes) -> Digest:
        """Store bytes, here and on the others that should have them."""
        digest = await asyncio.to_thread(self._cas.put_bytes, data)
        await self.secure(blobs=[digest])
        return digest

    async def get(self, digest: Digest) -> bytes:
        """The bytes of a blob, fetched when this host lacks it.

        Raises:
            BlobMissingError: no host has it.
        """
        await self._fs.have_blob(digest)
        return await asyncio.to_thread(self._cas.read, digest)

    async def _ask(self, peers: Peers, host_id: HostId, wanted: Content) -> Error | None:
        try:
            got = await peers.request(host_id, BRING, wanted, Content, timeout_s=BRING_TIMEOUT_S)
        except Error as error:
            log.warning("content has too few copies", host=host_id, why=str(error))
            retry_at = asyncio.get_running_loop().time() + RETRY_S
            self._retry_at = min(self._retry_at, retry_at)
            return error
        for item in (*got.images, *got.blobs):
            self._safe[item] = self._safe.pop(item, frozenset()) | {host_id}
        while len(self._safe) > KNOWN_MAX:
            del self._safe[next(iter(self._safe))]
        return None

    def _hosts_of(
        self, item: str, connected: Iterable[HostId], copies: int | None
    ) -> frozenset[HostId]:
        """Those of the other hosts that should have it."""
        rows = self._cluster.hosts
        there = [each for each in connected if each in rows and rows[each].state not in EMPTIED]
        ranked = sorted(there, key=lambda host_id: _weight(host_id, item))
        if copies is None:
            copies = max(0, self._replicas - 1 - self._vault_counts)
        return frozenset(ranked[:copies])

    async def run(self, needed: Callable[[], Awaitable[Needed]]) -> None:
        """Repair for ever. Runs on the leader."""
        seen: tuple[HostId, ...] = ()
        while True:
            await asyncio.sleep(REPAIR_S)
            peers = self._cluster.peers
            connected = peers.lab if peers is not None else ()
            if connected == seen and asyncio.get_running_loop().time() < self._retry_at:
                continue
            self._retry_at = math.inf
            await self._secure_all(await needed(), copies=None)
            seen = connected

    def _save_later(self, images: Iterable[ImageId], blobs: Iterable[Digest]) -> None:
        if self._vault is not None:
            self._unsaved.images.extend(images)
            self._unsaved.blobs.extend(blobs)
            self._is_unsaved.set()

    async def _save(self, content: Content) -> Error | None:
        """Bring it to the vault; why that could not be."""
        assert self._vault is not None
        try:
            for image in content.images:
                await self._fs.complete_image(image)
            for d in content.blobs:
                await self._fs.have_blob(d)
            names: list[str] = [*content.blobs, *content.images]
            for image in content.images:
                names += await asyncio.to_thread(list, self._fs._images.blobs(image))
            await self._vault.save(set(names) - await self._vault.confirm(names))
        except OSError as error:
            return StorageFullError(f"{self._vault.name} does not take content: {error}")
        except Error as error:
            log.warning("the bucket lacks content", why=str(error))
            return error
        return None

    async def fill_vault(self, needed: Callable[[], Awaitable[Needed]]) -> None:
        """Bring everything to the vault, and then what is new, for ever. Runs on the leader."""
        if self._vault is None:
            return
        everything = await needed()
        self._save_later(everything.images, everything.blobs)
        while True:
            await self._is_unsaved.wait()
            self._is_unsaved.clear()
            content, self._unsaved = self._unsaved, Content([], [])
            if await self._save(content) is not None:
                self._save_later(content.images, content.blobs)
                await asyncio.sleep(RETRY_S)


@contextlib.contextmanager
def _unless_lost(item: str) -> Iterator[None]:
    """What no host has must not keep the rest from being copied."""
    try:
        yield
    except (BlobMissingError, NotFoundError) as error:
        log.warning("content is on no host", item=item, why=str(error))


def _weight(host_id: HostId, item: str) -> bytes:
    return hashlib.blake2b(f"{host_id} {item}".encode(), digest_size=8).digest()
