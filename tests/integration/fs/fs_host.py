"""A host's file system service in the test's own process, with a real hostd-fs and real mounts."""

from __future__ import annotations

import asyncio
import contextlib
import subprocess
import sys
import threading
import time
from collections.abc import AsyncIterator, Callable, Collection, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TypeVar

from hostd.fs import (
    CAS,
    BlobSource,
    DirectorySource,
    Fetcher,
    FileSystem,
    ImageStore,
    ingest_directory,
)
from hostd.fs.tracing import TraceBook
from hostd.ids import Digest, ImageId
from hostd.model import ImageConfig

WAIT_S = 60.0
T = TypeVar("T")


@dataclass
class Host:
    """The directories of one host, and how to start its service."""

    data_dir: Path
    run_dir: Path
    cas: CAS
    images: ImageStore

    def save(self, source: Path, *, move: bool = False) -> ImageId:
        """An image of a directory."""
        return self.images.save(ingest_directory(source, self.cas, move=move), ImageConfig())

    def blob_of(self, image: ImageId, path: bytes) -> Digest:
        """The blob behind a file."""
        reader = self.images.open_index(image)
        nid = reader.resolve(path)
        assert nid is not None
        found = reader.digest(nid)
        assert found is not None
        return found

    def file_system(
        self,
        mode: str,
        *,
        sources: Sequence[BlobSource] = (),
        timeout_s: float = 5.0,
        traces: TraceBook | None = None,
    ) -> FileSystem:
        return FileSystem(
            cas=self.cas,
            images=self.images,
            data_dir=self.data_dir,
            run_dir=self.run_dir,
            mode=mode.removesuffix("+whiteouts"),
            may_hide=mode.endswith("+whiteouts"),
            fetcher=Fetcher(self.cas, sources, timeout_s),
            traces=traces,
        )

    @contextlib.asynccontextmanager
    async def running(
        self,
        mode: str,
        *,
        sources: Sequence[BlobSource] = (),
        timeout_s: float = 5.0,
        traces: TraceBook | None = None,
        keep: Collection[str] = (),
    ) -> AsyncIterator[FileSystem]:
        """The service, supervised, and closed afterwards."""
        fs = self.file_system(mode, sources=sources, timeout_s=timeout_s, traces=traces)
        try:
            await fs.start(keep)
            async with asyncio.TaskGroup() as group:
                run = group.create_task(fs.run())
                try:
                    yield fs
                finally:
                    run.cancel()
        finally:
            await fs.close()

    def mounts(self) -> list[str]:
        """What is mounted below the run directory, relative to it."""
        lines = Path("/proc/self/mountinfo").read_text().splitlines()
        points = [line.split()[4] for line in lines]
        top = f"{self.run_dir}/"
        return sorted(point.removeprefix(top) for point in points if point.startswith(top))

    async def server_pid(self, fs: FileSystem, *, other_than: int | None = None) -> int:
        """The process id of a hostd-fs that is ready; waits for it."""

        def found() -> int | None:
            server = fs.statistics().server
            return server.pid if server.is_ready and server.pid != other_than else None

        return await until(found)


async def until(condition: Callable[[], T | None], *, within_s: float = WAIT_S) -> T:
    """What the condition returns when it is no longer None or False."""
    deadline = time.monotonic() + within_s
    while not (value := condition()):
        assert time.monotonic() < deadline, "condition did not come true in time"
        await asyncio.sleep(0.01)
    return value


def copy_of_objects(host: Host, to: Path) -> Path:
    subprocess.run(["cp", "-a", host.cas.objects, to], check=True)
    return to


class GatedSource(DirectorySource):
    """Answers only when the test allows it, so that hostd-fs holds a request until then."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.asked = threading.Event()
        self.may_answer = asyncio.Event()

    async def fetch(self, *arguments, **options):
        self.asked.set()
        await self.may_answer.wait()
        await super().fetch(*arguments, **options)


READER = """
import errno, os, sys, time
path, seconds = sys.argv[1], float(sys.argv[2])
expected = open(sys.argv[3], "rb").read()
good, errors, longest = 0, set(), 0.0
print("reading", flush=True)
end = time.monotonic() + seconds
while time.monotonic() < end:
    began = time.monotonic()
    try:
        with open(path, "rb", buffering=0) as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
            data = b"".join(iter(lambda: file.read(1 << 16), b""))
        good += data == expected
        errors |= set() if data == expected else {"WRONG"}
    except OSError as error:
        errors.add(errno.errorcode[error.errno])
    longest = max(longest, time.monotonic() - began)
print(good, ",".join(sorted(errors)) or "-", f"{longest:.3f}")
"""


@contextlib.asynccontextmanager
async def reader(path: Path, expected: Path, *, seconds: float):
    """A process that reads a file again and again; yields a function that returns its findings."""
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-c", READER, path, str(seconds), expected, stdout=asyncio.subprocess.PIPE
    )
    assert process.stdout is not None
    assert await process.stdout.readline() == b"reading\n"

    async def findings() -> tuple[int, str, float]:
        async with asyncio.timeout(seconds + 10):
            out, _ = await process.communicate()
        good, errors, longest = out.decode().split()
        return int(good), errors, float(longest)

    try:
        yield findings
    finally:
        with contextlib.suppress(ProcessLookupError):
            process.kill()
        await process.wait()


async def read_error(path: Path) -> int:
    """The errno that a read ends with; fails when it hangs."""

    def attempt() -> int:
        script = "import sys\ntry: open(sys.argv[1], 'rb').read(); print(0)\n"
        script += "except OSError as error: print(error.errno)"
        command = [sys.executable, "-c", script, str(path)]
        return int(subprocess.run(command, capture_output=True, timeout=20, check=True).stdout)

    return await asyncio.to_thread(attempt)


async def bytes_of(path: Path) -> bytes:
    """A file's bytes, read in a thread: the fetch that the reader waits for runs on this loop."""
    return await asyncio.to_thread(path.read_bytes)
