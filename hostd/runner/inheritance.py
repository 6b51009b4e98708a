"""What a fork does not carry into another container: threads, processes, descriptors, mappings.

The template puts each into a state that a copy can go on from, or refuses. None of this protects
the host: it keeps a copy from hanging, and from acting otherwise than an ordinary container.
"""

from __future__ import annotations

import fcntl
import gc
import os
import re
import socket
import stat
import sys
import time
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Collection

if TYPE_CHECKING:
    from hostd.runner.namespaces import Kernel

THREADS_END_S = 1.0
"""For threads that were told to end."""
FORK_SAFE_THREADS = ("jemalloc_bg_thd",)
"""Their libraries do without them in a child."""
SHARED_BYTES_MAX = 16 << 20
HTTP_PORTS = (80, 443)
_OPENMP = re.compile(r"/lib[gi]?omp[^/]*\.so[^/]*$")
_NAMELESS_MEMORY = re.compile(r"/dev/(zero|shm/sem\.\S+) \(deleted\)$")


class NotForkable(Exception):
    """This process cannot be a template; the text says why, to its user."""


class Inheritance:
    """Made before any code of the user's runs."""

    def __init__(self) -> None:
        self._logs = [_identity(1), _identity(2)]
        self._descriptors: dict[int, tuple[str, int, int] | int | None] = {}
        """Path, flags and offset of a file; which of the logs; None: a kept HTTP connection."""
        self._memory: list[tuple[int, int]] = []
        self._loops: list[Any] = []
        self._clients: list[Any] = []
        """Of the SDK, with the credential that the template has borrowed."""
        self._directory = "/"
        self.descriptors_end = 3

    def settle(self, kernel: Kernel, own: Collection[int]) -> None:
        """In the template, after the user's code; ``own`` are the template's descriptors.

        Raises:
            NotForkable: something is left that no copy can have.
        """
        with open("/proc/self/maps", errors="replace") as file:
            maps = [line.rstrip("\n").split(None, 5) for line in file]
        self._note_memory(maps)
        for library in {row[-1] for row in maps if _OPENMP.search(row[-1])}:
            with suppress(OSError):
                kernel.pause_openmp(library)
        _end_threads(kernel)
        _check_alone()
        for client in _objects("hostd.sdk.client", "Client"):
            client.close()
            if client._token == os.environ.get("HOSTD_TOKEN"):
                self._clients.append(client)
        self._suspend_loops()
        for descriptor in map(int, os.listdir("/proc/self/fd")):
            if descriptor not in own:
                with suppress(FileNotFoundError):  # That of the listing itself.
                    self._descriptors[descriptor] = self._describe(descriptor)
        self.descriptors_end = max(self._descriptors) + 1
        self._directory = os.getcwd()

    def _note_memory(self, maps: list[list[str]]) -> None:
        for span, rights, *_, name in maps:
            if rights[1] == "w" and rights[3] == "s":
                start, end = (int(each, 16) for each in span.split("-"))
                self._memory.append((start, end - start))
                is_small = sum(size for _, size in self._memory) <= SHARED_BYTES_MAX
                if not (is_small and _NAMELESS_MEMORY.match(name)):
                    raise NotForkable(f"it left {name} mapped as shared memory")

    def _suspend_loops(self) -> None:
        """Take the descriptors from asyncio's loops that watch nothing but their own."""
        for loop in _objects("asyncio.selector_events", "BaseSelectorEventLoop"):
            if not loop.is_closed() and len(loop._selector.get_map()) == 1:
                loop._close_self_pipe()
                loop._selector.close()
                self._loops.append(loop)

    def _describe(self, descriptor: int) -> tuple[str, int, int] | int | None:
        name = os.readlink(f"/proc/self/fd/{descriptor}")
        if (identity := _identity(descriptor)) in self._logs:
            return self._logs.index(identity)
        mode = os.fstat(descriptor).st_mode
        if stat.S_ISSOCK(mode):
            _check_http(descriptor)
            return None
        is_file = name.startswith("/") and not name.startswith("/proc/") and not stat.S_ISFIFO(mode)
        if not is_file or name.endswith(" (deleted)"):
            raise NotForkable(f"it left {name} open")
        with open(f"/proc/self/fdinfo/{descriptor}") as file:
            facts = dict(line.split(":", 1) for line in file)
        if "lock" in facts:
            raise NotForkable(f"it holds a lock on {name}")
        return name, fcntl.fcntl(descriptor, fcntl.F_GETFL), int(facts["pos"])

    def restore(self, kernel: Kernel, *logs: int) -> None:
        """In a copy that has entered its container: open everything again, there. OSError."""
        for descriptor, was in self._descriptors.items():
            if was is None:
                ours, theirs = socket.socketpair()
                theirs.close()
                ours.setblocking(os.get_blocking(descriptor))
                new = ours.detach()
            elif isinstance(was, int):
                new = os.dup(logs[was])
            else:
                new = os.open(was[0], was[1])
                if was[2]:
                    os.lseek(new, was[2], os.SEEK_SET)
            os.dup2(new, descriptor, os.get_inheritable(descriptor))
            os.close(new)
        for descriptor in logs:
            os.close(descriptor)
        for start, size in self._memory:
            kernel.unshare_memory(start, size)
        os.chdir(self._directory)

    def resume(self) -> None:
        """In the runner of a copy: renew descriptors of event loops, credentials and its name."""
        for client in self._clients:
            client._token = os.environ.get("HOSTD_TOKEN")
        for loop in self._loops:
            loop._selector = type(loop._selector)()
            loop._make_self_pipe()
        if platform := sys.modules.get("platform"):
            vars(platform)["_uname_cache"] = None  # It has the template's host name.
        if process := sys.modules.get("multiprocessing.process"):
            process.current_process().authkey = os.urandom(32)


