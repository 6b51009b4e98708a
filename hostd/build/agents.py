"""SSH agents of those who build, for ``RUN --mount=type=ssh``.

An agent and its keys stay with their owner. A step gets a socket; each request that comes there is
an event of the build's log, and who follows the log asks the agent and sends the answer. What an
agent may be asked is the client's to decide (``hostd/sdk/agents.py``).
"""

from __future__ import annotations

import asyncio
import base64
import contextlib
import os
from collections.abc import Awaitable, Callable
from pathlib import Path

from hostd.build.eventlog import EventLog
from hostd.build.mounts import MountOptions
from hostd.errors import InvalidError

MESSAGE_BYTES_MAX = 256 * 1024
"""As OpenSSH's agent has it."""
ANSWER_TIMEOUT_S = 120.0
"""An agent may ask a person."""
_MODE = 0o600


Talk = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]


class Agents:
    """The agents of one build."""

    def __init__(self, events: EventLog, build_id: str) -> None:
        self._events = events
        self._build_id = build_id
        self.offered: set[str] = set()
        """Ids of those that somebody who follows the log answers for."""
        self._asked: dict[int, asyncio.Future[bytes]] = {}

    def answer(self, seq: int, message: bytes) -> None:
        """What the agent said to the event with this number; the first answer counts."""
        asked = self._asked.get(seq)
        if asked is not None and not asked.done():
            asked.set_result(message)

    async def listen(
        self, path: Path, mount: MountOptions, stack: contextlib.AsyncExitStack
    ) -> bool:
        """Make a step's socket; False: nobody offers this agent, and the step can do without.

        Raises:
            InvalidError: the step needs the agent.
        """
        if mount.id not in self.offered:
            if mount.is_required:
                raise InvalidError(
                    f'no SSH key "{mount.id}" forwarded from the client',
                    hint=f"hostctl build --ssh {mount.id}",
                )
            return False
        path.parent.mkdir(mode=0o711, parents=True, exist_ok=True)
        server = await asyncio.start_unix_server(self._talk(mount.id), path)
        stack.callback(path.unlink, missing_ok=True)
        stack.callback(server.close)
        path.chmod(_MODE if mount.mode is None else mount.mode)
        os.chown(path, mount.uid, mount.gid)
        return True

    def _talk(self, agent: str) -> Talk:
        async def talk(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            with contextlib.closing(writer), contextlib.suppress(OSError, EOFError):
                while True:
                    size = int.from_bytes(await reader.readexactly(4), "big")
                    if size > MESSAGE_BYTES_MAX:
                        return
                    answer = await self._ask(agent, await reader.readexactly(size))
                    if answer is None:
                        return
                    writer.write(len(answer).to_bytes(4, "big") + answer)
                    await writer.drain()

        return talk

    async def _ask(self, agent: str, message: bytes) -> bytes | None:
        """What the agent says; None: nobody answered."""
        text = base64.b64encode(message).decode()
        asked: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        seq = self._events.add("agent", text=text, agent=agent, build_id=self._build_id)
        self._asked[seq] = asked
        try:
            async with asyncio.timeout(ANSWER_TIMEOUT_S):
                return await asked
        except TimeoutError:
            return None
        finally:
            del self._asked[seq]
