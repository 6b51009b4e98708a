"""Keeps a gang's shared directory from changing during the last pass of a save.

A pass takes time. Without a hold, it may find a checkpoint's directory before a shard is there, and
the file that marks the checkpoint as whole afterwards.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket
from collections.abc import AsyncIterator, Sequence
from pathlib import Path
from typing import Final

from hostd.errors import ConflictError
from hostd.runtime.container import Container
from hostd.runtime.volumes.live.relay_program import HOLD_SOCKET, connect_to_server

ANSWER_S: Final = 10.0


@contextlib.asynccontextmanager
async def relay_held(server: Path) -> AsyncIterator[None]:
    """No request reaches a volume's NFS server in the block. Its clients wait, and see no error.

    The relay goes on when the connection closes, so also when this daemon is killed.
    """
    with contextlib.ExitStack() as stack:
        # A relay that does not run passes nothing on.
        with contextlib.suppress(FileNotFoundError, ConnectionRefusedError):
            link = stack.enter_context(connect_to_server(os.fspath(server), HOLD_SOCKET))
            await _wait_for_answer(link)
        yield


async def _wait_for_answer(link: socket.socket) -> None:
    try:
        async with asyncio.timeout(ANSWER_S):
            await asyncio.get_running_loop().sock_recv(link, 1)
    except TimeoutError:
        raise ConflictError("its relay could not be held") from None


@contextlib.asynccontextmanager
async def writers_frozen(containers: Sequence[Container]) -> AsyncIterator[None]:
    """The containers that have bound a directory without NFS stand still in the block."""
    async with contextlib.AsyncExitStack() as stack:
        for each in containers:
            try:
                await stack.enter_async_context(each.frozen())
            except ConflictError, OSError:
                if each.is_running:
                    raise
        yield
