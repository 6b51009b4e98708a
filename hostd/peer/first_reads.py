"""Traces for guests, which have no state: the lab keeps what a first start read (``fs.tracing``).

A thousand files that are missed one by one cost a thousand round trips to the lab. With a trace
they come in batches, while the container starts.

A guest must not learn what other images hold. So the lab compares a new image with its relatives,
and the guest gets only entries of its own image.
"""

from __future__ import annotations

import asyncio
import contextlib
from typing import TYPE_CHECKING, Annotated

import msgspec

from hostd.errors import ConnectionError, Error, InvalidError
from hostd.fs.fetching.trace_reads import Part, Reads, fits, parts_of, reads_of
from hostd.fs.recording import READS_MAX
from hostd.ids import HostId, ImageId
from hostd.log import get_logger

if TYPE_CHECKING:
    from hostd.fs import FileSystem, ImageStore
    from hostd.fs.tracing import Related, TraceBook
    from hostd.peer.peers import Peers

log = get_logger(__name__)

FIND, RECORD, RELATED = "traces.find", "traces.record", "traces.related"
TIMEOUT_S = 5.0
"""Only speed depends on a trace, and a container's start waits for it."""
RELATED_TIMEOUT_S = 60.0
"""The lab may have to fetch the indexes of the relatives, and no start waits for that."""


class Trace(msgspec.Struct, frozen=True, array_like=True):
    """The first reads of a function on an image; without them, the question for them."""

    image: Annotated[ImageId, msgspec.Meta(pattern=r"^im-[0-9a-z]{26}\Z")]
    function: Annotated[str, msgspec.Meta(max_length=1_000)]
    reads: Annotated[list[int], msgspec.Meta(max_length=READS_MAX)] = []
    is_own: bool = False
    """False: they are of another function of the image."""
    any_name: bool = False
    """In a question for related traces: those of other functions count too."""


def offer_traces(book: TraceBook, fs: FileSystem, images: ImageStore, peers: Peers) -> None:
    """In the lab: let guests read and write traces."""

    async def find(_guest: HostId, asked: Trace) -> Trace:
        reads, is_own = await book.find(asked.image, asked.function)
        return Trace(asked.image, asked.function, list(reads), is_own)

    def inherited(image: ImageId, traces: Related) -> Reads:
        parts: list[Part] = []
        for other, reads in traces:
            with contextlib.suppress(Error):
                parts += parts_of(images.open_index(other), reads)
        return reads_of(images.open_index(image), parts)

    async def related(_guest: HostId, asked: Trace) -> Trace:
        traces = await book.related(asked.image, asked.function, any_name=asked.any_name)
        if not traces:
            return Trace(asked.image, asked.function)
        await fs.have_index(asked.image)
        for other, _ in traces:
            with contextlib.suppress(Error):  # That image may have been deleted.
                await fs.have_index(other)
        reads = await asyncio.to_thread(inherited, asked.image, traces)
        return Trace(asked.image, asked.function, list(reads))

    async def record(_guest: HostId, trace: Trace) -> Trace:
        await fs.have_index(trace.image)
        # Every host that replays it would look at these places of the index.
        if not await asyncio.to_thread(lambda: fits(images.open_index(trace.image), trace.reads)):
            raise InvalidError(f"the trace names files that image {trace.image} does not have")
        await book.record(trace.image, trace.function, trace.reads)
        return Trace(trace.image, trace.function)

    peers.answer(FIND, Trace, find)
    peers.answer(RECORD, Trace, record)
    peers.answer(RELATED, Trace, related)


class LabTraces:
    """The ``TraceBook`` of a guest. Any host of the lab answers: each has the state."""

    def __init__(self) -> None:
        self._peers: Peers | None = None

    def offer(self, peers: Peers) -> None:
        """Ask over these connections from now on."""
        self._peers = peers

    async def find(self, image: ImageId, function: str) -> tuple[Reads, bool]:
        """The best trace there is, and whether it is this function's own."""
        try:
            found = await self._ask(FIND, Trace(image, function))
        except Error as error:
            log.info("the lab has sent no trace", image=image, why=str(error))
            return (), False
        return found.reads, found.is_own

    async def record(self, image: ImageId, function: str, reads: Reads) -> None:
        """Have the lab keep a trace."""
        await self._ask(RECORD, Trace(image, function, list(reads)))

    async def related(self, image: ImageId, function: str, *, any_name: bool) -> Related:
        """Return what the lab has found in related traces, as one trace of this same image."""
        question = Trace(image, function, any_name=any_name)
        try:
            found = await self._ask(RELATED, question, RELATED_TIMEOUT_S)
        except Error as error:
            log.info("the lab has sent no related trace", image=image, why=str(error))
            return ()
        return [(image, found.reads)] if found.reads else ()

    async def _ask(self, service: str, trace: Trace, timeout_s: float | None = None) -> Trace:
        if self._peers is None or not (lab := self._peers.lab):
            raise ConnectionError("no host of the lab is connected")
        limit_s = timeout_s or TIMEOUT_S
        return await self._peers.request(lab[0], service, trace, Trace, timeout_s=limit_s)
