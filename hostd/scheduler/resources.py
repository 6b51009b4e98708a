"""Amounts of everything that the ledger counts on a host. Pure arithmetic."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from functools import lru_cache
from typing import Final, Literal, NamedTuple

from hostd.model import GPU

Slot = Literal["containers", "sandboxes", "build_steps", "shells"]
"""A field of ``Resources`` that the setting ``limits.<slot>_max`` bounds."""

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

    def plus(self, other: Resources) -> Resources:
        """Both together."""
        return self._added(other, 1, self.gpus + other.gpus)

    def minus(self, other: Resources) -> Resources:
        """What is left without the other; numbers may fall below zero."""
        if other is NOTHING:
            return self
        gpus = tuple(gpu for gpu in self.gpus if gpu not in other.gpus) if other.gpus else self.gpus
        return self._added(other, -1, gpus)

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
        return Resources(
            min(self.cpu, other.cpu),
            min(self.memory_mib, other.memory_mib),
            tuple(gpu for gpu in self.gpus if gpu in other.gpus),
            min(self.containers, other.containers),
            min(self.sandboxes, other.sandboxes),
            min(self.build_steps, other.build_steps),
            min(self.shells, other.shells),
            min(self.starts, other.starts),
        )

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
"""What shares are computed of: cores, memory, containers, or the GPUs of some models."""
Amounts = Mapping[Kind, float]
CPU: Final = frozenset({"cpu"})
MEMORY: Final = frozenset({"memory_mib"})
CONTAINERS: Final = frozenset({"containers"})


@lru_cache(maxsize=4_096)
def amounts_of(resources: Resources) -> Amounts:
    """By kind, each model of GPU for itself; without what is zero."""
    found = {CPU: resources.cpu, MEMORY: resources.memory_mib, CONTAINERS: resources.containers}
    found |= Counter(frozenset({gpu.model}) for gpu in resources.gpus)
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
