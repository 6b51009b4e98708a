"""Shells: a container on an image with one interactive command, as a kind of lasting work.

A shell serves one client at a time. It outlives the connection to that client for a while, so a
client can go on after a daemon was killed or the leader has changed. Its command waits for a slow
or absent client, and so no output is lost. What people type and see is not logged.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import msgspec

from hostd.agent.attempt import Attempt, HostParts
from hostd.agent.entry.interactive import TERMINATED, InteractiveAttempt, begun_from, orders_of
from hostd.agent.entry.process import LastingCommand
from hostd.agent.entry.session import NOTICE, STARTED
from hostd.agent.saved_state import SavedContainer
from hostd.errors import ConflictError, TimeoutError
from hostd.fs import RootFS
from hostd.ids import ImageId
from hostd.model import ImageConfig, ProcessRequest, ShellRequest
from hostd.model.allocations import HeldAllocation
from hostd.model.containers import ShellPosition
from hostd.runtime.allocation import Setup, Workload
from hostd.runtime.attachments import Attached
from hostd.runtime.container import Container
from hostd.runtime.oci.bundle import INIT_TARGET
from hostd.runtime.patience import IRREPLACEABLE_WAIT_S, boot_id
from hostd.runtime.spec import HOST_FILES, LIB_TARGET, BindMount, ContainerSpec
from hostd.shared.gpu_run_protocol import CLIENT_GONE
from hostd.shared.units import spell_limit
from hostd.store.work.job_records import JobAttemptRow


class ShellOrder(msgspec.Struct, frozen=True, kw_only=True):
    """All that a host must know to open a shell."""

    request: ShellRequest
    image: ImageId
    layers: tuple[ImageId, ...]
    """The image with the request's source files, top first."""
    config: ImageConfig
    is_resumable: bool = False
    """Its client connects again after a break. Otherwise the shell ends with the connection."""
    workspace: str = ""
    """The container of the workspace whose files the shell uses in place of the layers."""


class SavedShell(SavedContainer, kw_only=True):
    """The saved state of a shell. Its variables are read from its init again."""

    main: str
    is_resumable: bool
    has_mounts: bool
    has_terminal: bool
    time_s: float | None
    deadline_s: float | None
    input_bytes: int
    workspace: str = ""


