"""One log as keys of etcd, and the requests that read and change them.

    <log>/log/<first index>/<offset>   the writer's schema and a batch of entries, in msgpack
    <log>/now/head                     where the log ends; each append compares and moves it
    <log>/now/leader                   who leads, under a lease; each append compares it
    <log>/parts/<first index>/<hash>   the beginning of a batch that is too large for one request

Only present values are read, never an earlier revision, so etcd may compact at any time.
The names are in an order that lets one range request read batches, head and leader of one moment.
"""

from __future__ import annotations

import contextlib
import hashlib
from collections.abc import Sequence
from dataclasses import dataclass

import msgspec

from hostd.errors import (
    ConnectionError,
    InternalError,
    NotFoundError,
    PayloadTooLargeError,
    VersionMismatchError,
)
from hostd.migrations.commands import translated_batch
from hostd.store.disk import chain_of
from hostd.store.etcd.gateway import Answer, Gateway, Pair, Streamed
from hostd.store.raft import Entry
from hostd.store.schema import SCHEMA_VERSION

PART_BYTES = 2**19
"""Of one request; etcd takes 1.5 MiB unless it is told otherwise. Halved when it refuses."""
PART_BYTES_MIN = 2**12
PAGE_MIN, PAGE_MAX = 2, 64
"""Keys of one read. etcd cannot limit its bytes, so the number follows the sizes that came."""
TRIM_PAGE = 5_000
KEY_BYTES = 512
"""What a batch costs in etcd beside its entries, roughly."""


class Head(msgspec.Struct, frozen=True):
    """The end of the log."""

    index: int
    chain: bytes
    offset: int = 0
    """Bytes that were ever appended."""
    lost: str = ""
    """Set by a host that has applied more than etcd holds; nothing is appended any more."""


class Leader(msgspec.Struct, frozen=True):
    """Who may append."""

    member: str
    term: int


class Stored(msgspec.Struct, frozen=True):
    """The value of a batch's key: ``parts`` and ``rest`` together are its entries."""

    first: int
    before: bytes
    after: bytes
    parts: list[str]
    rest: bytes


@dataclass(frozen=True, slots=True)
class Batch:
    """Entries that were appended together; hosts apply them together."""

    first: int
    before: bytes
    """The chain of the entry before them."""
    after: bytes
    entries: Sequence[Entry]

    @classmethod
    def of(cls, first: int, before: bytes, entries: Sequence[Entry]) -> Batch:
        """The batch of these entries."""
        chain = before
        for index, entry in enumerate(entries, first):
            chain = chain_of(chain, index, entry.term, entry.data)
        return cls(first, before, chain, entries)

    def head_after(self, head: Head) -> Head:
        """The end of the log with this batch."""
        size = KEY_BYTES + sum(len(entry.data) for entry in self.entries)
        return Head(head.index + len(self.entries), self.after, head.offset + size)


@dataclass(frozen=True, slots=True, kw_only=True)
class Reading:
    """The log at one moment. While more batches follow, it has neither head nor leader."""

    batches: list[Pair]
    has_more: bool
    head: Head | None
    leader: Leader | None
    leader_key: Pair
    revision: int


