"""Reads what one host has of attempts' logs: its own logs, and its copies of others'.

The times of an attempt's lines rise strictly, so a reader's place is a time, which means the same
in every copy. Whoever asks has checked the reader's rights; only hosts of the lab may ask.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from typing import Final

import msgspec

from hostd.agent.logs.holder import CopyHolder
from hostd.agent.logs.sender import CopySender
from hostd.errors import Error, PayloadTooLargeError
from hostd.ids import HostId, is_guest
from hostd.log import get_logger
from hostd.model import LogLine
from hostd.peer import Channel, Cluster, Peers
from hostd.runtime.logs.logread import PAGE_BYTES, Cursor, Lines, weight_of
from hostd.runtime.logs.logstore import LogStore, WrittenLog, last_lines_of

log = get_logger(__name__)

SERVICE: Final = "logs.read"
SILENCE_S: Final = 10.0
"""A host that sends nothing for so long counts as not answering."""
SEARCH_S: Final = 120.0
"""Once its disk has answered, a host may search its logs for so long."""
MESSAGE_BYTES: Final = 256 * 1024
GUEST_ANSWER_BYTES_MAX: Final = 2**30


class Question(msgspec.Struct, frozen=True):
    """Asks for the last lines of some containers, or for a page of their next ones."""

    after_us: dict[str, int]
    """Names the containers. Without ``last``, the lines after these times are wanted."""
    last: Lines | None = None
    followed: frozenset[str] = frozenset()
    """With ``last``, the reader wants to know the times at which these logs end."""
    wait_s: float = 0.0
    """Without ``last``, the host waits so long for a line of a container that runs there."""


class Answer(msgspec.Struct):
    """What one host, or several together, have found."""

    lines: list[LogLine] = []
    sizes: dict[str, int] = {}
    """This holds the size of each log that was found."""
    ends_us: dict[str, int] = {}
    is_partial: bool = False
    """The page was full before all containers had been read."""
    has_waited: bool = False

    def add(self, other: Answer, asked: Question) -> None:
        """Add what another answer says about the containers that were asked for."""
        self.lines += [each for each in other.lines if each.container_id in asked.after_us]
        for own, others in ((self.sizes, other.sizes), (self.ends_us, other.ends_us)):
            for name in others.keys() & asked.after_us.keys():
                own[name] = max(own.get(name, 0), others[name])
        self.is_partial |= other.is_partial
        self.has_waited |= other.has_waited


class LogAccess:
    """Both sides of the service. Everything runs on the event loop."""

    def __init__(
        self, cluster: Cluster, logs: LogStore, holder: CopyHolder, sender: CopySender
    ) -> None:
        self._cluster = cluster
        self._logs = logs
        self._holder = holder
        self._sender = sender

    def offer(self, peers: Peers) -> None:
        """Answer the readers on other hosts."""
        peers.serve(SERVICE, self._serve)

    @property
    def host_id(self) -> HostId:
        """This host."""
        return self._cluster.host_id

    def lab(self) -> list[HostId]:
        """Return this host and the lab's connected ones."""
        return [self.host_id, *(self._cluster.peers.lab if self._cluster.peers else ())]

    async def ask(self, host_id: HostId, question: Question) -> Answer | None:
        """Return a host's answer, or None if it has given none."""
        try:
            if host_id == self.host_id:
                async with asyncio.timeout(SILENCE_S):
                    logs, answer = await self._find(question)
                return await self._read(logs, question, answer)
            if (peers := self._cluster.peers) is not None:
                return await _ask_through(peers.open(host_id, SERVICE), question)
        except (Error, OSError, msgspec.DecodeError) as error:
            log.debug("a host has not answered for a log", host=host_id, why=repr(error))
        return None

    async def _serve(self, channel: Channel) -> None:
        question = msgspec.msgpack.decode(await channel.receive() or b"", type=Question)
        logs, answer = await self._find(question)
        await channel.send(msgspec.msgpack.encode(Answer()))  # It shows that the disk answers.
        for part in _messages(await self._read(logs, question, answer)):
            await channel.send(msgspec.msgpack.encode(part))
            await asyncio.sleep(0)

    async def _find(self, question: Question) -> tuple[dict[str, WrittenLog], Answer]:
        """Return the logs that have to be read, and the answer without their lines."""
        own, answer, names = self._logs, Answer(), question.after_us

        def fresh() -> list[str]:
            return [name for name, at_us in names.items() if own.may_have_lines_after(name, at_us)]

        if question.last is not None:
            self._sender.send_now()  # What a person has seen should outlast this host.
        elif question.wait_s and not fresh() and any(map(own.has_writer, names)):
            await own.wait_line(names, timeout_s=question.wait_s)
            answer.has_waited = True
        logs = await own.written(fresh())
        answer.sizes = {name: size for name in names if (size := own.size_of(name))}
        for name, copy in self._holder.written(names).items():
            if copy.size > answer.sizes.get(name, 0):
                logs[name], answer.sizes[name] = copy, copy.size
        return logs, answer

    async def _read(
        self, logs: dict[str, WrittenLog], question: Question, answer: Answer
    ) -> Answer:
        if logs:
            async with asyncio.timeout(SEARCH_S):
                await asyncio.to_thread(_add_lines, logs, question, answer)
        return answer


def _add_lines(logs: dict[str, WrittenLog], question: Question, answer: Answer) -> None:
    if question.last is not None:
        for name in question.followed.intersection(logs):
            for line in last_lines_of([logs[name]], Lines(count=1)):
                answer.ends_us[name] = line.at_us
        # The later logs come first, so that the earlier ones are left after their last line.
        answer.lines = last_lines_of(reversed(logs.values()), question.last)
        return
    size = 0
    for name in sorted(logs, key=question.after_us.__getitem__):
        if size >= PAGE_BYTES:
            answer.is_partial = True
            return
        lines, _ = logs[name].read_on(Cursor(0, question.after_us[name]))
        answer.lines += lines
        size += sum(map(weight_of, lines))


def _messages(answer: Answer) -> Iterator[Answer]:
    """Cut an answer into parts that are quick to encode and to decode."""
    start = size = 0
    for end, line in enumerate(answer.lines, 1):
        size += weight_of(line)
        if size >= MESSAGE_BYTES:
            yield Answer(answer.lines[start:end])
            start, size = end, 0
    yield msgspec.structs.replace(answer, lines=answer.lines[start:])


async def _ask_through(channel: Channel, question: Question) -> Answer:
    answer, size = Answer(), 0
    channel.send_nowait(msgspec.msgpack.encode(question))
    channel.end()
    try:
        async with asyncio.timeout(SILENCE_S) as silence:
            async for message in channel:
                size += len(message)
                if size > GUEST_ANSWER_BYTES_MAX and is_guest(channel.host_id):
                    raise PayloadTooLargeError(f"guest {channel.host_id} sends too many lines")
                answer.add(msgspec.msgpack.decode(message, type=Answer), question)
                silence.reschedule(asyncio.get_running_loop().time() + SEARCH_S)
                await asyncio.sleep(0)
    finally:
        channel.reset()
    return answer
