"""The OCI runtime program: crun where it works, runc, or any other with runc's command line.

The interface is small on purpose: create, start, exec, delete. Waiting, signals, resource figures
and clean-up are done by hostd itself through pidfds and control groups, which costs nothing and
works the same for every runtime. Measured on 2 cores: ``runc create`` 20-26 ms, ``runc start`` 6
ms, ``runc delete`` 6 ms; so start is done here where the runtime's way is known (a fifo in its
state directory), and delete is own clean-up (``sweep``).
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import json
import os
import re
import shutil
import subprocess
from collections.abc import Awaitable, Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from hostd.errors import ConfigError, ContainerStartError
from hostd.linux import libc
from hostd.log import get_logger
from hostd.runtime import small_files
from hostd.runtime.cgroup import CgroupTree
from hostd.runtime.oci.crun import CrunShortcuts
from hostd.runtime.oci.null_device import with_private_null
from hostd.runtime.shim import HIDING
from hostd.runtime.shim_program import hiding
from hostd.runtime.spawn import Process, Stdio, end_group, spawn
from hostd.runtime.streams import wait_readable

log = get_logger(__name__)

COMMAND_TIMEOUT_S = 30.0
"""For one command of the runtime: a thousand times the median; a loaded disk may take seconds."""

CHECKPOINT_TIMEOUT_S = 280.0
"""To write or read all memory of a container; clients wait for 300 s."""

VERSION_TIMEOUT_S = 10.0
FIFO_TIMEOUT_S = 10.0
ERROR_TEXT_MAX = 4096

# What a runtime gets of the daemon's environment: nothing that an image or a user chose.
_ENVIRONMENT = {"PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"}
_GO_ENVIRONMENT = {"GOMAXPROCS": "2"}
"""runc is one sequence of steps with a helper or two: with one thread it takes 2-3 ms longer, and
the threads of a machine with many cores would find nothing to do."""

_WITHOUT_NET_SETTINGS = (*HIDING, "/proc/sys/net")
"""For gVisor while it takes over a container's network. Its releases until 2024 mistake a namespace
with net.core.rmem_default for the host's own; newer kernels show that setting in every one."""
_DISCONNECT = "--net-disconnect-ok"
"""Of gVisor since 2024: a checkpoint resets connections. Before, one in TIME_WAIT failed it."""

Parent = Callable[[Sequence[str], Mapping[str, str], Stdio, str], Awaitable[Process]]
"""Starts a program with these arguments, environment and streams, without this mount; OSError."""


@dataclass(frozen=True, slots=True)
class RuntimeProgram:
    """An OCI runtime that was found on this machine."""

    path: str
    name: str
    """``runc``, ``crun`` or what the program calls itself."""
    version: str

    @property
    def is_too_old(self) -> bool:
        """Whether it is a crun such as Ubuntu 22.04's, under which current images get no threads.

        It answers clone3 with EPERM in place of ENOSYS, so glibc does not fall back to clone.
        """
        return self.name == "crun" and version_numbers(self.version)[:1] == (0,)

    @property
    def joins_user_namespaces(self) -> bool:
        """Whether ``exec`` works where a container has a user namespace and a prepared network.

        Older runc enters the user namespace first, and is refused the network's (runc #4390).
        """
        return self.name != "runc" or version_numbers(self.version) >= (1, 3, 0)


@dataclass(frozen=True, slots=True)
class InnerProcess:
    """A process under gVisor, with gVisor's own pids."""

    pid: int
    parent: int
    session: int
    env: Sequence[str]


PREFERRED = ("crun", "runc")
"""What ``auto`` tries. crun creates a container in 10 ms where runc takes 25."""


def find_programs(setting: str) -> list[RuntimeProgram]:
    """The runtimes that the configuration allows, the preferred one first; never empty.

    Raises:
        ConfigError: the one that it names, or any for ``auto``, is not there or does not answer.
    """
    if setting != "auto":
        return [find_program(setting)]
    installed = [name for name in PREFERRED if shutil.which(name, path=_search_path())]
    programs = [find_program(name) for name in installed or PREFERRED[-1:]]
    return sorted(programs, key=lambda program: program.is_too_old)


def _search_path() -> str:
    return os.environ.get("PATH", "") + ":" + _ENVIRONMENT["PATH"]


