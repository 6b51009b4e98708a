"""Decides who may name content by its checksum. Knowing a checksum gives no right to the bytes.

A person may name what they have uploaded, and what they could read anyway. For them, all other
content is absent: their client sends it, and the store keeps it once as always.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Collection, Iterable
from dataclasses import dataclass, field

from aiohttp import web

from hostd.api.auth.admission import caller_of
from hostd.api.auth.ownership import is_exempt, may_access, may_use
from hostd.api.auth.unix_identity import author_of, is_admin
from hostd.build.ownership import thing_of
from hostd.control.access.tree_search import TreeSearch
from hostd.errors import NotFoundError
from hostd.functions import Scheduler
from hostd.ids import ImageId
from hostd.model import Value
from hostd.store import Store

SHOWN_MAX = 20_000
CONFIRMED_MAX = 100_000
ENTRIES_MIN, ENTRIES_MAX, BYTES_PER_ENTRY = 5_000, 2_000_000, 16
"""A search that only saves an upload reads more entries of trees the more bytes it can save."""
ENTRIES_OF_JOB = 500
"""The state does not count the files of jobs, so this stands for each of their layers."""


@dataclass(frozen=True)
class ContentAccess:
    """Applies that rule."""

    store: Store
    dispatcher: Scheduler
    search: TreeSearch
    _shown: OrderedDict[str, set[str]] = field(default_factory=OrderedDict)
    """The dicts and queues from which each of the latest large values was read."""
    _confirmed: dict[str, str] = field(default_factory=dict)
    """The uploaders of names that a client has just asked about, and is about to use."""

    def note_shown(self, object_id: str, values: Iterable[Value | None]) -> None:
        """Let the readers of a dict or queue fetch these values, even if they are replaced."""
        for blob in (each.blob for each in values if each is not None and each.blob):
            self._shown.setdefault(blob, set()).add(object_id)
            self._shown.move_to_end(blob)
        while len(self._shown) > SHOWN_MAX:
            self._shown.popitem(last=False)

    async def check(self, request: web.Request, names: Collection[str]) -> None:
        """Raise the same NotFoundError for hidden and for absent content."""
        if hidden := await self.hidden(request, names):
            raise NotFoundError(
                f"content {min(hidden)} was not uploaded",
                hint="PUT /api/v1/blobs/{digest} what POST /api/v1/blobs/missing names",
            )

    async def usable(self, request: web.Request, names: Collection[str]) -> dict[str, str]:
        """Return the names that who asks may use, each with the quickest name to find it by."""
        if is_admin(request):
            return {name: name for name in names}
        uploader = await self.store.user_names.cache_key(author_of(request))
        uploads = await self.store.uploaders.sent_by(uploader, names)
        own: dict[str, str] = {name: blob for name, blob in uploads.items() if blob is not None}
        if len(self._confirmed) + len(own) > CONFIRMED_MAX:
            self._confirmed.clear()
        self._confirmed.update(dict.fromkeys(own, uploader))
        rest = {name for name, blob in uploads.items() if blob is None}
        rest.update(name for name in names if name.startswith("blake3:"))
        rest -= await self.hidden(request, rest, can_be_sent=True)
        return own | {name: name for name in rest}

    async def hidden(
        self, request: web.Request, names: Collection[str], *, can_be_sent: bool = False
    ) -> set[str]:
        """Return the names that must count as absent for who asks.

        Args:
            can_be_sent: the client has the bytes, so a long search for small files is not worth it.
        """
        if is_admin(request):
            return set()
        blobs = {each for each in names if each.startswith("blake3:")}
        shown = [(blob, holder) for blob in blobs for holder in self._shown.get(blob, ())]
        blobs -= await self._in_readable_objects(request, shown)
        # Operators may read all that was uploaded, but not the homes, which have only BLAKE3 names.
        sha256s = [] if is_exempt(request) else [e for e in names if e.startswith("sha256:")]
        if not (blobs or sha256s):
            return set()
        uploader = await self.store.user_names.cache_key(author_of(request))
        if blobs:
            blobs -= await self.store.uploaders.blobs_sent_by(uploader, blobs)
        if blobs:
            blobs -= await self._in_readable_objects(
                request, await self.store.uploaders.holders_of(blobs)
            )
        sha256s = [each for each in sha256s if self._confirmed.pop(each, None) != uploader]
        others = await self.store.uploaders.not_sent_by(uploader, sha256s)
        hidden = blobs.union(others)
        sought = {name: str(each.digest) for name, each in others.items() if each is not None}
        sought |= {blob: blob for blob in blobs}
        if not sought:
            return hidden
        entries = ENTRIES_MAX
        if can_be_sent:
            size_bytes = sum(each.size_bytes for each in others.values() if each is not None)
            entries = min(entries, ENTRIES_MIN + size_bytes // BYTES_PER_ENTRY)
        found = await self._code_of_apps(author_of(request))
        rest = set(sought.values()) - found
        found |= await self.search.find(rest, await self._readable(request), entries)
        return {name for name in hidden if sought.get(name) not in found}

    async def _in_readable_objects(
        self, request: web.Request, held: Collection[tuple[str, str]]
    ) -> set[str]:
        """Return the blobs that are values of a dict or queue that who asks may read.

        Args:
            held: pairs of a blob and the id of an object. Without an id, the value has been taken
                out within the last minutes, and only the answer to its taker names it.
        """
        readable = {""}
        for object_id in {each for _, each in held if each}:
            row = await self.store.objects.find(object_id)
            if row is None or may_use(request, row):
                readable.add(object_id)
        return {blob for blob, object_id in held if object_id in readable}

    async def _code_of_apps(self, owner: str) -> set[str]:
        """Return the blobs of a person's deployed and detached apps."""
        blobs = set()
        for row in await self.store.apps.live():
            if row.owner == owner:
                code = await self.store.apps.definition(row.id, row.version)
                blobs |= {file.digest for files in code.sources for file in files if file.digest}
                blobs |= {each.serialized for each in code.functions if each.serialized}
        return blobs

    async def _readable(self, request: web.Request) -> dict[ImageId, int]:
        """Return trees that who asks may read, with their sizes. Their own come first."""
        person, caller = author_of(request), caller_of(request)
        environment = self.dispatcher.function_of(caller).environment if caller else None
        newest = await self.store.uploaders.newest_versions()
        rows = await self.store.objects.all("volume", environment)
        volumes = [row for row in rows if row.id in newest and may_use(request, row)]
        layers = await self.store.uploaders.job_layers(person)
        makers = await self.store.image_owners.makers()
        return {
            **dict(newest[row.id] for row in volumes if row.owner_name == person),
            **dict.fromkeys(layers, ENTRIES_OF_JOB),
            **dict(newest[row.id] for row in volumes),
            **{
                row.id: row.entries
                for row in await self.store.images.all()
                if may_access(request, thing_of(row.id, makers.get(row.id, ())), "read")
            },
        }
