"""``import sklearn`` on the served root file system, beside the same files in a plain directory.

Ways, interleaved round by round: a plain directory, and hostd's three (EROFS, tmpfs, FUSE), the
last also as for an image that is all here, with the kernel reading the store. Each
round mounts a new overlay ("new container") and runs the import in a chroot, then once more
("warm"). With ``--cold`` the page cache is dropped before each mount, and hostd replays the trace
of the first one. ``--together`` starts so many containers at once, each with an import of its own.

Wall and processor time, the latter with hostd-fs's: only that tells something on a busy machine.
``control`` is the plain directory once more: its ratio would be 1 on a machine without noise.
``per_user_s`` divides by the imports' time in user mode, which is the same work on every way: it
takes out the machine's speed, but also what a way might cost in the processor's caches.
``stolen_share`` is the part of the time that this machine wanted a core and its hypervisor gave
none. When it is high, waking another core is slow: compare with a run under ``taskset -c 0``.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import resource
import shutil
import statistics
import subprocess
import tempfile
import time
from collections.abc import AsyncIterator, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import (
    AbstractAsyncContextManager,
    AsyncExitStack,
    asynccontextmanager,
    contextmanager,
)
from dataclasses import dataclass, field
from itertools import cycle, islice
from pathlib import Path
from typing import Protocol

import psutil

from benchmarks.measure import daemon, ratio, report, summary, timed
from hostd.fs import CAS, Fetcher, FileSystem, ImageStore
from hostd.fs.mounting import mount, unmount
from hostd.fs.tracing import NoTraces
from hostd.ids import ImageId
from hostd.sdk.client import Client
from tests.daemon_process import shared_data_dir

STATEMENT = "import sklearn.ensemble"
MODES = ("erofs", "tmpfs", "fuse", "fuse_whole")


def build_image() -> ImageId:
    """The image with scikit-learn, built once and cached."""
    steps = [
        {"op": "from", "image": "debian_slim"},
        {"op": "run", "command": "python3 -m pip install scikit-learn"},
    ]
    with daemon():
        events = list(
            Client.from_env().lines("POST", "/api/v1/builds", {"recipe": {"steps": steps}})
        )
    assert events[-1]["kind"] == "done", events[-1]
    return ImageId(events[-1]["image_id"])


def import_in(root: Path) -> float:
    """Seconds of the import in a chroot."""

    def run() -> None:
        assert begin(root, STATEMENT).wait() == 0

    return timed(run)


def begin(root: Path, statement: str) -> subprocess.Popen[bytes]:
    return subprocess.Popen(
        ["chroot", str(root), "/usr/bin/python3", "-c", statement], stderr=subprocess.DEVNULL
    )


def drop_caches() -> None:
    subprocess.run(["sync"], check=True)
    Path("/proc/sys/vm/drop_caches").write_text("3")


class Way(Protocol):
    """How a container gets its files."""

    def root(self) -> AbstractAsyncContextManager[Path]:
        """A new container's root; gone afterwards."""
        ...

    def server_cpu_s(self) -> float:
        """Processor time of the program behind it, until now."""
        ...


class Plain:
    """A new overlay over the plain directory, as a container on it would have."""

    def __init__(self, lower: Path, scratch: Path) -> None:
        self.lower, self.scratch = lower, scratch

    @asynccontextmanager
    async def root(self) -> AsyncIterator[Path]:
        """See ``Way``."""
        self.scratch.mkdir(exist_ok=True)
        own = Path(tempfile.mkdtemp(dir=self.scratch))
        merged, upper, work = (own / name for name in ("merged", "upper", "work"))
        for path in (merged, upper, work):
            path.mkdir()
        options = f"lowerdir={self.lower},upperdir={upper},workdir={work}"
        mount("overlay", merged, "overlay", flags=0, options=options)
        try:
            yield merged
        finally:
            unmount(merged)
            shutil.rmtree(own)

    def server_cpu_s(self) -> float:
        """See ``Way``."""
        return 0.0


