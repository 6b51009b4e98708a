"""What a container has used over its whole life, in a bounded number of points."""

from __future__ import annotations

import msgspec

POINTS_MAX = 240


class Point(msgspec.Struct, frozen=True, array_like=True):
    """Means of processors, maxima of memory, over the time since the point before."""

    length_ms: int
    cpu: float
    memory_mib: float
    gpu_pct: float | None = None
    gpu_memory_mib: float | None = None

    def joined(self, later: Point) -> Point:
        """One point for the time of both."""
        length_ms = self.length_ms + later.length_ms

        def mean(first: float, second: float) -> float:
            return round(first + (second - first) * later.length_ms / length_ms, 6)

        gpu_pct = later.gpu_pct if self.gpu_pct is None else self.gpu_pct
        if self.gpu_pct is not None and later.gpu_pct is not None:
            gpu_pct = mean(self.gpu_pct, later.gpu_pct)
        told = [each for each in (self.gpu_memory_mib, later.gpu_memory_mib) if each is not None]
        memory_mib = max(self.memory_mib, later.memory_mib)
        return Point(
            length_ms, mean(self.cpu, later.cpu), memory_mib, gpu_pct, max(told, default=None)
        )


class Curve(msgspec.Struct, array_like=True):
    """Points of about equal length; when there are too many, neighbours are joined."""

    since_us: int
    until_us: int
    cpu_s: float = 0.0
    """Until ``until_us``."""
    step_ms: int = 1_000
    """A shorter last point takes the next sample too."""
    points: list[Point] = []

    def add(
        self,
        at_us: int,
        *,
        cpu_s: float,
        memory_bytes: int,
        gpu_pct: float | None = None,
        gpu_memory_bytes: int | None = None,
    ) -> None:
        """Take a sample; ``cpu_s`` counts from the container's start."""
        length_ms = (at_us - self.until_us) // 1_000
        if length_ms <= 0:
            return
        cpu = round(max(cpu_s - self.cpu_s, 0) * 1_000 / length_ms, 6)
        gpu_mib = None if gpu_memory_bytes is None else gpu_memory_bytes >> 20
        point = Point(length_ms, cpu, round(memory_bytes / 2**20, 1), gpu_pct, gpu_mib)
        self.until_us, self.cpu_s = self.until_us + length_ms * 1_000, cpu_s
        self._append(point)
        while len(self.points) > POINTS_MAX:
            self.step_ms *= 2
            finer, self.points = self.points, []
            for each in finer:
                self._append(each)

    def _append(self, point: Point) -> None:
        if self.points and self.points[-1].length_ms < self.step_ms:
            point = self.points.pop().joined(point)
        self.points.append(point)