def _objects(module: str, name: str) -> list[Any]:
    """All objects of a class, if its module is loaded."""
    kind = getattr(sys.modules.get(module), name, None)
    return [each for each in gc.get_objects() if kind in type(each).__mro__] if kind else []


def _identity(descriptor: int) -> tuple[int, int]:
    status = os.fstat(descriptor)
    return status.st_dev, status.st_ino


def _check_http(descriptor: int) -> None:
    """Refuse all but connections to web servers: their clients expect to find them closed."""
    with socket.socket(fileno=os.dup(descriptor)) as copy:
        try:
            peer = copy.getpeername()
        except OSError:
            peer = None
    if not isinstance(peer, tuple):
        raise NotForkable("it left a socket open")
    proxies = (os.environ.get(name, "") for name in ("https_proxy", "HTTPS_PROXY"))
    if peer[1] not in HTTP_PORTS and not any(f":{peer[1]}" in each for each in proxies):
        raise NotForkable(f"it left a connection to {peer[0]} port {peer[1]} open")


def _end_threads(kernel: Kernel) -> None:
    threading = sys.modules.get("threading")
    for thread in threading.enumerate() if threading else ():
        if type(thread).__name__ == "TMonitor":  # tqdm starts another with its next bar.
            thread.exit()
    os.waitpid(kernel.fork() or os._exit(0), 0)  # OpenBLAS ends its threads at a fork.
    until_s = time.monotonic() + THREADS_END_S
    while names := _other_threads():
        if time.monotonic() > until_s:
            known = [each.name for each in threading.enumerate()[1:]] if threading else []
            raise NotForkable(f"it left a thread running ({(known or names)[0]})")
        time.sleep(0.002)


def _other_threads() -> list[str]:
    others = set(os.listdir("/proc/self/task")) - {str(os.getpid())}
    names = [_name(f"/proc/self/task/{each}") for each in others]
    return [name for name in names if name and name not in FORK_SAFE_THREADS]


def _check_alone() -> None:
    for pid in set(filter(str.isdigit, os.listdir("/proc"))) - {"1", str(os.getpid())}:
        if name := _name(f"/proc/{pid}"):
            raise NotForkable(f"it left a process running ({name})")
    for name in os.listdir("/dev/shm"):
        raise NotForkable(f"it left /dev/shm/{name} behind")


def _name(place: str) -> str:
    """Of a process or thread; empty when it has ended."""
    try:
        with open(f"{place}/stat", errors="replace") as file:
            name, _, rest = file.read().partition("(")[2].rpartition(") ")
    except OSError:
        return ""
    return "" if rest.startswith("Z") else name