def find_program(setting: str) -> RuntimeProgram:
    """Find the runtime of this name or path and ask its version.

    Raises:
        ConfigError: it is not there, or does not answer.
    """
    path = shutil.which(setting, path=_search_path())
    if path is None:
        raise ConfigError(
            f"runtime.oci is {setting!r}, which is not installed",
            hint="install crun or runc, or set runtime.oci to the path of another OCI runtime",
        )
    try:
        done = subprocess.run(
            [path, "--version"],
            capture_output=True,
            text=True,
            timeout=VERSION_TIMEOUT_S,
            check=True,
        )
    except (OSError, subprocess.SubprocessError) as error:
        raise ConfigError(
            f"runtime.oci is {path}, which does not tell its version: {error}"
        ) from error
    return parse_version(path, done.stdout)


def parse_version(path: str, text: str) -> RuntimeProgram:
    """Read the output of ``--version``: ``runc version 1.1.5+ds1``."""
    found = re.search(r"^(\w+) version\s+(\S+)", text, re.MULTILINE)
    name, version = found.groups() if found else (Path(path).name, "unknown")
    return RuntimeProgram(path, name, version)


def version_numbers(version: str) -> tuple[int, ...]:
    """The leading numbers of a version: ``1.1.5+ds1`` gives (1, 1, 5)."""
    found = re.match(r"\d+(\.\d+)*", version)
    return tuple(int(n) for n in found.group().split(".")) if found else ()


def gvisor_options(program: RuntimeProgram) -> tuple[str, ...]:
    """Options with which gVisor works on the host's own files, as snapshots and the file API need.

    Newer releases keep what a container writes in a layer of their own unless told otherwise.
    """

    def is_known(option: str) -> bool:
        probe = [program.path, option, "--version"]
        done = subprocess.run(probe, capture_output=True, timeout=VERSION_TIMEOUT_S, check=False)
        return done.returncode == 0

    return ("--file-access=shared", *filter(is_known, ("--overlay2=none", _DISCONNECT)))


