"""One template: a container that has loaded a ``Blueprint``, does no work, and forks copies.

It is in no table and no ledger: each copy asks for all the memory that it may use. While it loads,
it has the credential of the container that first waited for it, and its output goes to one that
waits. Its PID 1 ends with its last process, so copies outlive its interpreter and the daemon.
"""

from __future__ import annotations

import asyncio
import contextlib
import shutil
import socket
import time
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec

from hostd.agent.functions import template_files
from hostd.agent.functions.blueprint import Blueprint
from hostd.agent.functions.fork import Fork
from hostd.agent.functions.function_spec import MIB
from hostd.agent.functions.runner_link import RunnerSocket
from hostd.agent.functions.template_files import GPU_CONTROL, Stamp, Watch
from hostd.agent.functions.workshop import Workshop
from hostd.errors import ContainerStartError, Error, InvalidError
from hostd.ids import ContainerId, ImageId
from hostd.model import BucketMount
from hostd.model.allocations import HeldAllocation
from hostd.runner import wire
from hostd.runtime import disk_use
from hostd.runtime.adoption import KeptContainer
from hostd.runtime.allocation import Allocation, Workload
from hostd.runtime.attachments import Attached, StandIn
from hostd.runtime.finishing import finish_in_thread
from hostd.runtime.spec import ContainerSpec, OutputSink

if TYPE_CHECKING:
    from hostd.fs import RootFS
    from hostd.runtime.container import Container

RUNTIMES = ("crun", "runc")
"""They keep their process from being traced while it is in a PID namespace of others."""
COPY_BYTES, COPY_SHARE = 4 * MIB, 256
"""Each copy adds so much to the template's account, and for page tables a share of its memory."""
FORKS_MAX = 64
"""Children that may be in the template's groups, beyond its limit of processes."""


