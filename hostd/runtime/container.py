"""One container from its creation to its end.

    created --start--> running --PID 1 ends--> ended --delete--> gone

Every process of a container lives in its PID namespace: when PID 1 ends, the kernel ends all others
before PID 1 can be reaped. So killing PID 1 (through its pidfd, which never means another process)
kills everything, a fork bomb included, and afterwards only empty directories are left to remove.
A container that shares another one's PID namespace is killed through its control groups instead.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import itertools
import json
import os
import signal
import socket
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from concurrent.futures import Executor
from dataclasses import dataclass, replace
from pathlib import Path
from signal import SIGTERM

from hostd.errors import ConflictError, ContainerStartError, Error
from hostd.log import get_logger
from hostd.model import ContainerProcess
from hostd.runtime import sweep
from hostd.runtime.cgroup import Cgroup
from hostd.runtime.exec_process import KILL_TIMEOUT_S, ExecProcess, LastingProcess, read_pid
from hostd.runtime.logs.mask import Mask
from hostd.runtime.logs.output import ContainerOutput
from hostd.runtime.oci.apparmor import AppArmor
from hostd.runtime.oci.bundle import HostLimits, add_apparmor_profile, process_object
from hostd.runtime.oci.oci import InnerProcess, OCIRuntime
from hostd.runtime.oci.pty import console_socket
from hostd.runtime.oci.rootfs import User, check_cwd
from hostd.runtime.pressure import Pressure
from hostd.runtime.processes import describe
from hostd.runtime.rules import timeouts
from hostd.runtime.rules.ending import end_programs
from hostd.runtime.shim import Shim
from hostd.runtime.spawn import GROUP_POLL_S, Process, Stdio
from hostd.runtime.spec import ContainerExit, ContainerSpec, Usage
from hostd.runtime.streams import Pipes, Streams, set_size

log = get_logger(__name__)

FREEZE_TIMEOUT_S = 10.0
"""For processes to stand still; one in the middle of a long write needs a moment."""

OUTPUT_GRACE_S = 2.0
"""For the pipes to end after PID 1 did; they do at once unless a descriptor escaped."""

_Execute = Callable[..., Awaitable[int]]
"""``OCIRuntime.execute``, which lacks only the streams and the console."""


@dataclass(frozen=True, slots=True)
class Host:
    """What all containers of a daemon share."""

    oci: OCIRuntime
    places: sweep.Places
    limits: HostLimits
    executor: Executor
    shim: Shim
    apparmor: AppArmor | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Made:
    """What creating a container gave. Either ``output`` or ``master`` (a terminal) is there."""

    process: Process
    cgroup: Cgroup
    user: User
    address: str | None
    output: ContainerOutput | None
    master: int | None
    helper: Process | None = None
    """Of a copy of a template: the OCI runtime's process, which is not its PID 1."""


