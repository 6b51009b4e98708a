"""Takes the Python stacks of a container with the host's copy of py-spy.

Under Yama only a process with CAP_SYS_PTRACE may read another that is not its descendant. A user
controls every path and variable of their container, so no command in it may have that capability.
py-spy therefore runs in a container of its own, which shares only the PID namespace, and has no
other program and no network. It parses the memory of other people's programs, so it runs as the
user of the process that it reads, and its output is not trusted.
"""

from __future__ import annotations

import asyncio
import contextlib
import re
import secrets
import shutil
import sysconfig
import tempfile
import time
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Final

import msgspec

from hostd.errors import ConflictError, ContainerStartError
from hostd.model import ContainerProcess
from hostd.model.job_progress import ContainerStacks, ProcessStacks, ThreadStack
from hostd.runtime import Container, Runtime
from hostd.runtime.spec import BindMount, ContainerSpec, Silence
from hostd.runtime.streams import Pipes
from hostd.runtime.sweep import KITS

TARGET: Final = "/py-spy"
PROCESSES_MAX: Final = 32
FRAMES_MAX: Final = 100
OUTPUT_BYTES_MAX: Final = 2 << 20
DUMP_TIMEOUT_S: Final = 20.0
ALL_DUMPS_S: Final = 30.0
TRIES: Final = 3
"""The program is not paused, so its stack can change while it is read."""
MEMORY_BYTES_MAX: Final = 256 << 20
"""py-spy usually needs less than 48 MiB."""
YAMA: Final = Path("/proc/sys/kernel/yama/ptrace_scope")
YAMA_FORBIDS_ALL: Final = "3"
_REFUSED: Final = "the kernel does not let py-spy read this process"
_PYTHON = re.compile(r"python[\d.]*[dmt]?(?: \(deleted\))?")


class _Frame(msgspec.Struct):
    name: str
    filename: str
    line: int
    short_filename: str | None = None


class _Thread(msgspec.Struct):
    thread_id: int
    frames: list[_Frame]
    thread_name: str | None = None


class StackReader:
    """Reads stacks in the containers of this host, in each with one py-spy at a time."""

    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime
        self._busy: set[str] = set()

    async def read(self, container: Container) -> ContainerStacks:
        """Return the stacks of a container's Python processes.

        Raises:
            ConflictError: py-spy cannot run in it.
        """
        if container.spec.isolation == "gvisor":
            raise ConflictError(
                f"{container.id} runs under gVisor, into which hostd cannot bring py-spy",
                hint="Python's faulthandler module prints stacks from within a program",
            )
        if container.id in self._busy:
            text = f"the stacks of {container.id} are being read already"
            raise ConflictError(text, hint="try again in a moment")
        self._busy.add(container.id)
        try:
            return await self._read(container)
        except (OSError, ContainerStartError) as error:
            if not container.is_running:
                raise ConflictError(f"container {container.id} has ended") from error
            why = str(error) or "its processes do not answer"
            raise ConflictError(f"py-spy cannot run in {container.id}: {why}") from error
        finally:
            self._busy.discard(container.id)

    async def _read(self, container: Container) -> ContainerStacks:
        pythons = await asyncio.wait_for(asyncio.to_thread(_pythons, container), DUMP_TIMEOUT_S)
        if not pythons:
            notes = ["no Python process runs in it"]
            return ContainerStacks(container_id=container.id, processes=[], notes=notes)
        until_s = time.monotonic() + ALL_DUMPS_S
        found = [
            await _stacks_of(self._runtime, container, each)
            for each in pythons[:PROCESSES_MAX]
            if time.monotonic() < until_s
        ]
        notes = []
        if more := len(pythons) - len(found):
            notes.append(f"{more:,} more Python processes were not read")
        if any(each.problem == _REFUSED for each in found):
            notes.append(refusal_note())
        return ContainerStacks(container_id=container.id, processes=found, notes=notes)


def refusal_note() -> str:
    """Say why the kernel may have refused."""
    with contextlib.suppress(OSError):
        if YAMA.read_text().strip() == YAMA_FORBIDS_ALL:
            return "its host has kernel.yama.ptrace_scope=3, which lets no process read another"
    return "a security policy of its host may have refused it; the host's kernel log tells"


def _find_py_spy() -> Path:
    """pip puts the program beside Python, and a bundle has it in the daemon's PATH."""
    found = shutil.which("py-spy", path=sysconfig.get_path("scripts")) or shutil.which("py-spy")
    if found is None:
        raise ConflictError("this host lacks py-spy", hint="hostd's installer brings it")
    return Path(found)


