"""The child of a template, from its fork until it is PID 1 of a container of its own.

    the template forks -> the OCI runtime makes an ordinary container in the child's PID namespace,
    which runs ``init -P`` -> the child is moved to its groups, enters its other namespaces and
    drops the template's rights -> it is compared with ``init -P`` -> it forks the runner

The child has run the user's code, so nothing rests on what it says: its pid comes from the kernel,
and is checked. ``hostd/runner/forking.py`` is the other end.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import socket
import struct
from collections.abc import Mapping, Sequence

from hostd.agent.functions.blueprint import UnfitError
from hostd.errors import ContainerStartError
from hostd.runner import wire
from hostd.runtime import small_files
from hostd.runtime.container import Container
from hostd.runtime.finishing import finish_in_thread
from hostd.runtime.spawn import Process
from hostd.runtime.spec import Joined

STEP_TIMEOUT_S = 30.0
"""For a step of the child; a fork takes some milliseconds for each gigabyte."""
RIGHTS = ("Uid", "Gid", "Groups", "CapInh", "CapPrm", "CapEff", "CapBnd", "CapAmb")
"""Of /proc/<pid>/status."""
_UCRED = struct.Struct("3i")


class Fork:
    """One child; ``close`` must follow. Methods raise ContainerStartError and OSError."""

    def __init__(self, template: Container, orders: socket.socket) -> None:
        """Order it from a template, through the connection to its runner."""
        self._template = template
        self._orders = orders
        self._process: Process | None = None
        self._inner_pid = 0
        """As the template sees it."""
        self._open = contextlib.ExitStack()
        """What is needed until the runner starts."""
        self._line, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self._open.enter_context(self._line)
        with theirs, contextlib.suppress(OSError):  # Then the line is closed: ``arrived`` says so.
            self._line.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
            socket.send_fds(orders, [wire.ORDER.pack(0)], [theirs.fileno()])
        self._line.setblocking(False)

    async def arrived(self) -> Joined:
        """Wait until the child is there; what the OCI runtime must know of it."""
        pid = await self._step_done()
        process = Process(pid)
        try:
            inner, depth = _status(pid)["NSpid"], len(_status(self._template.pid)["NSpid"])
            is_init = len(inner) == depth + 1 and inner[-1] == "1"
            namespace = self._namespace(pid, "pid")
            if not (is_init and pid in self._template.cgroup.members() and process.exists()):
                raise ContainerStartError("the template has named a process that is no new child")
        except BaseException:
            process.forget()
            raise
        self._process, self._inner_pid = process, int(inner[-2])
        process.exited()  # It gives the descriptor back, whether a container comes of it or not.
        own = f"/proc/{os.getpid()}/fd"
        user = self._namespace(self._template.pid, "user")
        return Joined(
            init=process,
            user=f"{own}/{user}",
            pid=f"{own}/{namespace}",
            template_pid=self._template.pid,
        )

    async def enter(
        self, container: Container, before: Mapping[str, str], arguments: Sequence[str] = ()
    ) -> None:
        """Bring the child into the container that was created around it.

        Args:
            before: the template's variables.
            arguments: for the copy's program.
        """
        model, descriptors = await finish_in_thread(lambda: self._move(container))
        await container.start()
        words = [str(len(arguments)), *arguments, *_changes(before, container.spec.env)]
        message = os.fsencode("".join(f"{word}\0" for word in words))
        if len(message) > wire.VARIABLES_BYTES_MAX:
            raise UnfitError(f"its arguments are longer than {wire.VARIABLES_BYTES_MAX:,} bytes")
        socket.send_fds(self._line, [message], descriptors)
        await self._step_done()
        has = _status(container.pid)
        wrong = [name for name in RIGHTS if has[name] != model[name]]
        for kind, descriptor in zip(wire.NAMESPACES, descriptors[2:], strict=True):
            if os.stat(f"/proc/{container.pid}/ns/{kind}").st_ino != os.fstat(descriptor).st_ino:
                wrong.append(f"{kind} namespace")
        if wrong:
            raise ContainerStartError(f"the copy differs from a container in {', '.join(wrong)}")

    def _move(self, container: Container) -> tuple[dict[str, list[str]], list[int]]:
        """In a thread, while ``init -P`` cannot be reached: its status, logs and namespaces."""
        helper = container.helper_pid
        access = os.O_RDWR if container.spec.outlives else os.O_WRONLY  # As ``output`` has them.
        descriptors = [self._opened(f"/proc/{helper}/fd/{fd}", access) for fd in (1, 2)]
        descriptors += [self._namespace(helper, kind) for kind in wire.NAMESPACES]
        for path in container.cgroup.paths:
            if self._process is None or not self._process.exists():
                raise ContainerStartError("the copy has ended")
            small_files.write_bytes(path / "cgroup.procs", b"%d" % container.pid)
        return _status(helper), descriptors

    def go(self) -> None:
        """Let it fork the runner; if it has ended, its container tells."""
        with contextlib.suppress(OSError):
            self._line.send(wire.DONE)
        self._open.close()

    def close(self) -> None:
        """End the child if it runs, and let the template collect it."""
        self._open.close()
        if self._process is not None:
            self._process.signal(signal.SIGKILL)
            self._process.exited().add_done_callback(self._collect)

    def _collect(self, _: object) -> None:
        with contextlib.suppress(OSError):  # The template has ended, and its PID 1 does it.
            self._orders.send(wire.ORDER.pack(self._inner_pid))

    def _namespace(self, pid: int, kind: str) -> int:
        return self._opened(f"/proc/{pid}/ns/{kind}", os.O_RDONLY)

    def _opened(self, path: str, access: int) -> int:
        descriptor = os.open(path, access)
        self._open.callback(os.close, descriptor)
        return descriptor

    async def _step_done(self) -> int:
        """Wait for the child's next message; its pid on this host."""
        loop, readable = asyncio.get_running_loop(), asyncio.Event()
        loop.add_reader(self._line.fileno(), readable.set)
        try:
            async with asyncio.timeout(STEP_TIMEOUT_S):
                await readable.wait()
        except TimeoutError:
            raise ContainerStartError(f"the copy was silent for {STEP_TIMEOUT_S:g} s") from None
        finally:
            loop.remove_reader(self._line.fileno())
        # No room for descriptors beside the credentials: the kernel drops any that are sent.
        room = socket.CMSG_SPACE(_UCRED.size)
        said, extras, _, _ = self._line.recvmsg(wire.REASON_BYTES_MAX, room)
        if said != wire.DONE:
            raise ContainerStartError(said.decode(errors="replace") or "the copy has ended")
        return int(_UCRED.unpack(extras[0][2])[0])


def _status(pid: int) -> dict[str, list[str]]:
    lines = small_files.read_text(f"/proc/{pid}/status").split("\n")
    return {name: value.split() for name, _, value in (line.partition(":") for line in lines)}


def _changes(before: Mapping[str, str], now: Mapping[str, str]) -> list[str]:
    """Name, old and new value of each variable that differs; ``=`` begins a value that exists."""
    words = []
    for name in {*before, *now}:
        if before.get(name) != now.get(name):
            words += [name, *(f"={env[name]}" if name in env else "" for env in (before, now))]
    return words
