"""Shells: a container on an image with one interactive command, on this host or on another.

For another host a shell is one channel. The leader sends a ``ShellOrder``, then input; output and
the exit status come back. A channel that breaks ends the container.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Protocol

import msgspec

from hostd.agent.functions.function_spec import LIB_TARGET
from hostd.errors import ConnectionError, Error
from hostd.ids import ImageId
from hostd.model import ImageConfig, ShellRequest
from hostd.model.allocations import HeldAllocation
from hostd.runtime.allocation import Allocations, Setup, Workload
from hostd.runtime.attachments import Attached
from hostd.runtime.container import ExecProcess
from hostd.runtime.network.refusals import Refusals
from hostd.runtime.oci.bundle import INIT_TARGET
from hostd.runtime.oci.threads import with_thread_counts
from hostd.runtime.placed import Placed
from hostd.runtime.spec import BindMount, ContainerSpec

if TYPE_CHECKING:
    from hostd.fs import RootFS
    from hostd.peer import Channel, Peers
    from hostd.store import Store

SHELL = "shell.open"


class Session(Protocol):
    """A running command: ``hostd.runtime.ExecProcess``."""

    async def read(self) -> tuple[str, bytes] | None:
        """The next piece of output and its stream; None at the end."""

    async def write(self, data: bytes) -> bool:
        """Give it input."""

    async def write_eof(self) -> None:
        """End its input."""

    def resize(self, rows: int, columns: int) -> None:
        """Set the size of its terminal."""

    async def wait(self) -> int:
        """Its exit status."""


class ShellOrder(msgspec.Struct, frozen=True, kw_only=True):
    """All that a host must know to open a shell."""

    held: HeldAllocation
    request: ShellRequest
    layers: tuple[ImageId, ...]
    config: ImageConfig


class Data(msgspec.Struct, frozen=True, array_like=True, tag=True):
    """Bytes of a stream; for ``stdin``, None is its end."""

    stream: str
    data: bytes | None


class Resize(msgspec.Struct, frozen=True, array_like=True, tag=True):
    """The new size of the terminal."""

    rows: int
    columns: int


class Exit(msgspec.Struct, frozen=True, array_like=True, tag=True):
    """The command's exit status; nothing of its container is left."""

    status: int


_INPUT: msgspec.msgpack.Decoder[Data | Resize] = msgspec.msgpack.Decoder(Data | Resize)
_OUTPUT: msgspec.msgpack.Decoder[Data | Exit] = msgspec.msgpack.Decoder(Data | Exit)
_encode = msgspec.msgpack.encode


@dataclass
class _Shell(Workload):
    """The hooks of a shell's container, whose init only waits."""

    order: ShellOrder
    lib: Path
    notices: list[str] = field(default_factory=list)
    reading: asyncio.Timeout | None = None
    """Is made to expire when a notice comes while the session waits for output."""

    def notify(self, text: str) -> None:
        self.notices.append(text)
        if self.reading is not None and not self.reading.expired():
            self.reading.reschedule(0)

    async def make_spec(self, root: RootFS, attached: Attached) -> ContainerSpec:
        config, request = self.order.config, self.order.request
        return ContainerSpec(
            id=self.order.held.id,
            rootfs=root.path,
            args=(INIT_TARGET, "-P"),
            env=with_thread_counts({**config.env, **attached.env, **request.env}, request.cpu),
            mounts=[BindMount(source=self.lib, target=LIB_TARGET), *attached.mounts],
            cwd=config.workdir or "/",
            init_cwd="/",  # Only the shell's user may be able to enter a host directory.
            user=config.user,
            cpu=request.cpu,
            memory_limit_bytes=request.memory_mib and request.memory_mib * 2**20,
            profile="shell",
        )