class Keys:
    """The keys of one log."""

    def __init__(self, gateway: Gateway, name: str) -> None:
        self.name = name
        self._gateway = gateway
        self._head, self._leader = self._key("now/head"), self._key("now/leader")
        self._part_bytes = PART_BYTES
        self._page = PAGE_MIN
        self.watched = self._key("log/"), self._key("now0")
        """The range of batches, head and leader."""

    def _key(self, rest: str) -> bytes:
        return f"{self.name}/{rest}".encode()

    async def _ask(self, path: str, **request: object) -> Answer:
        return await self._gateway.ask(path, request, Answer)

    # --- reading ----------------------------------------------------------------------------------

    def is_batch(self, pair: Pair) -> bool:
        """Whether a key of ``watched`` was given a batch."""
        return bool(pair.value) and pair.key < self._head

    def first_of(self, pair: Pair) -> int:
        """The index at which the batch of this key begins."""
        return int(pair.key.split(b"/")[-2])

    def is_leader(self, pair: Pair) -> bool:
        """Whether it is the leader's key."""
        return pair.key == self._leader

    async def read(self, first: int) -> Reading:
        """The log from this index on. Linearizable."""
        key = self._key(f"log/{first:020}")
        page, self._page = self._page, PAGE_MIN  # If it fails, it may have been too large.
        answer = await self._ask("kv/range", key=key, range_end=self.watched[1], limit=page)
        is_small = sum(len(pair.value) for pair in answer.kvs) < PART_BYTES
        self._page = min(2 * page, PAGE_MAX) if is_small else max(page // 2, PAGE_MIN)
        pairs = {} if answer.more else {pair.key: pair for pair in answer.kvs}
        head, leader = pairs.get(self._head), pairs.get(self._leader)
        try:
            return Reading(
                batches=[pair for pair in answer.kvs if self.is_batch(pair)],
                has_more=answer.more,
                head=msgspec.json.decode(head.value, type=Head) if head else None,
                leader=msgspec.json.decode(leader.value, type=Leader) if leader else None,
                leader_key=leader or Pair(self._leader),
                revision=answer.header.revision,
            )
        except msgspec.DecodeError as error:
            raise _damaged(self._key("now/"), str(error)) from error

    async def batch(self, pair: Pair) -> Batch:
        """The batch of a key, with its parts.

        Raises:
            ConnectionError: it was deleted meanwhile, or etcd does not answer.
            VersionMismatchError: it was written for a later schema. This host then neither follows
                the log nor takes the lead, and waits for the upgrade.
            InternalError: it is damaged.
        """
        try:
            schema, content = msgspec.msgpack.decode(
                translated_batch(pair.value), type=tuple[int, msgspec.Raw]
            )
            if schema > SCHEMA_VERSION:
                raise VersionMismatchError(
                    f"the lab's state has schema {schema}, this hostd knows up to {SCHEMA_VERSION}",
                    hint="the leader upgrades this host; see hostctl upgrade status",
                )
            stored = msgspec.msgpack.decode(content, type=Stored)
            data = b"".join([await self._part(stored.first, name) for name in stored.parts])
            entries = msgspec.msgpack.decode(data + stored.rest, type=list[Entry])
        except msgspec.DecodeError as error:
            raise _damaged(pair.key, str(error)) from error
        batch = Batch.of(stored.first, stored.before, entries)
        if batch.after != stored.after:
            raise _damaged(pair.key, "it does not match its checksum")
        return batch

    async def _part(self, first: int, name: str) -> bytes:
        found = (await self._ask("kv/range", key=self._key(f"parts/{first:020}/{name}"))).kvs
        if not found:
            raise ConnectionError(f"a part of log entry {first} is not in etcd any more")
        return found[0].value

    # --- writing ----------------------------------------------------------------------------------

    async def begin(self, head: Head) -> None:
        """Make the log, empty."""
        await self._if([_unchanged(Pair(self._head))], [_put(self._head, head)])

    async def take_lead(self, seen: Reading, leader: Leader, lease: int, batch: Batch) -> None:
        """Lead, with the term's first entry, unless the log or its leader are not as seen."""
        assert seen.head is not None
        await self._if(
            [_unchanged(seen.leader_key), _equal(self._head, seen.head)],
            [_put(self._leader, leader, lease), *await self._appending(seen.head, batch, [])],
        )

    async def append(self, leader: Leader, head: Head, batch: Batch) -> bool:
        """Append behind this head, once however often it is called; False: the lead is lost."""
        fence = [_equal(self._leader, leader), _equal(self._head, head)]
        while True:
            try:
                if await self._if(fence, await self._appending(head, batch, fence)):
                    return True
            except PayloadTooLargeError:
                if self._part_bytes <= PART_BYTES_MIN:
                    raise
                self._part_bytes //= 2
            else:
                # An earlier request may have done it, whose answer was lost.
                return await self._if([_equal(self._head, batch.head_after(head))], [])

    async def _appending(self, head: Head, batch: Batch, fence: list[object]) -> list[object]:
        """Write the parts of a batch; the writes that then append it."""
        rest, size, names = memoryview(msgspec.msgpack.encode(batch.entries)), self._part_bytes, []
        while len(rest) > size:
            part, rest = bytes(rest[:size]), rest[size:]
            names.append(hashlib.blake2b(part, digest_size=16).hexdigest())
            key = self._key(f"parts/{batch.first:020}/{names[-1]}")
            await self._if(fence, [_put(key, part)])  # If it fails, so does the append.
        stored = Stored(batch.first, batch.before, batch.after, names, bytes(rest))
        key = self._key(f"log/{batch.first:020}/{head.offset}")
        value = msgspec.msgpack.encode((SCHEMA_VERSION, stored))
        return [_put(key, value), _put(self._head, batch.head_after(head))]

    async def halt(self, head: Head, why: str) -> None:
        """Let nobody append behind this head."""
        halted = msgspec.structs.replace(head, lost=why)
        await self._if([_equal(self._head, head)], [_put(self._head, halted)])

    async def _if(self, conditions: list[object], writes: list[object]) -> bool:
        return (await self._ask("kv/txn", compare=conditions, success=writes)).succeeded

    async def trim(self, *, index: int, offset: int) -> bool:
        """Delete batches that end before this index or offset, but the last; False: more remain."""
        begin, end = self._key("log/"), self._key("log0")
        found = await self._ask(
            "kv/range", key=begin, range_end=end, keys_only=True, limit=TRIM_PAGE
        )
        places = [pair.key.removeprefix(begin).split(b"/") for pair in found.kvs]
        firsts = [int(first) for first, at in places if int(first) <= index or int(at) <= offset]
        if len(firsts) > 1:
            for kind in ("log", "parts"):
                key, before = self._key(f"{kind}/"), self._key(f"{kind}/{firsts[-1]:020}")
                await self._ask("kv/deleterange", key=key, range_end=before)
        return len(firsts) < TRIM_PAGE

    async def compact(self, revision: int) -> None:
        """Have etcd forget the history of all its keys before this revision."""
        with contextlib.suppress(NotFoundError):  # Somebody else was first.
            await self._ask("kv/compaction", revision=revision)

    # --- leases -----------------------------------------------------------------------------------

    async def grant(self, ttl_s: int) -> int:
        """A new lease; etcd may let it live longer."""
        return (await self._ask("lease/grant", TTL=ttl_s)).lease

    async def renew(self, lease: int) -> int:
        """Keep a lease; for how many seconds, 0 when it has ended."""
        endpoint = self._gateway.endpoint
        told = await self._gateway.ask("lease/keepalive", {"ID": lease}, Streamed[Answer])
        if told.result is None:
            self._gateway.leave(endpoint)
            raise ConnectionError(f"etcd did not renew the lease: {told.error.get('message')}")
        return told.result.ttl_s

    async def revoke(self, lease: int) -> None:
        """End a lease, and with it the lead."""
        with contextlib.suppress(NotFoundError):
            await self._ask("lease/revoke", ID=lease)


def _encoded(value: object) -> bytes:
    return value if isinstance(value, bytes) else msgspec.json.encode(value)


def _put(key: bytes, value: object, lease: int = 0) -> object:
    return {"request_put": {"key": key, "value": _encoded(value), "lease": lease}}


def _equal(key: bytes, value: object) -> object:
    return {"key": key, "target": "VALUE", "value": _encoded(value)}


def _unchanged(pair: Pair) -> object:
    """The revision of a key that does not exist is 0."""
    return {"key": pair.key, "target": "MOD", "mod_revision": pair.mod_revision}


def _damaged(key: bytes, why: str) -> InternalError:
    return InternalError(
        f"{key.decode()} in etcd is damaged: {why}", hint="hostd recover begins a new log"
    )
