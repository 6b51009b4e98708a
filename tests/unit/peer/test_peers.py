"""Connections between hosts: who meets, what travels, what is refused."""

from __future__ import annotations

import asyncio
import time
from pathlib import Path

import msgspec
import pytest

from hostd.errors import ConnectionError, NotFoundError, TimeoutError
from hostd.peer import peers
from hostd.peer.channel import Channel, Priority
from hostd.peer.listener import Listener
from hostd.peer.relay import Relay
from tests.unit.peer.hosts_on_loopback import hosts, meet


class Word(msgspec.Struct):
    text: str


async def echo(channel: Channel) -> None:
    async for message in channel:
        await channel.send(message)


async def test_hosts_that_dial_each_other_at_once_keep_one_connection(tmp_path: Path) -> None:
    async with hosts(tmp_path, 4) as everybody:
        meet(*everybody)
        for one in everybody:
            for other in everybody:
                if one is not other:
                    await one.wait_connected(other.host_id)
        await asyncio.sleep(0.1)
        for one in everybody:
            assert len(one.connected) == 3
            assert one.statistics().lost == 0, one.statistics()


async def test_requests_and_their_errors_travel(tmp_path: Path) -> None:
    async def shout(_host: str, word: Word) -> Word:
        if not word.text:
            raise NotFoundError("nothing to shout", hint="say something")
        return Word(word.text.upper())

    async with hosts(tmp_path, 2) as (a, b):
        b.answer("shout", Word, shout)
        meet(a, b)
        await a.wait_connected(b.host_id)
        assert await a.request(b.host_id, "shout", Word("hä"), Word) == Word("HÄ")
        with pytest.raises(NotFoundError, match="nothing to shout") as raised:
            await a.request(b.host_id, "shout", Word(""), Word)
        assert raised.value.hint == "say something"
        with pytest.raises(NotFoundError, match="has no service whisper"):
            await a.request(b.host_id, "whisper", Word("x"), Word)


async def test_messages_of_any_length_arrive_whole_and_in_order(tmp_path: Path) -> None:
    async with hosts(tmp_path, 2) as (a, b):
        b.serve("echo", echo)
        meet(a, b)
        await a.wait_connected(b.host_id)
        channel = a.open(b.host_id, "echo")
        sent = [bytes([n]) * size for n, size in enumerate((0, 1, 65_536, 65_537, 9 << 20, 3))]

        async def send() -> None:
            for message in sent:
                await channel.send(message)
            channel.end()

        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(send())
            assert [message async for message in channel] == sent


async def test_slow_reader_stops_its_sender_and_nobody_else(tmp_path: Path) -> None:
    read_on = asyncio.Event()
    sizes = []

    async def slow(channel: Channel) -> None:
        await read_on.wait()
        sizes.extend([len(message) async for message in channel])

    async with hosts(tmp_path, 2) as (a, b):
        b.serve("slow", slow)
        b.serve("echo", echo)
        meet(a, b)
        await a.wait_connected(b.host_id)
        bulk = a.open(b.host_id, "slow", priority=Priority.BULK)
        sent = 0
        with pytest.raises(asyncio.TimeoutError):
            async with asyncio.timeout(0.3):
                while True:
                    await bulk.send(bytes(1 << 20))
                    sent += 1
        assert sent < 8
        quick = a.open(b.host_id, "echo")
        quick.send_nowait(b"?")
        async with asyncio.timeout(5):
            assert await quick.receive() == b"?"
        read_on.set()
        bulk.end()
        async with asyncio.timeout(5):
            assert await bulk.receive() is None
        assert sum(sizes) == sent << 20


async def test_urgent_messages_overtake_a_blob(tmp_path: Path) -> None:
    async def swallow(channel: Channel) -> None:
        async for _ in channel:
            pass

    async with hosts(tmp_path, 2) as (a, b):
        b.serve("swallow", swallow)
        b.serve("echo", echo)
        meet(a, b)
        await a.wait_connected(b.host_id)
        bulk = a.open(b.host_id, "swallow", priority=Priority.BULK)
        beat = a.open(b.host_id, "echo", priority=Priority.URGENT)
        for _ in range(64):
            bulk.send_nowait(bytes(1 << 20))
        before = bulk.pending_bytes
        beat.send_nowait(b"beat")
        assert await beat.receive() == b"beat"
        # It came back while most of what was queued before it still waits.
        assert bulk.pending_bytes > before // 2


async def test_lost_host_ends_what_waits_for_it_and_comes_back(tmp_path: Path) -> None:
    started = time.monotonic()

    async def never(channel: Channel) -> None:
        await asyncio.Event().wait()

    async with hosts(tmp_path, 2) as (a, b):
        b.serve("never", never)
        meet(a, b)
        await a.wait_connected(b.host_id)
        with pytest.raises(TimeoutError, match="did not answer never within 0.05 s"):
            await a.request(b.host_id, "never", Word("x"), Word, timeout_s=0.05)
        waiting = a.open(b.host_id, "never")
        b.know({})
        with pytest.raises(ConnectionError):
            await waiting.receive()
        with pytest.raises(ConnectionError, match="cannot be reached"):
            a.open(b.host_id, "never")
        meet(a, b)
        await a.wait_connected(b.host_id)
    assert time.monotonic() - started < 30


