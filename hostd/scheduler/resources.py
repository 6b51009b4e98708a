"""Amounts of everything that the ledger counts on a host. Pure arithmetic."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from functools import lru_cache
from typing import Final, Literal, NamedTuple

from hostd.model import GPU

Slot = Literal["containers", "sandboxes", "build_steps", "shells"]
"""A field of ``Resources`` that the setting ``limits.<slot>_max`` bounds."""

Parts = tuple[tuple[GPU, int], ...]
"""GPUs, each with some MiB of its memory."""

CPU_DIGITS: Final = 6
"""Sums of cores are rounded to these: ten times 0.1 must be exactly one core."""


class Resources(NamedTuple):
    """What a host has, has free, or gives to one container. GPUs are devices, not a number."""

    cpu: float = 0.0
    memory_mib: int = 0
    gpus: tuple[GPU, ...] = ()
    containers: int = 0
    sandboxes: int = 0
    build_steps: int = 0
    shells: int = 0
    starts: int = 0
    """Containers between the decision and being ready: more would only slow each other down."""
    parts: Parts = ()
    """Of GPUs that are not among ``gpus``. Parts that add up to a whole GPU become one."""

    def plus(self, other: Resources) -> Resources:
        """Both together."""
        both = self._added(other, 1, self.gpus + other.gpus)
        if not (self.parts or other.parts):
            return both
        memory = self.gpu_memory()
        memory.update(other.gpu_memory())
        return both.with_gpu_memory(memory.items())

    def minus(self, other: Resources) -> Resources:
        """What is left without the other; numbers may fall below zero."""
        if other is NOTHING:
            return self
        gpus = tuple(gpu for gpu in self.gpus if gpu not in other.gpus) if other.gpus else self.gpus
        left = self._added(other, -1, gpus)
        if not (self.parts or other.parts):
            return left
        return left.with_gpu_memory((self.gpu_memory() - other.gpu_memory()).items())

    def gpu_memory(self) -> Counter[GPU]:
        """The MiB of each GPU; one for a whole GPU that cannot be shared."""
        return Counter({gpu: gpu.memory_mib or 1 for gpu in self.gpus} | dict(self.parts))

    def with_gpu_memory(self, memory: Iterable[tuple[GPU, int]]) -> Resources:
        """The same numbers, with so much of each GPU."""
        memory = list(memory)
        return self._replace(
            gpus=tuple(gpu for gpu, mib in memory if mib >= gpu.memory_mib),
            parts=tuple((gpu, mib) for gpu, mib in memory if mib < gpu.memory_mib),
        )

    @property
    def devices(self) -> tuple[GPU, ...]:
        """The GPUs of which it has anything."""
        return self.gpus + tuple(gpu for gpu, _ in self.parts) if self.parts else self.gpus

    @property
    def has_unified_gpu(self) -> bool:
        """Whether one of these GPUs uses the host's memory."""
        return any(gpu.is_unified for gpu in self.devices)

    def _added(self, other: Resources, sign: int, gpus: tuple[GPU, ...]) -> Resources:
        return Resources(
            round(self.cpu + sign * other.cpu, CPU_DIGITS) if other.cpu else self.cpu,
            self.memory_mib + sign * other.memory_mib,
            gpus,
            self.containers + sign * other.containers,
            self.sandboxes + sign * other.sandboxes,
            self.build_steps + sign * other.build_steps,
            self.shells + sign * other.shells,
            self.starts + sign * other.starts,
        )

    def within(self, other: Resources) -> Resources:
        """The lesser of both in each respect."""
        least = Resources(
            min(self.cpu, other.cpu),
            min(self.memory_mib, other.memory_mib),
            tuple(gpu for gpu in self.gpus if gpu in other.gpus),
            min(self.containers, other.containers),
            min(self.sandboxes, other.sandboxes),
            min(self.build_steps, other.build_steps),
            min(self.shells, other.shells),
            min(self.starts, other.starts),
        )
        if not (self.parts or other.parts):
            return least
        return least.with_gpu_memory((self.gpu_memory() & other.gpu_memory()).items())

    def fits(self, free: Resources) -> bool:
        """Whether each number that is not zero is there. GPUs and starts are not compared."""
        return (
            (self.cpu <= free.cpu or not self.cpu)
            and (self.containers <= free.containers or not self.containers)
            and (self.memory_mib <= free.memory_mib or not self.memory_mib)
            and (self.sandboxes <= free.sandboxes or not self.sandboxes)
            and (self.build_steps <= free.build_steps or not self.build_steps)
            and (self.shells <= free.shells or not self.shells)
        )

    @property
    def slots(self) -> int:
        """Containers of all kinds."""
        return self.containers + self.sandboxes + self.build_steps + self.shells


NOTHING: Final = Resources()

Kind = frozenset[str]
"""What shares are computed of: cores, memory, containers, sandboxes, or the GPUs of some models."""
Amounts = Mapping[Kind, float]
CPU: Final = frozenset({"cpu"})
MEMORY: Final = frozenset({"memory_mib"})
CONTAINERS: Final = frozenset({"containers"})
SANDBOXES: Final = frozenset({"sandboxes"})


@lru_cache(maxsize=4_096)
def amounts_of(resources: Resources) -> Amounts:
    """By kind, each model of GPU for itself; without what is zero."""
    found = {CPU: resources.cpu, MEMORY: resources.memory_mib, CONTAINERS: resources.containers}
    found[SANDBOXES] = resources.sandboxes
    found |= Counter(frozenset({gpu.model}) for gpu in resources.gpus)
    for gpu, mib in resources.parts:
        add_to(found, {frozenset({gpu.model}): gpu.fraction(mib)})
    return {kind: number for kind, number in found.items() if number}


def amount(amounts: Amounts, kind: Kind) -> float:
    """How much of them is surely of this kind."""
    if len(kind) == 1:
        return amounts.get(kind, 0)
    return sum(number for each, number in amounts.items() if each <= kind)


def one_container(slot: Slot, *, cpu: float, memory_mib: int, is_starting: bool) -> Resources:
    """What a container takes besides GPUs."""
    return Resources(
        cpu=round(cpu, CPU_DIGITS),
        memory_mib=memory_mib,
        containers=int(slot == "containers"),
        sandboxes=int(slot == "sandboxes"),
        build_steps=int(slot == "build_steps"),
        shells=int(slot == "shells"),
        starts=int(is_starting),
    )


def add_to(total: dict[Kind, float], amounts: Amounts, times: int = 1) -> None:
    """Add so many times the amounts to a total."""
    for kind, number in amounts.items():
        total[kind] = round(total.get(kind, 0) + number * times, CPU_DIGITS)