class Container:
    """A created container; in the end comes ``delete``, which ``Runtime.close`` does otherwise."""

    def __init__(
        self,
        spec: ContainerSpec,
        made: Made,
        *,
        host: Host,
        on_deleted: Callable[[Container], None],
        is_started: bool = False,
    ) -> None:
        self.spec = replace(spec, stdin=None, stdio=None)
        self.id = spec.id
        self.pid = made.process.pid
        self.address = made.address
        self.terminal: Streams | None = None
        self.shortage: Error | None = None
        """Why it is killed, if that is for its host's sake."""
        self.killed_at_s: float | None = None
        """When it was first killed, by the monotonic clock."""
        self.pid_sharers: set[Container] = set()
        """The running containers that share its PID namespace, and would be killed by its end."""
        self._host = host
        self._process = made.process
        self._helper = made.helper or made.process
        self.helper_pid = self._helper.pid
        self._helper.exited()  # PID 1 cannot end before it is reaped.
        self._cgroup = made.cgroup
        self.user = made.user
        self._output = made.output
        self.mask = made.output.mask if made.output is not None else Mask(spec.secrets)
        """It hides the container's secrets in text that does not come through its output."""
        self._on_deleted = on_deleted
        self._started = is_started
        self._gone = False
        self._deleting = asyncio.Lock()
        self._exec_serial = itertools.count(1)
        self._last_usage = Usage()
        self._loop = asyncio.get_running_loop()
        self._freezes, self._freezing = 0, asyncio.Lock()
        self._ended: asyncio.Future[ContainerExit] = self._loop.create_future()
        exited = made.process.exited()
        exited.add_done_callback(self._on_exit)
        if made.master is not None:
            self.terminal = Streams({"stdout": made.master}, made.master, exited)
        if made.output is not None:
            made.output.begin()

    @property
    def bundle(self) -> Path:
        """The container's directory in the run directory, which goes when the container does."""
        return self._host.places.bundles / self.id

    @property
    def is_running(self) -> bool:
        """Whether PID 1 exists."""
        return self._process.is_running

    async def start(self, checkpoint: Path | None = None) -> None:
        """Let the program run; with a ``checkpoint``, let the programs go on that it has.

        Raises:
            ContainerStartError: it cannot be executed (no such file, no such user's right, …).
        """
        if self._started:
            return
        if checkpoint is None:
            await self._host.oci.start(self.id, self.bundle, exited=self._helper.exited())
        else:
            await self._host.oci.restore(self.id, self.bundle, directory=checkpoint)
        self._started = True
        # It holds the environment; nobody needs it any more.
        (self.bundle / "config.json").unlink(missing_ok=True)

    def drain_output(self, *, flush: bool = True) -> None:
        """Hand to the sink what the container has written until now.

        Args:
            flush: also text after the last newline, as a line of its own.
        """
        if self._output is not None:
            self._output.drain(flush=flush)

    def when_output_drained(self, callback: Callable[[], None]) -> None:
        """Call back when the sink has what was written until now; at once, except in a flood."""
        if self._output is None:
            callback()
        else:
            self._output.when_drained(callback)

    def note(self, text: str) -> None:
        """Add a line of hostd itself to its output, if that is kept."""
        if self._output is not None:
            self._output.note(text)

    def pause_output(self) -> None:
        """Leave what it writes from now on in its pipes."""
        if self._output is not None:
            self._output.pause()

    async def wait(self) -> ContainerExit:
        """How it ended; done when PID 1 has ended and all its output was handed on."""
        return await asyncio.shield(self._ended)

    def when_ended(self, callback: Callable[[], None]) -> None:
        """Call this when PID 1 has ended."""
        self._process.exited().add_done_callback(lambda _: callback())

    @property
    def cgroup(self) -> Cgroup:
        """Its groups."""
        return self._cgroup

    def others(self) -> set[int]:
        """The host's pids of all its processes but PID 1 and, in a copy, the OCI runtime's."""
        return self._cgroup.processes() - {self.pid, self.helper_pid}

    @property
    def has_init(self) -> bool:
        """Whether PID 1 is an init, and not the program itself."""
        return self.spec.init or self.spec.is_of_template

    def has_several_programs(self) -> bool:
        """Return whether ``others`` has more than one process, at a fraction of its cost."""
        try:
            return len(set(self._cgroup.members()) - {self.pid, self.helper_pid}) > 1
        except OSError:
            return False

    async def inner_processes(self) -> list[dict[str, str]]:
        """Return gVisor's table of processes. Raises ContainerStartError after its end."""
        return await self._host.oci.processes(self.id, self.bundle)

    async def inner_details(self) -> list[InnerProcess]:
        """Return the sessions and variables of those processes too; ContainerStartError."""
        return await self._host.oci.process_details(self.id, self.bundle)

    async def signal_inner(self, pid: int, number: int) -> None:
        """Signal a process of that table. Raises ContainerStartError if it has ended."""
        await self._host.oci.signal(self.id, self.bundle, pid=pid, number=number)

    def signal(self, number: int) -> None:
        """Send a signal to PID 1; an init forwards it to the program."""
        self._process.signal(number)

    def kill(self) -> None:
        """End every process of the container now."""
        self.killed_at_s = self.killed_at_s or time.monotonic()
        self._process.signal(signal.SIGKILL)
        if self.spec.pids_of:
            self._cgroup.forbid_forks()
            self._cgroup.kill()

    async def stop(
        self,
        *,
        grace_s: float,
        ask_main: Callable[[], None] | None = None,
        number: int = SIGTERM,
    ) -> ContainerExit:
        """Give the programs a signal and a grace period (``end_programs``), then kill the rest.

        Raises:
            TimeoutError: a process hangs in the kernel.
        """
        if self._started and grace_s > 0 and self.is_running:
            await end_programs(self, grace_s, ask_main=ask_main, number=number)
        self.kill()
        async with asyncio.timeout(KILL_TIMEOUT_S):
            return await self.wait()

    async def exec(
        self,
        args: Sequence[str],
        *,
        env: Mapping[str, str] | None = None,
        cwd: str | None = None,
        tty: tuple[int, int] | None = None,
        lasts_as: str = "",
        is_marked: bool = False,
    ) -> ExecProcess:
        """Start one more program as the container's user, with its environment and limits.

        Args:
            args: the program and its arguments.
            env: added to the container's environment.
            cwd: None: the container's.
            tty: rows and columns of a terminal; None: pipes.
            lasts_as: it outlives the daemon; the name for ``adopt_process``.
            is_marked: with ``lasts_as``, it allows ``kill_command`` to find its daemons.

        Raises:
            ConflictError: the container does not run.
            ContainerStartError: the program cannot be executed.
        """
        apparmor_profile = await self._apparmor_profile()
        if not self._started or not self.is_running:
            raise ConflictError(f"container {self.id} does not run")
        check_cwd(cwd or self.spec.cwd)
        path = self._exec_path(lasts_as or str(next(self._exec_serial)))
        mark = timeouts.mark_of(lasts_as) if is_marked else None
        self._write_process(
            path,
            args,
            env=env or {},
            cwd=cwd,
            tty=tty,
            apparmor_profile=apparmor_profile,
            mark=mark,
        )
        shim = self._host.shim
        execute = functools.partial(
            self._host.oci.execute,
            self.id,
            path,
            parent=functools.partial(shim.spawn, lasts_as) if lasts_as else None,
            inner_pid_file=path.with_suffix(".inner") if is_marked and self._has_gvisor else None,
        )
        try:
            if tty is None:
                made = await self._exec_with_pipes(execute, lasts_as)
            else:
                made = await self._exec_with_terminal(execute, lasts_as, tty)
            return LastingProcess.begun(made, shim, lasts_as) if lasts_as else made
        except BaseException:
            if lasts_as:
                shim.drop(lasts_as)
                self.forget_command(lasts_as)
            raise
        finally:
            _remove_exec_files(path)

    def adopt_process(self, lasts_as: str) -> LastingProcess:
        """Go on with a program that ``exec`` has started under an earlier daemon."""
        pid = self._host.shim.found[lasts_as].pid
        process = self._process if pid == self.pid else Process(pid)
        return LastingProcess.adopt(self._host.shim, lasts_as, process)

    async def adopt_starting(self, lasts_as: str) -> LastingProcess | None:
        """Finish an ``exec`` that an earlier daemon has begun. Return None if nothing has run.

        Raises:
            ConflictError: the program may have run, and cannot be found.
        """
        path = self._exec_path(lasts_as)
        try:
            pid_file = path.with_suffix(".pid")
            return await LastingProcess.adopt_starting(self._host.shim, lasts_as, pid_file)
        finally:
            _remove_exec_files(path)

    async def kill_command(self, lasts_as: str, process: ExecProcess) -> None:
        """Kill a program of ``exec`` with all that it has started."""
        mark = timeouts.mark_of(lasts_as)
        if self._has_gvisor:
            inner_pid = read_pid(self._exec_path(lasts_as).with_suffix(".inner"))
            await timeouts.kill_in_gvisor(self, inner_pid, mark)
        else:
            await asyncio.to_thread(timeouts.kill_on_host, self, process.pid, mark)
        process.signal(signal.SIGKILL)

    def forget_command(self, lasts_as: str) -> None:
        """Remove what was kept for ``kill_command``."""
        if self._has_gvisor:
            self._exec_path(lasts_as).with_suffix(".inner").unlink(missing_ok=True)

    @property
    def _has_gvisor(self) -> bool:
        return self.spec.isolation == "gvisor"

    def _exec_path(self, name: str) -> Path:
        return self.bundle / f"exec-{name.replace('/', '-')}.json"

    async def exec_on_socket(
        self, args: Sequence[str], *, env: Mapping[str, str], connection: socket.socket
    ) -> None:
        """Start a program as ``exec`` does, in ``/``, with a socket as its standard streams.

        The program must end by itself when the other end of the socket is closed.
        """
        apparmor_profile = await self._apparmor_profile()
        path = self._exec_path(str(next(self._exec_serial)))
        self._write_process(
            path, args, env=env, cwd="/", tty=None, apparmor_profile=apparmor_profile
        )
        stdio = Stdio(connection.fileno(), connection.fileno(), connection.fileno())
        try:
            pid = await self._host.oci.execute(self.id, path, stdio=stdio, console=None)
            Process(pid).exited()  # PID 1 cannot end before this one is reaped.
        finally:
            _remove_exec_files(path)

    @contextlib.asynccontextmanager
    async def frozen(self) -> AsyncIterator[None]:
        """All its processes stand still inside the block: its files do not change.

        Raises:
            ConflictError: they do not stop.
        """
        in_thread = functools.partial(self._loop.run_in_executor, self._host.executor)
        self._freezes += 1  # Blocks may overlap, and the last one to end thaws.
        try:
            async with self._freezing:
                if not await in_thread(self._cgroup.freeze, FREEZE_TIMEOUT_S):
                    raise ConflictError(f"container {self.id} could not be made to stand still")
            yield
        finally:
            self._freezes -= 1
            await asyncio.shield(self._thaw_unless_frozen())

    async def _thaw_unless_frozen(self) -> None:
        async with self._freezing:
            if not self._freezes:
                await self._loop.run_in_executor(self._host.executor, self._cgroup.thaw)

    def first_process(self, pipes: Pipes, lasts_as: str = "") -> ExecProcess:
        """PID 1 as if ``exec`` had started it; the container was created with these pipes."""
        if lasts_as:
            LastingProcess.announce(self._host.shim, lasts_as, *pipes.our_ends)
        made = ExecProcess(self._process, pipes.streams(self._process.exited()))
        return LastingProcess.begun(made, self._host.shim, lasts_as) if lasts_as else made

    @contextlib.asynccontextmanager
    async def paused(self) -> AsyncIterator[None]:
        """As ``frozen``, but gVisor itself runs on, for ``checkpoint``. ContainerStartError."""
        try:
            await self._host.oci.set_paused(self.id, self.bundle, is_paused=True)
            yield
        finally:
            await asyncio.shield(self.resume())

    async def resume(self) -> None:
        """Let it go on if it is paused."""
        with contextlib.suppress(ContainerStartError):  # It is not, or it has ended.
            await self._host.oci.set_paused(self.id, self.bundle, is_paused=False)

    async def checkpoint(self, directory: Path) -> None:
        """Save its memory in a new directory (``Runtime.can_checkpoint``); ContainerStartError."""
        await self._host.oci.checkpoint(self.id, self.bundle, directory=directory)

    def usage(self) -> Usage:
        """What it uses now, or used last."""
        if self.is_running:
            self._last_usage = self._cgroup.usage()
        return self._last_usage

    def pressure(self) -> Pressure | None:
        """What it asks of its host now; None once it has ended."""
        return self._cgroup.pressure() if self.is_running else None

    def processes(self) -> list[ContainerProcess]:
        """Everything that runs in it. Reads /proc: in a thread."""
        return describe(self._cgroup.processes())

    def open_paths(self) -> set[str]:
        """What its processes on the host have open, gVisor's own included. In a thread."""
        found = set()
        for pid in self._cgroup.processes():
            with contextlib.suppress(OSError):  # It has ended.
                for link in Path(f"/proc/{pid}/fd").iterdir():
                    with contextlib.suppress(OSError):  # It was closed.
                        found.add(os.readlink(link))
        return found

    def open_streams(self) -> frozenset[str]:
        """The pipes and terminals among ``open_paths``."""
        return frozenset(p for p in self.open_paths() if p.startswith(("pipe:", "/dev/pts/")))

    async def delete(self) -> None:
        """End it if it runs, and remove everything of it; may be repeated.

        Raises:
            TimeoutError: a process hangs in the kernel; a later call may succeed.
        """
        async with self._deleting:
            if self._gone:
                return
            self.kill()
            async with asyncio.timeout(KILL_TIMEOUT_S):
                await self.wait()
                while self.spec.pids_of and self._cgroup.kill():  # noqa: ASYNC110 - no event tells
                    await asyncio.sleep(GROUP_POLL_S)
            if self.terminal is not None:
                self.terminal.close()
            removed = await self._loop.run_in_executor(
                self._host.executor, sweep.remove_ended, self._host.places, self.id, self._cgroup
            )
            if not removed:
                log.warning("control group not removed", container=self.id)
            self._gone = True
            self._on_deleted(self)

    def _on_exit(self, exited: asyncio.Future[int]) -> None:
        """PID 1 was reaped: read the last figures before its groups go, then wait for the pipes."""
        self._last_usage = usage = self._cgroup.usage()
        code = os.waitstatus_to_exitcode(exited.result())
        peak = usage.peak_bytes
        if not (peak and self._cgroup.records_peak()):
            peak = max(peak, self._process.peak_rss_bytes)
        oom_kills = self._cgroup.oom_kills()
        is_oom = code != 0 and oom_kills > 0
        ended = ContainerExit(
            exit_code=code if code >= 0 else None,
            signal=-code if code < 0 else None,
            oom=is_oom,
            is_host_oom=is_oom and not self._cgroup.met_memory_limit(),
            shortage=self.shortage if code != 0 else None,
            peak_bytes=peak,
            cpu_s=usage.cpu_s,
            system_s=usage.cpu_s * self._cgroup.system_share(),
            oom_kills=oom_kills,
        )
        if self._output is None:
            self._ended.set_result(ended)
            return
        output, pids_max = self._output, self._cgroup.pids_limit_met()
        killed = oom_kills if code == 0 else 0
        output.finish()
        timer = self._loop.call_later(OUTPUT_GRACE_S, output.when_drained, output.close)

        def finish(_: object) -> None:
            timer.cancel()
            if ended.shortage is not None or ended.is_host_oom:
                output.note(f"the container {ended.describe()}")
            if killed:
                output.note(ended.describe_kills())
            if pids_max:
                output.note(
                    f"the container met its limit of {pids_max} processes and threads;"
                    " runtime.pids_max of the host raises it"
                )
            self._ended.set_result(ended)

        self._output.ended.add_done_callback(finish)

    async def _apparmor_profile(self) -> str:
        apparmor = self._host.apparmor
        return await asyncio.to_thread(apparmor.loaded_profile) if apparmor else ""

    def _write_process(
        self,
        path: Path,
        args: Sequence[str],
        *,
        env: Mapping[str, str],
        cwd: str | None,
        tty: tuple[int, int] | None,
        apparmor_profile: str,
        mark: int | None = None,
    ) -> None:
        process = process_object(
            list(args),
            env={**self.spec.env, **env},
            cwd=cwd or self.spec.cwd,
            user=self.user,
            profile=self.spec.rights,
            tty=tty,
            limits=self._host.limits,
            has_devices=bool(self.spec.devices),
        )
        add_apparmor_profile(process, self.spec, apparmor_profile)
        if mark is not None:
            timeouts.add_mark(process, mark, has_gvisor=self._has_gvisor)
        path.write_text(json.dumps(process))
        path.chmod(0o600)

    async def _exec_with_terminal(
        self, execute: _Execute, lasts_as: str, size: tuple[int, int]
    ) -> ExecProcess:
        with console_socket(self._host.places.consoles) as console:
            if lasts_as:
                LastingProcess.announce(self._host.shim, lasts_as, [], None)
            process = Process(await execute(stdio=Stdio(), console=console.path))
            try:
                master = await console.receive()
            except ContainerStartError:
                process.signal(signal.SIGKILL)
                await process.wait(KILL_TIMEOUT_S)
                raise
        set_size(master, *size)
        return ExecProcess(process, Streams({"stdout": master}, master, process.exited()))

    async def _exec_with_pipes(self, execute: _Execute, lasts_as: str) -> ExecProcess:
        with contextlib.closing(Pipes()) as pipes:
            if lasts_as:
                LastingProcess.announce(self._host.shim, lasts_as, *pipes.our_ends)
            process = Process(await execute(stdio=pipes.stdio, console=None))
            return ExecProcess(process, pipes.streams(process.exited()))


def _remove_exec_files(path: Path) -> None:
    for suffix in (".json", ".pid", ".log"):
        path.with_suffix(suffix).unlink(missing_ok=True)
