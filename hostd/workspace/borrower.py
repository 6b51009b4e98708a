"""A command that borrows GPUs in a workspace: ``hostctl gpu run``.

It is a shell with an allocation and a container of its own. That container has the workspace's
root, mounts, ids, terminals, and its namespaces of processes and of the network. So the GPUs are
given, limited and taken back as for all other work, and no process can keep them after the end.

The shell's own command is a launcher, which gets the real one from hostctl with all its descriptors
(``cli/workspaces/borrowing/``).
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from dataclasses import replace
from typing import Any

from hostd.agent.attempt import HostParts
from hostd.agent.entry.process import LastingCommand
from hostd.agent.shells import SavedShell, Shell, ShellOrder
from hostd.fs import RootFS
from hostd.model import ProcessRequest
from hostd.model.allocations import HeldAllocation
from hostd.runtime import Container, ContainerSpec
from hostd.runtime.allocation import Setup
from hostd.runtime.attachments import Attached
from hostd.runtime.volumes.live_mount import copy_mounts
from hostd.shared.gpu_run_protocol import GPU_RUN_GRACE, GPU_RUN_TERMINAL
from hostd.shared.units import MIB
from hostd.workspace.memory_watch import show_own_memory, watch_memory
from hostd.workspace.workspace import Workspace

FindWorkspace = Callable[[str], Awaitable[Workspace]]


def make_shell(
    find: FindWorkspace, parts: HostParts, held: HeldAllocation, source: ShellOrder | SavedShell
) -> Shell:
    """Return a borrower if the source names a workspace, and otherwise a plain shell."""
    return Borrower(find, parts, held, source) if source.workspace else Shell(parts, held, source)


class Borrower(Shell):
    """One such command on this host."""

    _lender: ContainerSpec

    def __init__(
        self,
        find: FindWorkspace,
        parts: HostParts,
        held: HeldAllocation,
        source: ShellOrder | SavedShell,
    ) -> None:
        super().__init__(parts, held, source)
        self.noun = "the command"
        self._find = find
        self._is_signalled = asyncio.Event()

    async def make_spec(self, root: RootFS, attached: Attached) -> ContainerSpec:
        """Return the workspace's container with the command's own limits and variables."""
        assert isinstance(self._source, ShellOrder), self.id
        request, lender = self._source.request, self._lender
        # The client sends all its variables, also those that fit only the workspace's size.
        # What the caller has unset stays so.
        env = {**request.env, GPU_RUN_GRACE: str(self.grace_s)}
        sized = lender.sized_env or {}
        return replace(
            lender,
            id=self.id,
            env={name: value for name, value in env.items() if sized.get(name) != value},
            devices=(),
            cpu=request.cpu,
            memory_limit_bytes=request.memory_mib and request.memory_mib * MIB,
            network_of=lender.id,
            pids_of=lender.id,
            own_files=(),  # They would replace the workspace's.
        )

    async def run(self, container: Container) -> None:
        """Give the container the workspace's terminals and names, and start its init."""
        paths = {"/dev/pts": "/dev/pts", "/etc/hosts": "/etc/hosts"}
        # A command that uses the caller's terminal is in another session, so it has no /dev/tty.
        if re.fullmatch(r"/dev/pts/[0-9]+", name := container.spec.env.get(GPU_RUN_TERMINAL, "")):
            paths["/dev/tty"] = name
        workspace = self._parts.allocations.runtime.container(self._lender.id)
        await asyncio.to_thread(copy_mounts, workspace.pid, container.pid, paths)
        await asyncio.to_thread(show_own_memory, container)
        await container.start()

    def _helpers(self) -> Sequence[Coroutine[Any, Any, None]]:
        assert self.container is not None, self.id
        return [watch_memory(self.container, self.notify, "hostctl gpu run --memory raises it")]

    def _lose_client(self) -> None:
        if self.allocation.container is None:  # A launcher notices by itself that hostctl is gone.
            super()._lose_client()

    async def _follow(self, main: LastingCommand) -> None:
        self.end_with_main(await main.wait())

    async def _end_programs(self) -> None:
        self._is_signalled.set()  # The signals go out before the workspace gets its turn.
        await super()._end_programs()

    async def _open_container(self) -> Container:
        workspace = await self._find(self._source.workspace)
        await workspace.started.wait()
        workspace.borrowers[self] = self._is_signalled
        self.allocation.stack.callback(workspace.borrowers.pop, self)
        self.allocation.stack.callback(self._is_signalled.set)
        self._lender = await workspace.spec_for_borrower()
        self.allocation.borrow_root(workspace.allocation)
        if isinstance(self._source, SavedShell):
            return await self._adopt(self._source)
        return await self.allocation.start(Setup(layers=(), site="none"), self)

    def _main_request(self) -> ProcessRequest | None:
        if isinstance(self._source, SavedShell):
            return None
        asked = self._source.request
        return ProcessRequest(
            args=asked.args,
            workdir=asked.workdir,
            tty=asked.tty,
            rows=asked.rows,
            columns=asked.columns,
        )
