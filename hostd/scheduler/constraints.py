"""Which hosts a function may run on, by name and label. Pure."""

from __future__ import annotations

import difflib
from collections.abc import Collection, Mapping
from typing import Protocol

from hostd.errors import NoCapacityError
from hostd.model import FunctionSpec


class Labelled(Protocol):
    """A host, as far as constraints look at it."""

    @property
    def id(self) -> str:
        """Unique, which names need not be."""

    @property
    def name(self) -> str:
        """Of the machine."""

    @property
    def labels(self) -> Mapping[str, str]:
        """Set by ``hostctl host label``, or by its join token."""


def is_constrained(spec: FunctionSpec) -> bool:
    """Whether some hosts may be ruled out for it."""
    return bool(spec.hosts or spec.labels or spec.disk_mib)


def matches(spec: FunctionSpec, host: Labelled) -> bool:
    """Whether it is one of the hosts that the function names, and has all of its labels."""
    is_named = not spec.hosts or host.name in spec.hosts or host.id in spec.hosts
    return is_named and spec.labels.items() <= host.labels.items()


def described(spec: FunctionSpec) -> str:
    """For people: ``name gpu1 or gpu2 and scratch=nvme``; empty without constraints."""
    names = [f"name {' or '.join(spec.hosts)}"] if spec.hosts else []
    disk = [f"{spec.disk_mib} MiB of free disk"] if spec.disk_mib else []
    return " and ".join([*names, *_pairs(spec.labels), *disk])


def unsatisfiable(spec: FunctionSpec, hosts: Collection[Labelled]) -> NoCapacityError:
    """The error for constraints that none of these hosts meets, with the nearest match."""
    known = {word for host in hosts for word in (host.id, host.name, *_pairs(host.labels))}
    nearest = [
        match
        for word in (*spec.hosts, *_pairs(spec.labels))
        if word not in known
        for match in difflib.get_close_matches(word, known, n=1)
    ]
    guess = f"did you mean {', '.join(nearest)}? " if nearest else ""
    return NoCapacityError(
        f"no host has {described(spec)}, which function {spec.name} asks for",
        hint=f"{guess}hostctl host list shows names and labels",
    )


def _pairs(labels: Mapping[str, str]) -> list[str]:
    return [f"{key}={value}" for key, value in labels.items()]