class OCIRuntime:
    """Runs the program's commands; all of them bounded in time."""

    def __init__(
        self,
        program: RuntimeProgram,
        *,
        root: Path,
        tree: CgroupTree,
        options: Sequence[str] = (),
    ) -> None:
        self.program = program
        self.root = root
        self._options = options
        self._environment = dict(_ENVIRONMENT)
        if program.name == "runc":
            self._environment |= _GO_ENVIRONMENT
        self.crun = CrunShortcuts(program.path) if program.name == "crun" else None
        # crun refuses a version 2 tree beside version 1 controllers; it runs where there is none.
        self._hidden: str | None = None
        self._thread: ThreadPoolExecutor | None = None
        if program.name == "crun" and tree.version == "hybrid" and tree.unified is not None:
            self._hidden = str(tree.unified.mount_point)
            self._thread = ThreadPoolExecutor(1, thread_name_prefix="hostd-crun")

    def close(self) -> None:
        """End the helper thread."""
        if self.crun is not None:
            self.crun.close()
        if self._thread is not None:
            self._thread.shutdown()

    async def create(
        self,
        container_id: str,
        bundle: Path,
        *,
        stdio: Stdio,
        console: Path | None,
        parent: Parent | None = None,
        has_own_keyring: bool = False,
    ) -> int:
        """Create a container that waits for ``start``.

        Args:
            has_own_keyring: for one that can read ``/proc/keys``, which would list the daemon's.

        Returns:
            The host pid of its PID 1, which is a child of this process now, or of ``parent``.

        Raises:
            ContainerStartError: with the runtime's own words; what it left is the caller's to
            sweep.
        """
        args = ["create", "--bundle", str(bundle), "--pid-file", str(bundle / "pid")]
        if self.program.name in ("runc", "crun") and not has_own_keyring:
            # Keys count against root's quota; containers may not use them anyway (seccomp).
            args.append("--no-new-keyring")
        if console is not None:
            args += ["--console-socket", str(console)]
        log_path = bundle / "log.json"
        await self._run([*args, container_id], log_path=log_path, stdio=stdio, parent=parent)
        return int(small_files.read_text(bundle / "pid"))

    async def start(self, container_id: str, bundle: Path, *, exited: asyncio.Future[int]) -> None:
        """Let the program of a created container run; ``exited`` tells when its PID 1 is gone.

        Raises:
            ContainerStartError: the container is gone, or its program cannot be executed.
        """
        fifo = self.root / container_id / "exec.fifo"
        if self.program.name == "runc" and fifo.exists():
            await _open_runc_gate(fifo, exited)
        elif self.program.name == "crun" and fifo.exists():
            _open_crun_gate(fifo)
        else:
            await self._start_by_command(container_id, bundle)

    async def _start_by_command(self, container_id: str, bundle: Path) -> None:
        await self._run(["start", container_id], log_path=bundle / "log.json", stdio=Stdio())

    @property
    def can_checkpoint(self) -> bool:
        """Whether ``checkpoint`` and ``restore`` work."""
        return {_DISCONNECT, "--network=sandbox"} <= set(self._options)

    async def set_paused(self, container_id: str, bundle: Path, *, is_paused: bool) -> None:
        """Stop a container's programs, or let them go on; ContainerStartError."""
        await self._command(["pause" if is_paused else "resume", container_id], bundle)

    async def processes(self, container_id: str, bundle: Path) -> list[dict[str, str]]:
        """Return the rows of gVisor's ``ps``, each by the names of the columns."""
        path = bundle / "ps.out"
        with path.open("wb") as file:
            stdio = Stdio(stdout=file.fileno())
            await self._run(["ps", container_id], log_path=bundle / "ps.log", stdio=stdio)
        names, *rows = map(str.split, path.read_text(errors="replace").split("\n"))
        found = (dict(zip(names, row, strict=False)) for row in rows if len(row) >= len(names))
        return [each for each in found if each.get("PID", "").isdecimal()]

    async def process_details(self, container_id: str, bundle: Path) -> list[InnerProcess]:
        """Return the processes that run under gVisor; ContainerStartError."""
        with os.fdopen(libc.memfd_create("procfs"), "rb") as file:  # Variables may hold secrets.
            args, stdio = ["trace", "procfs", container_id], Stdio(stdout=file.fileno())
            await self._run(args, log_path=bundle / "trace.log", stdio=stdio)
            file.seek(0)
            dump = file.read()
        return await asyncio.to_thread(_inner_processes, dump)

    async def signal(self, container_id: str, bundle: Path, *, pid: int, number: int) -> None:
        """Signal one process under gVisor; ContainerStartError."""
        await self._command(["kill", f"--pid={pid}", container_id, str(number)], bundle)

    async def checkpoint(self, container_id: str, bundle: Path, *, directory: Path) -> None:
        """Write a container's memory to a new directory; it stays. ContainerStartError."""
        args = ["checkpoint", "--leave-running", "--compression=none", f"--image-path={directory}"]
        await self._command([*args, container_id], bundle, timeout_s=CHECKPOINT_TIMEOUT_S)

    async def restore(self, container_id: str, bundle: Path, *, directory: Path) -> None:
        """Start a created container from a checkpoint; ContainerStartError."""
        args = ["restore", "--detach", f"--bundle={bundle}", f"--image-path={directory}"]
        await self._command([*args, container_id], bundle, timeout_s=CHECKPOINT_TIMEOUT_S)

    async def _command(
        self, args: Sequence[str], bundle: Path, *, timeout_s: float = COMMAND_TIMEOUT_S
    ) -> None:
        log_path = bundle / f"{args[0]}.log"
        log_path.unlink(missing_ok=True)
        await self._run(args, log_path=log_path, stdio=Stdio(), timeout_s=timeout_s)

    async def execute(
        self,
        container_id: str,
        process: Path,
        *,
        stdio: Stdio,
        console: Path | None,
        parent: Parent | None = None,
        inner_pid_file: Path | None = None,
    ) -> int:
        """Run one more program in a container; returns its host pid, a child of this process.

        Args:
            process: file with the OCI ``process`` object; ``.pid`` and ``.log`` appear beside it.
            parent: starts it as the child of another process instead.
            inner_pid_file: gVisor writes its own pid of the program there.

        Raises:
            ContainerStartError: the container is gone, or the program cannot be executed.
        """
        pid_file, log_path = process.with_suffix(".pid"), process.with_suffix(".log")
        args = ["exec", "--detach", "--process", str(process), "--pid-file", str(pid_file)]
        if console is not None:
            args += ["--console-socket", str(console)]
        if inner_pid_file is not None:
            args += ["--internal-pid-file", str(inner_pid_file)]
        try:
            await self._run([*args, container_id], log_path=log_path, stdio=stdio, parent=parent)
        except ContainerStartError as error:
            raise error.of_request() from None
        return int(pid_file.read_text())

    async def _run(
        self,
        args: Sequence[str],
        *,
        log_path: Path,
        stdio: Stdio,
        parent: Parent | None = None,
        timeout_s: float = COMMAND_TIMEOUT_S,
    ) -> None:
        # gVisor keeps several files per container, so each container has a directory: it is swept.
        container_id = args[-2] if args[0] == "kill" else args[-1]
        root = self.root / container_id if self.program.name == "runsc" else self.root
        takes_network = self.program.name == "runsc" and args[0] in ("start", "restore")
        command = [
            *(_WITHOUT_NET_SETTINGS if takes_network else ()),
            self.program.path if self.crun is None else self.crun.path,
            "--root",
            str(root),
            "--log",
            str(log_path),
            "--log-format",
            "json",
            *self._options,
            *args,
        ]
        process = await self._spawn(command, stdio, parent)
        name = f"{self.program.name} {args[0]}"
        try:
            status = await process.wait(timeout_s)
            if status != 0:
                text = read_log(log_path) or f"status {os.waitstatus_to_exitcode(status)}"
                raise ContainerStartError(f"{name}: {text}")
        except TimeoutError as error:
            await self._end(process)
            raise ContainerStartError(f"{name} did not end in {timeout_s:.0f} s") from error
        except BaseException:
            await self._end(process)
            raise

    async def _end(self, process: Process) -> None:
        """Nothing of a failed command may run on: the caller sweeps what it made."""
        with contextlib.suppress(TimeoutError):
            await asyncio.shield(end_group(process, COMMAND_TIMEOUT_S))

    async def _spawn(self, command: Sequence[str], stdio: Stdio, parent: Parent | None) -> Process:
        try:
            stdio = with_private_null(stdio)
            if parent is not None:
                return await parent(command, self._environment, stdio, self._hidden or "")
            path = shutil.which(command[0], path=_ENVIRONMENT["PATH"])
            start = functools.partial(
                spawn, command, env=self._environment, stdio=stdio, executable=path
            )
            if self._thread is None or self._hidden is None:
                return start()
            loop = asyncio.get_running_loop()
            return await loop.run_in_executor(self._thread, _spawn_without, self._hidden, start)
        except OSError as error:
            raise ContainerStartError(f"{command[0]} cannot be run: {error.strerror}") from error