class Template(Workload):
    """Loads, then forks. Methods run on the event loop."""

    blueprint: Blueprint
    """What it was loaded from; a template of an earlier daemon has none."""

    def __init__(self, template_id: str, held: HeldAllocation, shop: Workshop) -> None:
        """``held`` is what one of its copies holds."""
        self.id = ContainerId(template_id)
        self.output = self
        self.loaded = asyncio.Event()
        """It is ready, or has a ``refusal``."""
        self.refusal = ""
        """Why it makes no copies, or no more."""
        self.waiting: dict[ContainerId, OutputSink] = {}
        self.copies: set[ContainerId] = set()
        self.has_forked = False
        self.used_s = time.monotonic()
        self.layer: ImageId | None = None
        """What it has written while it loaded."""
        self.held_bytes = 0
        self.allocation = Allocation(
            shop.allocations, msgspec.structs.replace(held, id=self.id, gpus=())
        )
        self._shop = shop
        self._io = shop.run_dir / "ct" / self.id / "io"
        self._sponsor = self.id
        self._socket: RunnerSocket | None = None
        self._orders: socket.socket | None = None
        self._watch: Watch | None = None
        self._secrets: Mapping[str, str] = {}
        self._read: Mapping[str, Stamp] = {}
        self._room = 0
        """Copies for which its memory limit has room."""

    @property
    def container(self) -> Container:
        """Of one that has started."""
        assert self.allocation.container is not None, self.id
        return self.allocation.container

    def keepsake(self) -> KeptContainer:
        """What the next daemon must know, to spare it."""
        return self._shop.allocations.runtime.keepsake(self.container)

    def line(self, stream: str, text: bytes, at_us: int) -> None:
        """A line of its output."""
        if not self.loaded.is_set() and self.blueprint.keeps_line(stream, text):
            return
        if self.waiting:
            next(iter(self.waiting.values())).line(stream, text, at_us)

    # --- loading -------------------------------------------------------------------------------

    async def load(self, sponsor: ContainerId) -> None:
        """Start it and let it load its blueprint; closing ``allocation`` must follow.

        Raises:
            Error, OSError: it cannot be a template.
        """
        _check_host(self._shop.allocations.runtime.program.name)
        self._sponsor = sponsor
        self.allocation.disk_mib = self.blueprint.disk_mib
        stack, attachments = self.allocation.stack, self._shop.allocations.attachments
        stack.push_async_callback(lambda: asyncio.to_thread(shutil.rmtree, self._io.parent, True))
        if attachments is not None:
            attachments.stand_ins[sponsor] = StandIn(self.id, self._watch_again)
        try:
            await self.allocation.start(self.blueprint.setup, self)
            report = await self._until_ready()
            if attachments is not None:
                await attachments.commit_all(self.id)
            await finish_in_thread(lambda: self._take_files(report))
        finally:
            if attachments is not None:
                del attachments.stand_ins[sponsor]
            if self._watch is not None:
                self._watch.close()

    async def make_spec(self, root: RootFS, attached: Attached) -> ContainerSpec:
        """A container like its copies, with a template's rights and without GPUs."""
        self._secrets = attached.env
        self._socket = RunnerSocket(self._io)
        self.allocation.stack.callback(self._socket.close)
        return await finish_in_thread(lambda: self._prepare(root.path, attached))

    def _prepare(self, root: Path, attached: Attached) -> ContainerSpec:
        spec = self.blueprint.template_spec(self._sponsor, root, attached, self._io)
        spec = replace(
            spec,
            id=self.id,
            pids_max=spec.pids_max and spec.pids_max + FORKS_MAX,
            profile="template",
            init=False,
        )
        if not self.blueprint.has_gpu:
            return spec
        spec = self._shop.allocations.gpus.equip(spec, (), self.allocation.held.gpu_memory_mib)
        return replace(spec, devices=[node for node in spec.devices if node.path == GPU_CONTROL])

    async def run(self, container: Container) -> None:
        """Watch what it opens, and let it boot."""

        def watch() -> None:
            mounts = self.blueprint.setup.mounts
            targets = [each.path for each in mounts if not isinstance(each, BucketMount)]
            self._watch = Watch(container.pid, targets, has_gpu=bool(container.spec.devices))

        await finish_in_thread(watch)
        await container.start()

    def _watch_again(self) -> None:
        if self._watch is not None:
            self._watch.mark()

    async def _until_ready(self) -> bytes:
        """Wait for its runner's report, its end, or its limit on disk space."""
        assert self.allocation.root is not None, self.id
        upper, limit_mib = self.allocation.root.upper, self.blueprint.disk_mib
        async with asyncio.TaskGroup() as tasks:
            said, ended = tasks.create_task(self._talk()), tasks.create_task(self.container.wait())
            waits: list[asyncio.Task[object]] = [said, ended]
            if limit_mib:
                waits.append(tasks.create_task(disk_use.wait_exceeded(upper, limit_mib * MIB)))
            done, pending = await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
            for task in pending:
                task.cancel()
        self.container.drain_output()
        assert self._watch is not None, self.id
        if self._watch.has_sought_gpu():
            raise ContainerStartError(self.blueprint.gpu_refusal)
        if said not in done:
            how = ended.result().describe() if ended in done else "wrote more than ephemeral_disk"
            raise ContainerStartError(f"its process {how}")
        if not (answer := said.result()).startswith(wire.DONE):
            reason = self.container.mask.hide(answer, end=wire.REASON_BYTES_MAX)
            raise ContainerStartError(reason.decode(errors="replace"))
        return answer[len(wire.DONE) :]

    async def _talk(self) -> bytes:
        """Tell its runner what to load. Return DONE and its report, or why it is no template."""
        assert self._socket is not None, self.id
        loop, answer = asyncio.get_running_loop(), bytearray()
        try:
            orders = self._orders = await self._socket.accept_plain()
            self.allocation.stack.callback(orders.close)
            fields = await self.blueprint.request()
            await loop.sock_sendall(orders, b"".join((wire.encode(wire.LOAD, 0, fields), *fields)))
            while not answer.endswith(b"\n") and len(answer) <= wire.REPORT_BYTES_MAX:
                if not (more := await loop.sock_recv(orders, MIB)):
                    return f"its process {(await self.container.wait()).describe()}".encode()
                answer += more
        except (Error, OSError) as error:
            return str(error).encode(errors="replace")
        return bytes(answer).strip()

    def _take_files(self, report: bytes) -> None:
        root, shop = self.allocation.root, self._shop
        assert root is not None, self.id
        assert self._watch is not None, self.id
        self._read = self.blueprint.take_report(report, self._watch.stamps(), self.container.spec)
        placed = self.container.spec.placed
        try:
            layer = template_files.written_layer(root, placed, shop.cas, shop.images)
        except InvalidError as error:
            raise ContainerStartError(error.text) from error
        self.layer = layer
        self.held_bytes = self.container.cgroup.held_bytes()

    # --- forking -------------------------------------------------------------------------------

    def can_fork(self) -> bool:
        """Whether the interpreter of one that was loaded is still there; it never speaks again."""
        if self._orders is None:
            return False
        try:
            self._orders.recv(1)
        except BlockingIOError:
            return True
        except OSError:
            pass
        return False

    def fork(self) -> Fork:
        """Order a child; OSError."""
        assert self._orders is not None, self.id
        limit_bytes = self.container.spec.memory_limit_bytes
        if limit_bytes and len(self.copies) > self._room:
            self._room = len(self.copies)
            each_bytes = COPY_BYTES + self.held_bytes // COPY_SHARE
            self.container.cgroup.raise_memory_limit(limit_bytes + self._room * each_bytes)
        return Fork(self.container, self._orders)

    async def change_since(self, attached: Attached) -> str | None:
        """What a new container gets that is no more as the template has read it."""
        if attached.env != self._secrets:
            return "a secret"
        if not self._read:
            return None
        sources = {each.target: each.source for each in attached.mounts}
        return await finish_in_thread(lambda: template_files.first_changed(self._read, sources))


def _check_host(runtime: str) -> None:
    if runtime not in RUNTIMES:
        raise ContainerStartError(f"templates need crun or runc, and this host has {runtime}")
    with contextlib.suppress(OSError):
        if Path("/proc/sys/fs/suid_dumpable").read_text().strip() == "1":
            raise ContainerStartError("this host has fs.suid_dumpable=1, which makes them unsafe")