class Served:
    """A root file system of hostd."""

    def __init__(self, fs: FileSystem, image: ImageId, *, traced: bool) -> None:
        self.fs, self.image, self.count = fs, image, 0
        self.function = "f" if traced else None

    @asynccontextmanager
    async def root(self) -> AsyncIterator[Path]:
        """See ``Way``."""
        self.count += 1
        name = f"bench-{self.count}"
        rootfs = await self.fs.mount_rootfs(name, [self.image], function=self.function)
        try:
            yield rootfs.path
        finally:
            await self.fs.unmount_rootfs(rootfs)

    def server_cpu_s(self) -> float:
        """See ``Way``."""
        pid = self.fs.statistics().server.pid
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


class Book(NoTraces):
    """Keeps one trace."""

    def __init__(self, reads: Sequence[int] = ()) -> None:
        self.reads = reads

    async def find(self, image: ImageId, function: str) -> tuple[Sequence[int], bool]:
        return self.reads, bool(self.reads)

    async def record(self, image: ImageId, function: str, reads: Sequence[int]) -> None:
        self.reads = reads


@dataclass
class Times:
    """What one way took, round by round."""

    wall: list[float] = field(default_factory=list)
    cpu: list[float] = field(default_factory=list)
    server: list[float] = field(default_factory=list)
    wall_per_user: list[float] = field(default_factory=list)

    @contextmanager
    def noted(self, way: Way) -> Iterator[None]:
        """Note what the block takes, with its processes and hostd-fs."""
        before, server = resource.getrusage(resource.RUSAGE_CHILDREN), way.server_cpu_s()
        start = time.perf_counter()
        yield
        self.wall.append(time.perf_counter() - start)
        self.server.append(way.server_cpu_s() - server)
        after = resource.getrusage(resource.RUSAGE_CHILDREN)
        user_s, system_s = after.ru_utime - before.ru_utime, after.ru_stime - before.ru_stime
        self.cpu.append(user_s + system_s + self.server[-1])
        self.wall_per_user.append(self.wall[-1] / user_s)

    def figures(self) -> dict[str, object]:
        """Without the first round, which fills caches and records traces."""
        return {
            "wall": summary(self.wall[1:], unit="s"),
            "cpu": summary(self.cpu[1:], unit="s"),
            "hostd_fs_cpu": summary(self.server[1:], unit="s"),
        }


async def one_container(way: Way, rounds: dict[str, Times], *, cold: bool) -> None:
    """A new container, and the same import once more in it."""
    if cold:
        drop_caches()
    async with way.root() as root:
        for times in rounds.values():
            with times.noted(way):
                process = begin(root, STATEMENT)
                assert await asyncio.to_thread(process.wait) == 0


async def many_containers(way: Way, times: Times, count: int) -> None:
    """So many new containers at once."""

    async def one() -> None:
        async with way.root() as root:
            process = begin(root, STATEMENT)
            assert await asyncio.wrap_future(waiting.submit(process.wait)) == 0

    # Threads of their own: mounts need the loop's.
    with ThreadPoolExecutor(count) as waiting, times.noted(way):
        await asyncio.gather(*(one() for _ in range(count)))


@asynccontextmanager
async def opened(name: str, image: ImageId, *, traced: bool = False) -> AsyncIterator[Way]:
    """One of MODES, or else the plain directory."""
    data = shared_data_dir()
    with tempfile.TemporaryDirectory(prefix="hostd-b-", dir="/run") as own:
        if name not in MODES:
            plain = data.parent / f"plain-{image}"
            if not plain.exists():
                async with opened(MODES[0], image) as way, way.root() as root:
                    subprocess.run(["cp", "-a", str(root), str(plain)], check=True)
            yield Plain(plain, Path(own))
            return
        cas, run_dir = CAS(data / "cas"), Path(own, "run")
        run_dir.mkdir()
        fs = FileSystem(
            cas=cas,
            images=ImageStore(cas, data / "images"),
            data_dir=Path(own, "data"),
            run_dir=run_dir,
            mode=name.removesuffix("_whole"),
            may_hide=name == "fuse_whole",
            fetcher=Fetcher(cas, [], 5),
            traces=Book(),
        )
        await fs.start()
        async with asyncio.TaskGroup() as tasks:
            serving = tasks.create_task(fs.run())
            try:
                yield Served(fs, image, traced=traced)
            finally:
                serving.cancel()
                await fs.close()


