"""A container's connection reaches the host that its key names, through the leader if it must."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import AsyncIterator, Callable, Coroutine
from types import SimpleNamespace
from typing import Any

import pytest

from hostd.agent.functions.remote_web import RemoteWeb
from hostd.agent.functions.web_hub import WebHub
from hostd.agent.functions.web_shortcut import Shortcuts
from hostd.carrier.client import Carrier

ENTRY, LEADER, HOME = "ho-00000000entry001", "ho-0000000leader002", "ho-000000000home003"


class End:
    """One end of a channel."""

    def __init__(
        self, inbox: asyncio.Queue[bytes | None], out: asyncio.Queue[bytes | None]
    ) -> None:
        self.receive, self.send, self.send_nowait = inbox.get, out.put, out.put_nowait

    def end(self) -> None:
        self.send_nowait(None)

    reset = end

    async def __aiter__(self) -> AsyncIterator[bytes]:
        while (message := await self.receive()) is not None:
            yield message


@pytest.mark.parametrize("way", [[ENTRY], [LEADER, ENTRY]], ids=["directly", "through the leader"])
async def test_bytes_pass_in_both_directions_until_the_gateway_closes(way: list[str]) -> None:
    loop = asyncio.get_running_loop()
    services: dict[str, Callable[[End], Coroutine[Any, Any, None]]] = {}
    opened: list[str] = []
    hubs = {each: WebHub() for each in (ENTRY, LEADER, HOME)}

    async def wait_leader() -> str:
        return LEADER

    async with asyncio.timeout(60), asyncio.TaskGroup() as tasks:

        def open_channel(host_id: str, _service: str) -> End:
            there: asyncio.Queue[bytes | None] = asyncio.Queue()
            back: asyncio.Queue[bytes | None] = asyncio.Queue()
            opened.append(host_id)
            tasks.create_task(services[host_id](End(there, back)))
            return End(back, there)

        for host_id, hub in hubs.items():
            peers: Any = SimpleNamespace(
                connected={LEADER, way[0]} if host_id == HOME else set(hubs) - {host_id},
                open=open_channel,
                takers={},
                serve=lambda _, service, host_id=host_id: services.update({host_id: service}),
            )
            cluster: Any = SimpleNamespace(
                host_id=host_id, peers=peers, leads=host_id == LEADER, wait_leader=wait_leader
            )
            RemoteWeb(hub, cluster, Shortcuts(cluster, Carrier())).offer(peers)
        key, coming = hubs[ENTRY].expect(ENTRY)
        container, accepted = socket.socketpair()
        container.setblocking(False)
        bring: Any = hubs[HOME].elsewhere
        tasks.create_task(bring(key, accepted))
        with container:
            with await coming as gateway:
                await loop.sock_sendall(container, b"response")
                assert await loop.sock_recv(gateway, 100) == b"response"
                await loop.sock_sendall(gateway, b"last words")
            assert await loop.sock_recv(container, 100) == b"last words"
            assert await loop.sock_recv(container, 100) == b""
            with pytest.raises(BrokenPipeError):
                container.send(b"more")
    assert opened == way
