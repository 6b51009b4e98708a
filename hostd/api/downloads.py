"""Sends a download from the host that the client has reached, so that it passes no other link.

That host asks the leader as for any request, and offers to send the files itself. The leader checks
the caller's rights, finds the files, and answers with their description. The host then reads them
from their holders, and checks them as the leader would.
"""

from __future__ import annotations

import asyncio
import stat
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

import msgspec
from aiohttp import ClientResponse, web

from hostd.api.auth.admission import warn
from hostd.api.file_stream import StoredFile, send_content, send_files
from hostd.api.forwarding import REFER, Forwarder, wants_referral
from hostd.control.storage.leases import Lease, Leases
from hostd.errors import BlobError
from hostd.fs import Node
from hostd.fs.fetching.away import HolderAwayError
from hostd.fs.streaming.reader import ContentReader
from hostd.fs.tree import Piece
from hostd.ids import Digest, HostId
from hostd.proxy import BEGUN

FILES: Final = "files"
"""With this value of ``REFER``, a host offers to send the files that the leader describes."""
DESCRIPTION: Final = "application/x-hostd-download"
"""The media type of such a description, which only hosts see."""


class _File(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A file's record for the client, and where its content is."""

    record: dict[str, Any]
    size: int
    digest: Digest | None
    inline: bytes | None
    pieces: tuple[Piece, ...]

    @classmethod
    def of(cls, record: object, node: Node) -> _File:
        return cls(msgspec.to_builtins(record), node.size, node.digest, node.inline, node.pieces)

    def node(self) -> Node:
        return Node(
            mode=stat.S_IFREG,
            size=self.size,
            digest=self.digest,
            inline=self.inline,
            pieces=self.pieces,
        )


class _Description(msgspec.Struct, frozen=True, kw_only=True):
    """What the leader has allowed a client to download."""

    files: list[_File]
    reached: Sequence[HostId]
    """The hosts to which the leader is connected."""
    lease: Lease | None = None
    is_batch: bool = False
    """Otherwise the answer is a part of one file, with these headers."""
    headers: Mapping[str, str] = {}
    start: int = 0
    end: int | None = None


class _DescribedError(Exception):
    """Stops the proxy before it passes a description on to the client."""

    def __init__(self, body: bytes, warning: str) -> None:
        self.body = body
        self.warning = warning


@dataclass(frozen=True)
class Downloads:
    """Answers the routes with ``sends_files``, on the leader and on the host that asks it."""

    reader: ContentReader
    leases: Leases
    forwarder: Forwarder

    async def send_content(
        self,
        request: web.Request,
        node: Node,
        headers: Mapping[str, str],
        *,
        start: int = 0,
        end: int | None = None,
    ) -> web.StreamResponse:
        """Answer with the bytes of one file, or with its description."""
        if not _is_offered(request):
            return await send_content(self.reader, request, node, headers, start=start, end=end)
        described = _Description(
            files=[_File.of({}, node)],
            reached=self._reached(),
            headers=headers,
            start=min(start, node.size),
            end=None if end is None else min(end, node.size),
        )
        return web.Response(body=msgspec.msgpack.encode(described), content_type=DESCRIPTION)

    async def send_files(
        self, request: web.Request, files: Sequence[StoredFile], lease: Lease | None
    ) -> web.StreamResponse:
        """Answer with many files, or with their description. The lease lasts while they go."""
        if not _is_offered(request):
            send = partial(send_files, self.reader, request, files)
            return await (send() if lease is None else self.leases.during(lease, send))
        reached = self._reached()
        if lease is not None:
            await self.leases.renew(lease)

        def describe() -> bytes:
            found = [_File.of(*each) for each in files]
            described = _Description(files=found, reached=reached, lease=lease, is_batch=True)
            return msgspec.msgpack.encode(described)

        return web.Response(body=await asyncio.to_thread(describe), content_type=DESCRIPTION)

    async def ask_leader(self, request: web.Request, leader: HostId) -> web.StreamResponse:
        """Send what the leader describes, or pass on any other answer of it."""
        await request.read()  # The leader may be asked twice.
        try:
            return await self.forwarder.forward(
                request, leader, more={REFER: FILES}, inspect=_take_description
            )
        except _DescribedError as answer:
            described = msgspec.msgpack.decode(answer.body, type=_Description)
            if answer.warning:
                warn(request, answer.warning)
        try:
            return await self._send(request, described)
        except (BlobError, HolderAwayError) as error:
            # The leader may have a source that this host lacks, or reach a holder that it does not.
            is_cut_off = not all(map(self.forwarder.reaches, described.reached))
            if request.get(BEGUN) or not (is_cut_off or isinstance(error, BlobError)):
                raise
        return await self.forwarder.forward(request, leader)

    async def _send(self, request: web.Request, described: _Description) -> web.StreamResponse:
        if described.is_batch:
            files = await asyncio.to_thread(
                lambda: [StoredFile(each.record, each.node()) for each in described.files]
            )
            send = partial(send_files, self.reader, request, files)
            lease = described.lease
            return await (send() if lease is None else self.leases.during(lease, send))
        node, start, end = described.files[0].node(), described.start, described.end
        return await send_content(
            self.reader, request, node, described.headers, start=start, end=end
        )

    def _reached(self) -> Sequence[HostId]:
        peers = self.forwarder.cluster.peers
        return () if peers is None else peers.lab


def _is_offered(request: web.Request) -> bool:
    return wants_referral(request) and request.headers[REFER] == FILES


async def _take_description(answer: ClientResponse) -> None:
    if answer.content_type == DESCRIPTION:
        raise _DescribedError(await answer.read(), answer.headers.get("Hostd-Warning", ""))
