"""Starts the SSH server in a container, and hands connections to it (``hostd/ssh_server``).

The server is a command of the container like any other, with that user, those limits and that
seccomp list. The daemon reads nothing of the SSH protocol.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import socket
from dataclasses import dataclass, field

from hostd import ssh_server
from hostd.agent.entry.ssh_kit import SshKit
from hostd.errors import ConflictError, ContainerStartError
from hostd.runtime import Container
from hostd.runtime.streams import wait_readable

ANSWER_TIMEOUT_S = 60.0
"""For the server to start, and to greet. A container at its limit of cores can be this slow."""
LINGER_S = 600.0
"""The server's first process stays this long after the last new connection, to answer quickly."""
BUFFER_BYTES = 2**20
ERROR_BYTES_MAX = 16 * 1024
REASON_BYTES_MAX = 300
HINT = "it needs 60 MB of the container's memory and two of its processes; hostctl exec needs less"
MODULE_HINT = "hostd's SSH server does not fit this host's Python; the bundle has one that it fits"


@dataclass
class _Server:
    """The daemon's end of the server in one container."""

    starting: asyncio.Lock = field(default_factory=asyncio.Lock)
    link: socket.socket | None = None
    timer: asyncio.TimerHandle | None = None

    def send(self, connection: socket.socket) -> bool:
        """Hand a connection over, and return whether a server has taken it."""
        if self.link is None:
            return False
        try:
            socket.send_fds(self.link, [ssh_server.READY], [connection.fileno()])
        except OSError:  # Somebody in the container has killed it.
            self.close()
            return False
        if self.timer is not None:
            self.timer.cancel()
        self.timer = asyncio.get_running_loop().call_later(LINGER_S, self.close)
        return True

    def last_words(self) -> bytes:
        """Return the error with which its first process has ended, if it has sent one."""
        with contextlib.suppress(OSError):
            if self.link is not None:
                return self.link.recv(REASON_BYTES_MAX)
        return b""

    def close(self) -> None:
        """Let its first process end. Open connections go on."""
        if self.timer is not None:
            self.timer.cancel()
        if self.link is not None:
            self.link.close()
        self.link = self.timer = None


class SshServers:
    """The SSH servers in the containers of this host."""

    def __init__(self, kit: SshKit) -> None:
        self._kit = kit
        self._servers: dict[Container, _Server] = {}

    async def connect(self, container: Container) -> socket.socket:
        """Return a socket on which the container's SSH server has begun to speak.

        Raises:
            ConflictError: the container has ended, or the server cannot run in it.
        """
        if container.spec.isolation == "gvisor":
            raise ConflictError(
                f"{container.id} runs under gVisor, into which hostd cannot bring its SSH server",
                hint="hostctl exec runs commands in it; workspaces and jobs have SSH",
            )
        try:
            async with asyncio.timeout(ANSWER_TIMEOUT_S):
                return await self._connect(container)
        except (OSError, ContainerStartError) as error:
            if not container.is_running:
                raise ConflictError(f"container {container.id} has ended") from error
            why = str(error) or f"it did not answer in {ANSWER_TIMEOUT_S:g} s"
            text = f"the SSH server cannot run in {container.id}: {why}"
            lacks_module = why.startswith(("ModuleNotFoundError", "ImportError"))
            raise ConflictError(text, hint=MODULE_HINT if lacks_module else HINT) from error

    async def _connect(self, container: Container) -> socket.socket:
        if (server := self._servers.get(container)) is None:
            server = self._servers[container] = _Server()
            container.when_ended(lambda: self._servers.pop(container).close())
        ours, theirs = socket.socketpair()
        try:
            for end in (ours, theirs):
                end.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, BUFFER_BYTES)
            with theirs:
                async with server.starting:
                    if not server.send(theirs):
                        server.link = await self._start(container)
                        server.send(theirs)
            ours.setblocking(False)
            await wait_readable([ours.fileno()], timeout_s=None)
            if not (said := ours.recv(REASON_BYTES_MAX, socket.MSG_PEEK)).startswith(b"SSH-"):
                said = said or server.last_words()
                raise OSError(said.decode(errors="replace") or "it ended before it answered")
        except BaseException:
            ours.close()
            raise
        return ours

    async def _start(self, container: Container) -> socket.socket:
        await asyncio.to_thread(self._kit.mount_in, container.pid)
        link, theirs = socket.socketpair()
        with contextlib.ExitStack() as undo:
            undo.callback(link.close)
            with theirs:
                await container.exec_on_socket(
                    _command(container.spec.cwd), env=_variables(container), connection=theirs
                )
            link.setblocking(False)
            await _wait_ready(link)
            undo.pop_all()
        return link


def _command(working_directory: str) -> list[str]:
    kit = ssh_server.KIT_TARGET
    loader = [f"{kit}/{ssh_server.LOADER}", "--inhibit-cache"]
    loader += ["--library-path", f"{kit}/{ssh_server.LIBRARIES}"]
    python = [f"{kit}/{ssh_server.INTERPRETER}", "-I", "-S", "-X", "utf8"]
    return [*loader, *python, "-m", ssh_server.__name__, working_directory]


def _variables(container: Container) -> dict[str, str]:
    own = container.spec.env
    replaced = {name: own[name] for name in ssh_server.SERVER_VARIABLES if name in own}
    return {**ssh_server.SERVER_VARIABLES, ssh_server.REPLACED: json.dumps(replaced)}


async def _wait_ready(link: socket.socket) -> None:
    """Return when the server is ready, or raise OSError with its last words."""
    said = b""
    while not said.endswith(ssh_server.READY):
        more = await asyncio.get_running_loop().sock_recv(link, ERROR_BYTES_MAX)
        if not more:
            last_line = said.decode(errors="replace").strip().rpartition("\n")[2]
            raise OSError(last_line[:REASON_BYTES_MAX] or "it was killed while it started")
        said = (said + more)[-ERROR_BYTES_MAX:]
