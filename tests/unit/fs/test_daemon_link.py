"""hostd-fs's end of the control connection, over real sockets."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio
import trio.testing

from hostd.errors import BlobMissingError, TimeoutError
from hostd.fs import control, link
from hostd.fs.link import DaemonLink
from hostd.ids import digest

BLOB = digest("ab" * 32)


class Daemon:
    """A daemon that listens until it is killed."""

    def __init__(self, path: Path) -> None:
        path.unlink(missing_ok=True)
        self.listener = trio.socket.socket(trio.socket.AF_UNIX)
        self._path = path

    async def hear(self) -> control.ToDaemon:
        """The next message; the first one after a call is Ready."""
        line = bytearray()
        while not line.endswith(b"\n"):
            line += await self.stream.receive_some(1)
        return control.decode_to_daemon(bytes(line))

    async def say(self, message: control.Message) -> None:
        await self.stream.send_all(control.encode(message))

    async def __aenter__(self) -> Daemon:
        await self.listener.bind(str(self._path))
        self.listener.listen()
        return self

    async def answer_call(self) -> None:
        connection, _ = await self.listener.accept()
        self.stream = trio.SocketStream(connection)
        assert isinstance(await self.hear(), control.Ready)

    async def __aexit__(self, *_: object) -> None:
        self.listener.close()
        await trio.aclose_forcefully(self.stream)


async def meet(own: DaemonLink, daemon: Daemon) -> None:
    async with trio.open_nursery() as both:
        both.start_soon(own.call)
        both.start_soon(daemon.answer_call)


async def refuse(daemon: Daemon) -> None:
    asked = await daemon.hear()
    assert isinstance(asked, control.Fetch)
    await daemon.say(control.FetchDone(token=asked.token, problem="nowhere"))


async def nobody_needs_it() -> bool:
    return False


def test_next_daemon_is_asked_for_what_the_dead_one_did_not_bring(tmp_path: Path) -> None:
    async def main() -> None:
        own = DaemonLink(tmp_path / "s", fetch_timeout_s=20.0)
        async with trio.open_nursery() as tasks:
            async with Daemon(tmp_path / "s") as first:
                await meet(own, first)
                tasks.start_soon(own.run, lambda message: None, nobody_needs_it)
                tasks.start_soon(own.fetch, BLOB)
                asked = await first.hear()
                assert isinstance(asked, control.Fetch)
            async with Daemon(tmp_path / "s") as second:
                await second.answer_call()
                again = await second.hear()
                assert isinstance(again, control.Fetch)
                assert again.blob == asked.blob
                await second.say(control.FetchDone(token=again.token))
                tasks.start_soon(refuse, second)
                with pytest.raises(BlobMissingError, match="nowhere"):
                    await own.fetch(BLOB)
                await second.say(control.Stop())

    trio.run(main)


def test_without_a_daemon_a_read_fails_in_time_and_the_server_ends_when_it_may(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(link, "REPLY_MARGIN_S", 0.0)
    monkeypatch.setattr(link, "ALONE_MAX_S", 0.05)
    asked = []

    async def is_needed() -> bool:
        asked.append(trio.current_time())
        return len(asked) < 2

    async def main() -> None:
        own = DaemonLink(tmp_path / "s", fetch_timeout_s=0.02)
        async with trio.open_nursery() as tasks:
            async with Daemon(tmp_path / "s") as daemon:
                await meet(own, daemon)
            tasks.start_soon(own.run, lambda message: None, is_needed)
            with pytest.raises(TimeoutError):
                await own.fetch(BLOB)

    trio.run(main)
    assert len(asked) == 2


def test_reader_waits_for_as_long_as_the_daemon_lives(tmp_path: Path) -> None:
    clock = trio.testing.MockClock()

    async def main() -> None:
        own = DaemonLink(tmp_path / "s", fetch_timeout_s=20.0)
        async with Daemon(tmp_path / "s") as daemon, trio.open_nursery() as tasks:
            await meet(own, daemon)
            tasks.start_soon(own.run, lambda ping: control.Pong(value=ping.value), nobody_needs_it)
            tasks.start_soon(own.fetch, BLOB)
            asked = await daemon.hear()
            for value in range(100):
                clock.jump(120.0)
                await daemon.say(control.Ping(value=value))
                assert await daemon.hear() == control.Pong(value=value)
            await daemon.say(control.FetchDone(token=asked.token))
            await daemon.say(control.Stop())

    trio.run(main, clock=clock)