def _inner_processes(dump: bytes) -> list[InnerProcess]:
    """Read the output of ``runsc trace procfs``, which has one object on each line."""
    records = [json.loads(line) for line in dump.splitlines() if line.startswith(b"{")]
    return [
        InnerProcess(
            pid=each["status"]["pid"],
            parent=each["status"].get("ppid", 0),
            session=each["stat"]["sid"],
            env=each.get("env", ()),
        )
        for each in records
    ]


def read_log(path: Path) -> str:
    """The error messages of a runtime's JSON log, newest last, bounded."""
    try:
        with path.open("rb") as file:
            lines = file.read(1 << 20).splitlines()
    except OSError:
        return ""
    messages = []
    for line in lines:
        try:
            record = json.loads(line)
        except ValueError:
            continue
        if isinstance(record, dict) and record.get("level") in ("error", "fatal", "err"):
            messages.append(str(record.get("msg", "")).partition(":\ngoroutine ")[0])
    return "; ".join(messages)[-ERROR_TEXT_MAX:]


async def _open_runc_gate(fifo: Path, exited: asyncio.Future[int]) -> None:
    """Do what ``runc start`` does: read a byte from the fifo on which PID 1 waits, remove it."""
    fd = os.open(fifo, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
    try:
        await wait_readable([fd], exited, timeout_s=FIFO_TIMEOUT_S)
        passed = os.read(fd, 1)
    except BlockingIOError:
        passed = b""
    except TimeoutError as error:
        raise ContainerStartError(f"container did not start in {FIFO_TIMEOUT_S:.0f} s") from error
    finally:
        os.close(fd)
    if not passed:
        raise ContainerStartError("container ended before it was started")
    fifo.unlink(missing_ok=True)


def _open_crun_gate(fifo: Path) -> None:
    """Do what ``crun start`` does: its PID 1 waits on the other side of the fifo for a byte."""
    try:
        fd = os.open(fifo, os.O_WRONLY | os.O_NONBLOCK | os.O_CLOEXEC)
    except OSError as error:
        raise ContainerStartError("container ended before it was started") from error
    try:
        fifo.unlink(missing_ok=True)
        os.write(fd, b"\0")
    except OSError as error:
        raise ContainerStartError("container ended before it was started") from error
    finally:
        os.close(fd)


def _spawn_without(hidden: str, start: functools.partial[Process]) -> Process:
    """Start a process that does not see one mount. Call this in a thread of its own."""
    with hiding(hidden):
        return start()
