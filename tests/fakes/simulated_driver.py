"""A driver whose GPUs are used by real processes, and fail when a test says so."""

from __future__ import annotations

import contextlib
import subprocess
import threading
from collections.abc import Iterator
from pathlib import Path

from tests.fakes.nvidia_host import LIBRARIES, VERSION, build_nvml, gpu_uuid, set_gpu, with_driver


def take(mib: int, percent: int) -> str:
    """A line of sh, after which that shell takes so much of its GPUs."""
    return f"printf 'gpu {mib} {percent}' > /proc/$$/comm"


class SimulatedDriver:
    """Tells NVML of the processes that are named ``gpu MIB PERCENT``, while it is entered."""

    MODEL = "NVIDIA H100 80GB HBM3"
    """The name that the kernel module gives each GPU."""

    def __init__(
        self, directory: Path, count: int, *, version: str = "570.10", first: int = 0
    ) -> None:
        """The drivers of several hosts need different UUIDs, which are numbered from ``first``."""
        self.directory = build_nvml(directory).parent
        self.facts: dict[str, dict[str, int]] = {gpu_uuid(first + n): {} for n in range(count)}
        """More for ``set_gpu``."""
        driver = with_driver(directory / "driver", [self.MODEL] * count, version, first)
        self.prefix = [*driver, "env", f"LD_LIBRARY_PATH={directory}"]
        """Of the daemon's command."""
        self._build_libcuda()
        self._end = threading.Event()
        self._thread = threading.Thread(target=self._run)

    def _build_libcuda(self, *flags: str) -> None:
        new = self.directory / "libcuda.new"
        command = ["cc", "-shared", "-fPIC", "-Wl,-soname,libcuda.so.1", *flags, "-o", new]
        subprocess.run([*command, Path(__file__).with_name("cuda.c")], check=True, timeout=60)
        new.replace((self.directory / "driver" / LIBRARIES / "libcuda.so.1").resolve())

    @contextlib.contextmanager
    def with_fault(self, name: str) -> Iterator[None]:
        """Give new containers a libcuda whose kernel is ``WRONG``, or ``HANGS``."""
        self._build_libcuda(f"-D{name}")
        try:
            yield
        finally:
            self._build_libcuda()

    def load_module(self, version: str = "570.10") -> None:
        """Say which kernel module is loaded; the libraries are of the default version."""
        (self.directory / "driver/proc/driver/nvidia/version").write_text(VERSION.format(version))

    def __enter__(self) -> SimulatedDriver:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._end.set()
        self._thread.join()

    def _run(self) -> None:
        while not self._end.wait(0.5):
            found = list(_processes())
            for gpu_id, facts in self.facts.items():
                own = [numbers for numbers, variables in found if gpu_id in variables]
                busy = max((percent for *_, percent in own), default=0)
                set_gpu(self.directory, gpu_id, compute=own, busy=busy, **facts)


class SimulatedSpark(SimulatedDriver):
    """The GB10 of a DGX Spark, as NVIDIA's own sources describe it. No memory is really taken.

    The known issues in the DGX Spark User Guide say that it reports the memory of each process,
    but no total. The kernel module (open-gpu-kernel-modules) answers "Unknown" for a board that is
    missing from its table, and allocates its pages without charging them to a control group.
    """

    MODEL = "Unknown"

    def __init__(self, directory: Path, *, first: int = 0) -> None:
        super().__init__(directory, 1, version="580.95", first=first)
        set_gpu(self.directory, "library", cuda=13000)
        for gpu_id, facts in self.facts.items():
            facts.update(unified=1, capability=121)
            set_gpu(self.directory, gpu_id, busy=0, **facts)


def _processes() -> Iterator[tuple[tuple[int, ...], str]]:
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            if (name := (process / "comm").read_text(errors="replace")).startswith("gpu "):
                numbers = int(process.name), *map(int, name.split()[1:])
                yield numbers, (process / "environ").read_text(errors="replace")