class Shell(InteractiveAttempt, Workload):
    """One shell on this host."""

    def __init__(
        self,
        parts: HostParts,
        held: HeldAllocation,
        source: ShellOrder | SavedShell,
    ) -> None:
        """Start the shell from an order, or go on with one that an earlier daemon has saved."""
        saved = source if isinstance(source, SavedShell) else None
        super().__init__(parts, held, saved)
        self.output = self.log
        self.logged_until_us = self.log.inherited_until_us
        self.noun = "the shell"
        self.notices: list[str] = []
        self.session: ShellSession | None = None
        self._source = source
        self._is_resumable = source.is_resumable
        if isinstance(source, SavedShell):
            self.has_terminal, self._time_s = source.has_terminal, source.time_s
            self._has_mounts, self._lib = source.has_mounts, Path(source.lib)
            self.deadline_s, self.input_bytes = source.deadline_s, source.input_bytes
        else:
            self.has_terminal, self._time_s = source.request.tty, source.request.time_s
            self._has_mounts, self._lib = bool(source.request.mounts), Path()
            self.input_bytes = 0

    @contextlib.contextmanager
    def attached(self, position: ShellPosition) -> Iterator[ShellSession]:
        """Serve a client from the position that it has reached; an earlier session ends.

        Raises:
            ConflictError: bytes were lost with the client's last connection.
        """
        session = self.session = ShellSession(self, position)
        self.claim()
        self.news.set()
        try:
            yield session
        finally:
            if self.session is session:
                self.session = None
                self._lose_client()

    def notify(self, text: str) -> None:
        """Show a line of hostd's own to the client, and log it."""
        self.say(text)
        self.notices.append(text)
        self.news.set()

    async def make_spec(self, root: RootFS, attached: Attached) -> ContainerSpec:
        """Return a container whose init only waits."""
        assert isinstance(self._source, ShellOrder), self.id
        config, request = self._source.config, self._source.request
        env = {**config.env, **attached.env, **request.env, "HOSTD_SHELL_ID": self.id}
        return ContainerSpec(
            id=self.id,
            rootfs=root.path,
            args=(INIT_TARGET, "-P"),
            env=env,
            mounts=[BindMount(source=self._lib, target=LIB_TARGET), *attached.mounts],
            cwd=config.workdir or "/",
            init_cwd="/",  # Only the shell's user may be able to enter a host directory.
            user=config.user,
            cpu=request.cpu,
            memory_limit_bytes=request.memory_mib and request.memory_mib * 2**20,
            profile="shell",
            own_files=HOST_FILES,
            outlives=True,
        )

    async def look_for_refusals(self) -> None:
        """Turn the connections that the firewall has refused lately into notices."""
        await self._parts.allocations.runtime.refusals.look()

    def _lose_client(self) -> None:
        if self._is_resumable and (self.started.is_set() or self._saved is not None):
            self._expect_client(IRREPLACEABLE_WAIT_S)
        else:
            self.end(TERMINATED, CLIENT_GONE, "cancelled")

    async def _open_container(self) -> Container:
        if isinstance(self._source, SavedShell):
            return await self._adopt(self._source)
        request = self._source.request
        self._lib = Path(os.path.realpath(await self._parts.wait_lib()))
        setup = Setup(
            layers=self._source.layers,
            function="all shells",
            records="never",
            environment=request.environment,
            secrets=request.secrets,
            mounts=request.mounts,
        )
        return await self.allocation.start(setup, self)

    async def _adopt(self, saved: SavedShell) -> Container:
        container = await self.allocation.adopt(saved.container, self, has_mounts=saved.has_mounts)
        self.adopt_commands(container, saved.main)
        self._lose_client()
        return container

    def _main_request(self) -> ProcessRequest | None:
        if isinstance(self._source, SavedShell):
            return None
        asked = self._source.request
        return ProcessRequest(
            args=asked.args, tty=asked.tty, rows=asked.rows, columns=asked.columns
        )

    def _time_limit(self) -> tuple[float, str] | None:
        if self._time_s is None:
            return None
        return self._time_s, f"reached its time limit, --time {spell_limit(self._time_s)}"

    def _on_main(self, main: LastingCommand) -> None:
        main.wait_for_reader(self.news.set)
        if self.ending is None:
            self._parts.saved.write_private(
                self._parts.allocations.runtime.keepsake(self.running())
            )

    async def _follow(self, main: LastingCommand) -> None:
        """Leave the end to the session, which has the last output to deliver first."""

    def _save(self) -> None:
        if self.main is not None:
            saved = SavedShell(
                boot_id=boot_id(),
                container=self._parts.allocations.runtime.keepsake(self.running()),
                held=self.allocation.held,
                lib=str(self._lib),
                main=self.main.id,
                is_resumable=self._is_resumable,
                has_mounts=self._has_mounts,
                has_terminal=self.has_terminal,
                time_s=self._time_s,
                deadline_s=self.deadline_s,
                input_bytes=self.input_bytes,
                workspace=self._source.workspace,
            )
            self._parts.saved.write(saved)