async def compare(
    image: ImageId, rounds: int, *, cold: bool, together: int
) -> dict[str, dict[str, Times]]:
    """Times by what was done and by way."""
    # Many at once take half a minute for each way, on two cores.
    names = (*(MODES[:1] if together else MODES), "plain", "control")
    kinds = ("together",) if together else ("new", "warm")
    found = {kind: {name: Times() for name in names} for kind in kinds}
    async with AsyncExitStack() as stack:
        ways = {n: await stack.enter_async_context(opened(n, image, traced=cold)) for n in names}
        for turn in range(rounds + 1):
            for name in islice(cycle(names), turn, turn + len(names)):
                own = {kind: found[kind][name] for kind in kinds}
                if together:
                    await many_containers(ways[name], own["together"], together)
                else:
                    await one_container(ways[name], own, cold=cold)
    return found


def paired(own: Sequence[float], plain: Sequence[float]) -> dict[str, float]:
    """The ratio round by round, which a drift of the machine disturbs least, and how sure it is."""
    ratios = [a / b for a, b in zip(own, plain, strict=False)]
    found = {"geometric_mean": round(statistics.geometric_mean(ratios), 3)}
    if len(ratios) > 1:
        found["standard_error"] = round(statistics.stdev(ratios) / len(ratios) ** 0.5, 3)
    return found


def figures_of(found: dict[str, dict[str, Times]]) -> dict[str, object]:
    """Each way's times, and what they are of the plain directory's."""
    figures: dict[str, object] = {}
    for kind, ways in found.items():
        for way, times in ways.items():
            figures[f"{way}_{kind}"] = times.figures()
        for way in filter(ways.__contains__, (*MODES, "control")):
            figures[f"{way}_vs_plain_{kind}_paired"] = paired(
                ways[way].wall[1:], ways["plain"].wall[1:]
            )
            figures[f"{way}_vs_plain_{kind}_per_user_s"] = paired(
                ways[way].wall_per_user[1:], ways["plain"].wall_per_user[1:]
            )
            for what in ("wall", "cpu"):
                values = [sorted(getattr(ways[each], what)[1:]) for each in (way, "plain")]
                own, peer = (each[len(each) // 2] for each in values)
                figures[f"{way}_vs_plain_{kind}_{what}"] = ratio(own, peer)
    return figures


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--cold", action="store_true")
    parser.add_argument("--together", type=int, default=40, help="containers at once; 0: not")
    options = parser.parse_args()
    image = build_image()
    figures: dict[str, object] = {}
    runs = [("page_cache", False, 0)]
    runs += [("cold_disk", True, 0)] if options.cold else []
    runs += [("at_once", False, options.together)] if options.together else []
    for name, cold, together in runs:
        before = psutil.cpu_times()
        found = asyncio.run(compare(image, options.rounds, cold=cold, together=together))
        after = psutil.cpu_times()
        stolen_s = after.steal - before.steal
        used_s = after.user + after.system - before.user - before.system
        figures[name] = {**figures_of(found), "stolen_share": ratio(stolen_s, stolen_s + used_s)}
    bars = {
        "erofs_vs_plain_new_wall": "<= 1.03; cold disk <= 1.0",
        "fuse_vs_plain_new_wall": "<= 1.4",
        "erofs_vs_plain_together_wall": "<= 1.05",
    }
    report("import_sklearn", {**figures, "bars": bars})


if __name__ == "__main__":
    main()
