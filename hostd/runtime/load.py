"""Measures on request what the threads of a job wait for, so that ``explain`` can say it."""

from __future__ import annotations

import asyncio
import contextlib
import os
import time
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import msgspec
from msgspec.structs import replace

from hostd.runtime.cgroup import Cgroup
from hostd.runtime.container import Container
from hostd.runtime.curve import Point
from hostd.runtime.meter import Meter
from hostd.runtime.small_files import read_text

if TYPE_CHECKING:
    from hostd.ids import HostId
    from hostd.peer import Peers

SERVICE: Final = "meter.load"
SAMPLES: Final = 20
SAMPLE_EVERY_S: Final = 0.025
THREADS_MAX: Final = 256
FRESH_S: Final = 2.0
RECENT_MS: Final = 30_000
_Figure = Annotated[float, msgspec.Meta(ge=0, le=1e6)]


class LoadOf(msgspec.Struct, frozen=True):
    """Asks a host for the load of a container."""

    container_id: str


class Load(msgspec.Struct, frozen=True, kw_only=True):
    """Cores and GPU are means of the last half minute, and the rest is of half a second."""

    cores: _Figure | None = None
    gpu_pct: _Figure | None = None
    runnable: _Figure = 0.0
    """On average, so many threads have run or waited for a core."""
    waiting_for_cores: _Figure = 0.0
    busiest_share: _Figure = 0.0
    """The share of the time in which the busiest thread was runnable."""
    file_wait_share: _Figure = 0.0
    """The share of the time in which some thread has waited for a disk or a file system."""
    fetch_wait_share: _Figure = 0.0
    """The share of the time in which that was so while the host was fetching for a reader."""
    stopped: int = 0
    """So many processes are stopped by a signal."""
    killed_by: list[int] = []
    """The signals that have ended child processes which their parents have not collected."""


@dataclass
class Loads:
    """Measures the containers of this host. Requests that come together share a measurement."""

    container: Callable[[str], Container]
    meter: Meter
    is_fetching: Callable[[], bool]
    """Returns whether a program on this host waits for absent content. It is called in a thread."""
    _recent: dict[str, asyncio.Future[Load]] = field(default_factory=dict)

    def offer(self, peers: Peers) -> None:
        """Let the leader ask this host."""
        peers.answer(SERVICE, LoadOf, self.answer)

    async def answer(self, _: HostId, wanted: LoadOf) -> Load:
        """Return the load of a running container. Raises NotFoundError."""
        key = wanted.container_id
        if key not in self._recent:
            loop = asyncio.get_running_loop()
            cgroup = self.container(key).cgroup
            self._recent[key] = loop.run_in_executor(None, measure, cgroup, self.is_fetching)
            self._recent[key].add_done_callback(
                lambda _: loop.call_later(FRESH_S, self._recent.pop, key)
            )
        load = await asyncio.shield(self._recent[key])
        curve = self.meter.curves([key]).get(key)
        if curve is None or not curve.points:
            return load
        recent = _recent_point(curve.points)
        return replace(load, cores=recent.cpu, gpu_pct=recent.gpu_pct)


def _recent_point(points: Sequence[Point]) -> Point:
    joined = points[-1]
    for each in reversed(points[:-1]):
        if joined.length_ms >= RECENT_MS:
            break
        joined = each.joined(joined)
    return joined


def measure(cgroup: Cgroup, is_fetching: Callable[[], bool]) -> Load:
    """Look at the threads of a container for half a second. Blocks."""
    runnable = Counter[str]()
    file_waits = fetch_waits = 0
    threads = _threads(cgroup.processes())
    started_s = time.monotonic()
    queued_ns = {each: _queued_ns(each) for each in threads}
    for _ in range(SAMPLES):
        states = {each: _state(each) for each in threads}
        runnable.update(each for each, state in states.items() if state == "R")
        if "D" in states.values():
            file_waits += 1
            fetch_waits += is_fetching()
        time.sleep(SAMPLE_EVERY_S)
    queued_s = sum(max(_queued_ns(each) - before, 0) for each, before in queued_ns.items()) / 1e9
    return Load(
        runnable=runnable.total() / SAMPLES,
        waiting_for_cores=queued_s / (time.monotonic() - started_s),
        busiest_share=max(runnable.values(), default=0) / SAMPLES,
        file_wait_share=file_waits / SAMPLES,
        fetch_wait_share=fetch_waits / SAMPLES,
        stopped=len({os.path.dirname(each) for each in threads if _state(each) == "T"}),
        killed_by=_signals_of_zombies(threads),
    )


def _threads(pids: Iterable[int]) -> list[str]:
    """Return the directories of threads. The main threads come first, since most others idle."""
    found: list[tuple[bool, str]] = []
    for pid in sorted(pids)[:THREADS_MAX]:
        with contextlib.suppress(OSError):
            top = f"/proc/{pid}/task"
            found += [(each != str(pid), f"{top}/{each}") for each in os.listdir(top)]
    return [directory for _, directory in sorted(found)[:THREADS_MAX]]


def _status(directory: str) -> list[bytes]:
    """Return the fields of ``stat`` from the state on, or none for a thread that has ended."""
    try:
        return Path(directory, "stat").read_bytes().rpartition(b")")[2].split()
    except OSError:
        return []


def _state(thread: str) -> str:
    state = b"".join(_status(thread)[:1]).decode()
    # A thread that waits for its own request to FUSE is in the state S.
    with contextlib.suppress(OSError):
        if state == "S" and read_text(f"{thread}/wchan").startswith("request_wait_answer"):
            return "D"
    return state


def _queued_ns(thread: str) -> int:
    try:
        return int(read_text(f"{thread}/schedstat").split()[1])
    except OSError, IndexError:
        return 0


def _signals_of_zombies(threads: Iterable[str]) -> list[int]:
    children: list[str] = []
    for thread in threads:
        with contextlib.suppress(OSError):
            children += read_text(f"{thread}/children").split()
    statuses = (_status(f"/proc/{pid}") for pid in children[:THREADS_MAX])
    codes = (int(fields[49]) for fields in statuses if fields[:1] == [b"Z"])
    return [os.WTERMSIG(code) for code in codes if os.WIFSIGNALED(code)]
