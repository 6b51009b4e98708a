"""Takes the Python stacks of a container with the host's copy of py-spy.

py-spy parses the memory of other people's programs. So it runs as a command of the container like
any other, with that user, those capabilities and those limits, and its output is not trusted.
"""

from __future__ import annotations

import asyncio
import contextlib
import re
import shutil
import sysconfig
import time
from pathlib import Path
from typing import Final

import msgspec

from hostd.agent.entry.kit import Kit
from hostd.errors import ConflictError, ContainerStartError
from hostd.model import ContainerProcess
from hostd.model.job_progress import ContainerStacks, ProcessStacks, ThreadStack
from hostd.runtime import Container

TARGET: Final = "/run/hostd/stacks"
PROCESSES_MAX: Final = 32
FRAMES_MAX: Final = 100
OUTPUT_BYTES_MAX: Final = 2 << 20
DUMP_TIMEOUT_S: Final = 20.0
ALL_DUMPS_S: Final = 30.0
TRIES: Final = 3
"""The program is not paused, so its stack can change while it is read."""
NEEDED_BYTES: Final = 48 << 20
YAMA: Final = Path("/proc/sys/kernel/yama/ptrace_scope")
_VARIABLES: Final = {"LD_PRELOAD": "", "LD_AUDIT": "", "RUST_LOG": "off", "RUST_BACKTRACE": "0"}
_REFUSED: Final = "the kernel does not let the container's user read this process"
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

    def __init__(self, directory: Path) -> None:
        self._kit = Kit(directory, TARGET, _copy_py_spy)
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
        if container.cgroup.spare_bytes() < NEEDED_BYTES:
            raise ConflictError(
                f"{container.id} is so close to its memory limit that py-spy might get it killed",
                hint=f"stacks are read only while {NEEDED_BYTES >> 20} MiB of its memory are free",
            )
        await asyncio.to_thread(self._kit.mount_in, container.pid)
        until_s = time.monotonic() + ALL_DUMPS_S
        found = [
            await _stacks_of(container, each)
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
    """Say why the kernel may have refused, and what the owner or an administrator can do."""
    scope = "0"
    with contextlib.suppress(OSError):
        scope = YAMA.read_text().strip()
    if scope == "0":
        return "a process cannot be read after it has changed its user or made itself undumpable"
    text = f"its host has kernel.yama.ptrace_scope={scope}, and stacks need the value 0"
    if scope == "1":
        text += "; a program can also allow it itself, as the guide when-a-run-goes-wrong shows"
    return text


def _copy_py_spy(directory_fd: int) -> None:
    """pip puts the program beside Python, and a bundle has it in the daemon's PATH."""
    source = shutil.which("py-spy", path=sysconfig.get_path("scripts")) or shutil.which("py-spy")
    if source is None:
        raise ConflictError("this host lacks py-spy", hint="hostd's installer brings it")
    target = Path(f"/proc/self/fd/{directory_fd}/py-spy")
    shutil.copyfile(source, target)
    target.chmod(0o755)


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


async def _stacks_of(container: Container, process: ContainerProcess) -> ProcessStacks:
    command = process.command[:300]
    problem = f"py-spy did not answer in {DUMP_TIMEOUT_S:g} s"
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(DUMP_TIMEOUT_S):
            for _ in range(TRIES):
                output, errors = await _dump(container, process.pid)
                with contextlib.suppress(ValueError, msgspec.DecodeError, RecursionError):
                    threads = [_shown(e) for e in msgspec.json.decode(output, type=list[_Thread])]
                    threads.sort(key=lambda each: each.name != "MainThread")
                    return ProcessStacks(pid=process.pid, command=command, threads=threads)
                if re.search("(?i)permission denied|not permitted", errors):
                    problem = _REFUSED
                    break
                problem = f"py-spy has failed: {' '.join(errors.split())[:200] or 'no answer'}"
    return ProcessStacks(pid=process.pid, command=command, problem=problem)


async def _dump(container: Container, pid: int) -> tuple[bytes, str]:
    command = [f"{TARGET}/py-spy", "dump", "--nonblocking", "--json", "--pid", str(pid)]
    process = await container.exec(command, env=_VARIABLES, cwd="/")
    streams = {"stdout": bytearray(), "stderr": bytearray()}
    try:
        while (piece := await process.read()) is not None:
            name, data = piece
            streams[name] += data
            if len(streams[name]) > OUTPUT_BYTES_MAX:
                return b"", "the stacks are too large"
    finally:
        await process.close()
    return bytes(streams["stdout"]), streams["stderr"].decode(errors="replace")


def _shown(thread: _Thread) -> ThreadStack:
    frames = [
        f"{e.name:.200} ({e.short_filename or e.filename:.300}:{e.line})" for e in thread.frames
    ]
    if len(frames) > FRAMES_MAX:
        frames[FRAMES_MAX // 2 : -FRAMES_MAX // 2] = [f"… {len(frames) - FRAMES_MAX:,} more frames"]
    name = thread.thread_name or f"{thread.thread_id:#x}"
    return ThreadStack(name=name[:200], frames=frames)