async def test_removed_host_is_refused(tmp_path: Path) -> None:
    removed = set()
    async with hosts(tmp_path, 2, is_removed=removed.__contains__) as (a, b):
        removed.add(b.host_id)
        b.know({a.host_id: a.where})
        async with asyncio.timeout(30):
            while not b.are_over:  # noqa: ASYNC110 - known before anything else happens
                await asyncio.sleep(0.01)
        assert a.statistics().refused >= 1
        assert b.connected == ()


async def test_lost_host_ends_streams_to_its_sockets(tmp_path: Path) -> None:
    """A program with such a connection would wait for ever otherwise."""

    async def greet(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b"hello")
        await reader.read()
        writer.close()

    made: list[asyncio.Task[None]] = []
    target = await asyncio.start_unix_server(greet, tmp_path / "t")
    async with hosts(tmp_path, 2) as (a, b):
        relays = [
            Relay(
                peers,
                tmp_path / name,
                {"t": tmp_path / "t"},
                lambda work: made.append(asyncio.create_task(work)),
            )
            for name, peers in (("a", a), ("b", b))
        ]
        meet(a, b)
        await a.wait_connected(b.host_id)
        reader, writer = await asyncio.open_unix_connection(relays[0].path(b.host_id, "t"))
        assert await reader.readexactly(5) == b"hello"
        a.know({})
        try:
            assert await asyncio.wait_for(reader.read(), 10) == b""
        finally:
            writer.close()
            for task in made:
                task.cancel()
            await asyncio.gather(*made, return_exceptions=True)
            for relay in relays:
                relay.close()
            target.close()


async def test_who_asks_a_host_that_is_not_ready_waits_but_for_what_is_at_once(
    tmp_path: Path,
) -> None:
    ready = asyncio.Event()
    async with hosts(tmp_path, 2, ready=ready) as (a, b):
        b.serve("now", echo, at_once=True)
        meet(a, b)
        await a.wait_connected(b.host_id)
        now, later = a.open(b.host_id, "now"), a.open(b.host_id, "later")
        for channel in (later, now):
            channel.send_nowait(b"hello")
        assert await now.receive() == b"hello"
        b.serve("later", echo)
        ready.set()
        assert await later.receive() == b"hello"


async def test_a_connection_that_keeps_breaking_is_dialled_later_and_later(tmp_path, monkeypatch):
    counts = []
    monkeypatch.setattr(peers, "backoff_s", lambda count, *_: counts.append(count) or 0)
    monkeypatch.setattr(peers, "STEADY_S", 3_600)
    async with hosts(tmp_path, 2) as (one, other):
        meet(one, other)
        other.know({})  # Only the first host dials.
        await one.wait_connected(other.host_id)
        for _ in range(4):
            one.disconnect(ConnectionError("it is overloaded"))
            await one._wait_lost(other.host_id)
            await one.wait_connected(other.host_id)
        assert {0, 1, 2, 3} <= set(counts)


async def test_a_hello_goes_to_all_hosts_only_when_it_has_news(tmp_path, monkeypatch):
    monkeypatch.setattr(peers, "boot_clock_us", lambda: 0)
    facts = {"name": "gpu1", "clock_us": 1}
    async with hosts(tmp_path, 5) as (one, *others):
        for each in (one, *others):
            each.describe = lambda hello, _: msgspec.structs.replace(hello, **facts)
        meet(one, *others)
        for each in others:
            await one.wait_connected(each.host_id)
            await each.wait_connected(one.host_id)

        async def greeted():
            before = {each: each.hello_of(one.host_id) for each in others}
            await one.greet_again()
            return {each for each in others if each.hello_of(one.host_id) is not before[each]}

        for news in ({}, {"name": "renamed"}, {"clock_us": 60_000_000}):
            facts.update(news)
            assert await greeted() == set(others)
            first, second = await greeted(), await greeted()
            assert (len(first), first ^ second) == (2, set(others))


async def test_the_handshake_with_a_busy_host_is_not_begun_again(tmp_path, monkeypatch):
    make_room, handshakes = Listener._make_room, []

    async def make_room_slowly(listener, source):
        handshakes.append(source)
        await asyncio.sleep(1.5)
        await make_room(listener, source)

    monkeypatch.setattr(peers, "DIAL_TIMEOUT_S", 1)
    monkeypatch.setattr(Listener, "_make_room", make_room_slowly)
    async with hosts(tmp_path, 2) as (one, busy):
        one.know({busy.host_id: busy.where})
        await one.wait_connected(busy.host_id)
    assert len(handshakes) == 1