class _LocalSession:
    """A command on this host. The notices of hostd appear on its standard error."""

    def __init__(self, process: ExecProcess, shell: _Shell, refusals: Refusals) -> None:
        self._process, self._shell, self._refusals = process, shell, refusals

    async def read(self) -> tuple[str, bytes] | None:
        shell = self._shell
        if not shell.notices:
            try:
                async with asyncio.timeout(None) as shell.reading:
                    piece = await self._process.read()
            except TimeoutError:
                piece = None
            finally:
                shell.reading = None
            if piece is not None:
                return piece
            await self._refusals.look()
        notices, shell.notices = shell.notices, []
        end = "\r\n" if shell.order.request.tty else "\n"
        text = "".join(f"hostd: {each}{end}" for each in notices)
        return ("stderr", text.encode()) if text else None

    async def write(self, data: bytes) -> bool:
        return await self._process.write(data)

    async def write_eof(self) -> None:
        await self._process.write_eof()

    def resize(self, rows: int, columns: int) -> None:
        self._process.resize(rows, columns)

    async def wait(self) -> int:
        return await self._process.wait()


@dataclass(frozen=True, slots=True, kw_only=True)
class Shells:
    """Opens shells for this host's clients and for the leader."""

    allocations: Allocations
    store: Store
    wait_lib: Callable[[], Awaitable[Path]]
    """Gives the directory with the SDK."""

    @asynccontextmanager
    async def open(self, order: ShellOrder, placed: Placed) -> AsyncIterator[Session]:
        """The shell's command on the chosen host; its container ends with the block."""
        if placed.peers is None:
            async with self._open_here(order) as session:
                yield session
            return
        channel = placed.peers.open(placed.host_id, SHELL)
        try:
            channel.send_nowait(_encode(order))
            yield _RemoteSession(channel)
        finally:
            channel.reset()

    @asynccontextmanager
    async def _open_here(self, order: ShellOrder) -> AsyncIterator[Session]:
        request = order.request
        setup = Setup(
            layers=order.layers,
            environment=request.environment,
            secrets=request.secrets,
            mounts=request.mounts,
        )
        async with self.allocations.hold(order.held) as allocation:
            shell = _Shell(order, await self.wait_lib())
            container = await allocation.start(setup, shell)
            size = (request.rows, request.columns) if request.tty else None
            process = await container.exec(request.args, tty=size)
            allocation.stack.push_async_callback(process.close)
            yield _LocalSession(process, shell, self.allocations.runtime.refusals)
            if (error := allocation.shortage) is not None:
                raise type(error)(f"the shell was ended: {error.text}", hint=error.hint)

    def offer(self, peers: Peers) -> None:
        """Let the leader open shells on this host."""
        peers.serve(SHELL, self._serve)

    async def _serve(self, channel: Channel) -> None:
        order = msgspec.msgpack.decode(await channel.receive() or b"", type=ShellOrder)
        if order.request.secrets or order.request.mounts:
            await self.store.barrier()  # They may be brand new.
        async with self._open_here(order) as session, asyncio.TaskGroup() as tasks:
            feeding = tasks.create_task(_feed(channel, session))
            while (piece := await session.read()) is not None:
                await channel.send(_encode(Data(*piece)))
            status = await session.wait()
            feeding.cancel()
        channel.send_nowait(_encode(Exit(status)))


async def _feed(channel: Channel, session: Session) -> None:
    async for message in channel:
        told = _INPUT.decode(message)
        if isinstance(told, Resize):
            session.resize(told.rows, told.columns)
        elif told.data is None:
            await session.write_eof()
        else:
            await session.write(told.data)


class _RemoteSession:
    """A command on another host. ``read`` raises what went wrong there."""

    def __init__(self, channel: Channel) -> None:
        self._channel = channel
        self._status: int | None = None

    async def read(self) -> tuple[str, bytes] | None:
        if (message := await self._channel.receive()) is None:
            raise ConnectionError(f"host {self._channel.host_id} ended the shell without a status")
        answer = _OUTPUT.decode(message)
        if isinstance(answer, Data):
            return answer.stream, answer.data or b""
        self._status = answer.status
        return None

    async def write(self, data: bytes) -> bool:
        try:
            await self._channel.send(_encode(Data("stdin", data)))
        except Error:
            return False
        return True

    async def write_eof(self) -> None:
        self._channel.send_nowait(_encode(Data("stdin", None)))

    def resize(self, rows: int, columns: int) -> None:
        self._channel.send_nowait(_encode(Resize(rows, columns)))

    async def wait(self) -> int:
        assert self._status is not None, "the output is read first"
        return self._status
