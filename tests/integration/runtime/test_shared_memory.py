"""Payloads in memory that a client, the daemon and a container share."""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator, Callable
from pathlib import Path

import pytest

from hostd.agent.functions.shared_memory import Mailbox, SharedMemory
from hostd.errors import InvalidError
from hostd.runner import shared
from hostd.runner.shared import MESSAGE
from hostd.runner.wire import MEMORY_MAGIC, REFERENCE

pytestmark = pytest.mark.root

KEY = 4711
PAYLOAD = os.urandom(5 << 20)


@pytest.fixture
async def memory(tmp_path: Path) -> AsyncIterator[SharedMemory]:
    made = SharedMemory(tmp_path)
    made.start()
    yield made
    made.close()


async def connected(memory: SharedMemory) -> tuple[shared.Mailbox, Mailbox]:
    """A client's end and the daemon's."""
    client = await asyncio.to_thread(shared.Mailbox, str(memory.path), KEY)
    await until(lambda: memory.of_client(str(KEY)) is not None)
    known = memory.of_client(str(KEY))
    assert known is not None
    known.ready()
    return client, known


async def until(is_true: Callable[[], bool]) -> None:
    async with asyncio.timeout(30):
        while not is_true():  # noqa: ASYNC110 - what the daemon does has no event
            await asyncio.sleep(0.001)


async def test_payload_is_written_once_and_can_be_changed_by_whoever_gets_it(
    memory: SharedMemory,
) -> None:
    client, daemon = await connected(memory)
    reference = await asyncio.to_thread(client.put, [PAYLOAD[:100], memoryview(PAYLOAD)[100:]])
    assert reference is not None
    payload = daemon.opened(reference)
    assert payload == PAYLOAD
    for _ in range(2):  # A container that is lost changes nothing for the next one.
        taken = client.get(daemon.shared(payload))
        assert taken == PAYLOAD
        taken[:3] = b"new"
    client.close()


async def test_client_does_not_use_it_before_its_stream_has_reached_this_daemon(
    memory: SharedMemory, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(shared, "TIMEOUT_S", 1.0)
    client = await asyncio.to_thread(shared.Mailbox, str(memory.path), KEY)
    assert await asyncio.to_thread(client.put, [PAYLOAD]) is None
    client.close()


async def test_nobody_can_shorten_what_the_daemon_has_mapped(memory: SharedMemory) -> None:
    client, daemon = await connected(memory)
    client._socket.send(MESSAGE.pack(2, len(PAYLOAD)))
    written = await asyncio.to_thread(client._take, 2)
    payload = daemon.opened(REFERENCE.pack(MEMORY_MAGIC, 2, len(PAYLOAD)))
    with pytest.raises(PermissionError):
        os.ftruncate(written, 0)
    assert payload[-1:] == b"\0"
    os.close(written)
    client.close()


async def test_reference_to_what_was_not_written_is_refused(memory: SharedMemory) -> None:
    client, daemon = await connected(memory)
    reference = await asyncio.to_thread(client.put, [PAYLOAD])
    assert reference is not None
    _, number, size = REFERENCE.unpack(reference)
    with pytest.raises(InvalidError, match="there is no payload"):
        daemon.opened(REFERENCE.pack(MEMORY_MAGIC, number + 2, size))
    with pytest.raises(InvalidError, match="there is no payload"):
        daemon.opened(REFERENCE.pack(MEMORY_MAGIC, number, size + 1))
    client.close()


async def test_client_that_goes_leaves_no_memory_behind(memory: SharedMemory) -> None:
    before = len(os.listdir("/proc/self/fd"))
    client, _ = await connected(memory)
    assert await asyncio.to_thread(client.put, [PAYLOAD]) is not None
    client.close()
    await until(lambda: memory.of_client(str(KEY)) is None)
    assert len(os.listdir("/proc/self/fd")) == before