def _pythons(container: Container) -> list[ContainerProcess]:
    """Go by the executable, because trainers change their command lines. Blocks."""
    found = []
    for each in container.processes():
        if container.has_init and each.host_pid == container.pid:
            continue  # The init of a warm job is a Python of ours.
        with contextlib.suppress(OSError):  # It has ended.
            if _PYTHON.fullmatch(Path(f"/proc/{each.host_pid}/exe").readlink().name):
                found.append(each)
    return sorted(found, key=lambda each: each.pid)


async def _stacks_of(
    runtime: Runtime, container: Container, process: ContainerProcess
) -> ProcessStacks:
    command = process.command[:300]
    problem = f"py-spy did not answer in {DUMP_TIMEOUT_S:g} s"
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(DUMP_TIMEOUT_S):
            for _ in range(TRIES):
                output, errors = await _dump(runtime, container, process)
                with contextlib.suppress(ValueError, msgspec.DecodeError, RecursionError):
                    threads = [_shown(e) for e in msgspec.json.decode(output, type=list[_Thread])]
                    threads.sort(key=lambda each: each.name != "MainThread")
                    return ProcessStacks(pid=process.pid, command=command, threads=threads)
                if re.search("(?i)permission denied|not permitted", errors):
                    problem = _REFUSED
                    break
                problem = f"py-spy has failed: {' '.join(errors.split())[:200] or 'no answer'}"
    return ProcessStacks(pid=process.pid, command=command, problem=problem)


@contextlib.contextmanager
def _empty_root(runtime: Runtime) -> Iterator[Path]:
    """Yield a new directory, in a place that the next daemon sweeps if this one is killed."""
    parent = runtime.run_dir / KITS
    parent.mkdir(mode=0o700, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="stacks-", dir=parent) as name:
        Path(name).chmod(0o755)
        yield Path(name)


def _tracer_spec(container: Container, process: ContainerProcess, root: Path) -> ContainerSpec:
    """Return py-spy's container. Its ids are those that the process has on the host."""
    lines = Path(f"/proc/{process.host_pid}/status").read_text(errors="replace").split("\n")
    status = {name: value.split() for name, _, value in (each.partition(":") for each in lines)}
    return ContainerSpec(
        id=f"stacks-{secrets.token_hex(8)}",
        rootfs=root,
        args=[TARGET, "dump", "--nonblocking", "--json", "--pid", str(process.pid)],
        user=f"{status['Uid'][-1]}:{status['Gid'][-1]}",  # The last ids are those for files.
        groups=[int(each) for each in status["Groups"]],
        mounts=[BindMount(source=_find_py_spy(), target=TARGET)],
        memory_limit_bytes=MEMORY_BYTES_MAX,
        network="none",
        pids_of=container.id,
        profile="tracer",
        init=False,
    )


async def _dump(
    runtime: Runtime, container: Container, process: ContainerProcess
) -> tuple[bytes, str]:
    """Run py-spy once, and return its output and its errors."""
    async with contextlib.AsyncExitStack() as cleanup:
        root = cleanup.enter_context(_empty_root(runtime))
        try:
            spec = _tracer_spec(container, process, root)
        except FileNotFoundError, ProcessLookupError:
            return b"", "the process has ended"
        with contextlib.closing(Pipes()) as pipes:
            tracer = await runtime.create(replace(spec, stdio=pipes.stdio), Silence())
            cleanup.push_async_callback(lambda: asyncio.shield(tracer.delete()))
            py_spy = tracer.first_process(pipes)
            cleanup.push_async_callback(py_spy.close)
        await tracer.start()
        said = {"stdout": bytearray(), "stderr": bytearray()}
        while (piece := await py_spy.read()) is not None:
            name, data = piece
            said[name] += data
            if len(said[name]) > OUTPUT_BYTES_MAX:
                return b"", "the stacks are too large"
        return bytes(said["stdout"]), said["stderr"].decode(errors="replace")


def _shown(thread: _Thread) -> ThreadStack:
    frames = [
        f"{e.name:.200} ({e.short_filename or e.filename:.300}:{e.line})" for e in thread.frames
    ]
    if len(frames) > FRAMES_MAX:
        frames[FRAMES_MAX // 2 : -FRAMES_MAX // 2] = [f"… {len(frames) - FRAMES_MAX:,} more frames"]
    name = thread.thread_name or f"{thread.thread_id:#x}"
    return ThreadStack(name=name[:200], frames=frames)