class ShellSession:
    """The view that one connection has of a shell's command."""

    def __init__(self, shell: Shell, position: ShellPosition) -> None:
        self._shell = shell
        self._has_told_start = False
        self._read = {"stdout": position.stdout, "stderr": position.stderr}
        if position.stdin == shell.input_bytes:
            return
        if not shell.has_terminal:
            reason = "a part of its input was lost with the connection to its client"
            shell.end(TERMINATED, reason, "lost")
            raise ConflictError(f"{shell.noun} was ended: {reason}")
        shell.input_bytes = position.stdin
        shell.notify("some of the last keys were lost with the connection")

    async def read(self) -> tuple[str, bytes] | None:
        """Return the next piece of output and its stream; None at the end.

        Raises:
            Error: the shell could not be started, or another connection has taken it over.
        """
        shell, has_looked = self._shell, False
        while True:
            shell.news.clear()
            if shell.session is not self:
                raise ConflictError("another connection has taken the shell over")
            if shell.notices:
                end = "\r\n" if shell.has_terminal else "\n"
                return NOTICE, f"hostd: {shell.notices.pop(0)}{end}".encode()
            if not shell.started.is_set():
                await shell.news.wait()
            elif shell.failure is not None or shell.main is None:
                await shell.wait_started()
                return None
            elif not self._has_told_start:
                self._has_told_start = True
                return STARTED, b""
            elif piece := self._take(shell.main):
                return piece
            elif shell.main.returncode is None:
                await shell.news.wait()
            elif has_looked:
                return None
            else:
                has_looked = True
                await shell.look_for_refusals()

    def _take(self, main: LastingCommand) -> tuple[str, bytes] | None:
        for stream, place in self._read.items():
            if data := main.spool(stream).take(place):
                self._read[stream] = self._read.pop(stream) + len(data)  # The other is first next.
                return stream, data
        return None

    async def write(self, data: bytes) -> bool:
        """Give the command input; False when it reads no more."""
        is_taken = (main := await self._main()) is not None and await main.write(data)
        self._shell.input_bytes += len(data)
        self._shell.changed()
        return is_taken

    async def write_eof(self) -> None:
        """End the command's input."""
        if (main := await self._main()) is not None:
            await main.write_eof()

    async def resize(self, rows: int, columns: int) -> None:
        """Set the size of the command's terminal."""
        if (main := await self._main()) is not None:
            main.resize(rows, columns)

    async def wait(self) -> int:
        """Remove the container, and return the command's exit status.

        Raises:
            Error: hostd has ended the shell, for the reason that the error gives.
        """
        shell = self._shell
        status = await shell.main.wait() if shell.main is not None else TERMINATED
        shell.end_with_main(status)
        await shell.gone.wait()
        assert shell.ending is not None, shell.id
        if (error := shell.allocation.shortage) is not None:
            raise type(error)(f"{shell.noun} was ended: {error.text}", hint=error.hint)
        if shell.ending.outcome == "timed_out":
            raise TimeoutError(f"{shell.noun} {shell.ending.reason}")
        if shell.ending.outcome not in ("succeeded", "failed", "out_of_memory"):
            reason = shell.ending.reason
            raise ConflictError(
                f"{shell.noun} was ended: {reason}", is_client_gone=reason == CLIENT_GONE
            )
        if uncommitted := shell.allocation.uncommitted:
            raise ConflictError("; ".join(uncommitted))
        return status

    async def _main(self) -> LastingCommand | None:
        await self._shell.started.wait()
        return self._shell.main


class Shells:
    """The ``Kind`` of shells."""

    def __init__(
        self,
        parts: HostParts,
        make: Callable[[HostParts, HeldAllocation, ShellOrder | SavedShell], Shell] = Shell,
    ) -> None:
        self._parts = parts
        self._make = make

    async def attempts(self, rows: Sequence[JobAttemptRow]) -> list[Attempt]:
        """Return a shell for each row whose order is still there."""
        return [
            begun_from(row, self._make(self._parts, held, order))
            for row, held, order in await orders_of(self._parts, rows, ShellOrder)
        ]

    async def adopt(self, saved: SavedContainer) -> Attempt | None:
        """Return the shell that an earlier daemon has saved."""
        assert isinstance(saved, SavedShell), saved.held.id
        return self._make(self._parts, saved.held, saved)
