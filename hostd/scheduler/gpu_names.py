"""Wishes for GPUs by names that mean other GPUs here: ``H100`` in a lab that has none. Pure."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import replace

from hostd.model import GPU
from hostd.scheduler.request import AllocationRequest
from hostd.shared.gpu_kinds import kind_of

NOMINAL_SHARE = 0.9
"""A driver shows at least this of the memory that a card is sold with: 22.5 of an L4's 24."""


def kinds_meant(means: Sequence[str], memory_gib: Mapping[str, float]) -> tuple[str, ...]:
    """A meaning as kinds: ``24GB`` becomes the models with that much, the smallest first.

    Args:
        memory_gib: of each model that there is; 0: unknown, unless its name tells.
    """
    sizes = {model: gib or _in_name(model) for model, gib in memory_gib.items()}
    kinds = []
    for each in means:
        if (least := re.fullmatch(r"(\d+)GB", each)) is None:
            kinds.append(each)
            continue
        enough = [model for model, gib in sizes.items() if gib >= int(least[1]) * NOMINAL_SHARE]
        enough.sort(key=lambda model: (sizes[model], model))
        kinds += [kind_of(model) for model in enough] or [each]
    return tuple(dict.fromkeys(kinds))


def memory_gib_of(gpu: GPU) -> float:
    """Return a card's memory, by its driver or else by its name; 0 if neither tells."""
    return gpu.memory_mib / 1_024 or _in_name(gpu.model)


def _in_name(model: str) -> float:
    found = re.search(r"(\d+) ?GB", model.upper())
    return float(found[1]) if found else 0.0


def renamed(request: AllocationRequest, names: Mapping[str, Sequence[str]]) -> AllocationRequest:
    """The request with the wishes that its own mean at present; itself if it has those."""
    demand = request.demand
    if not (demand.gpu_as_asked or (names and demand.gpu)):
        return request
    asked = demand.gpu_as_asked or demand.gpu
    parts = (wish.partition(":") for wish in asked)
    meant = (f"{each}:{count}" for kind, _, count in parts for each in names.get(kind, (kind,)))
    wishes = tuple(dict.fromkeys(meant))
    if wishes == demand.gpu:
        return request
    return replace(request, demand=replace(demand, gpu=wishes, gpu_as_asked=asked))


def notes(wishes: Sequence[str], names: Mapping[str, Sequence[str]]) -> list[str]:
    """What the owner of these wishes should know."""
    kinds = dict.fromkeys(wish.partition(":")[0] for wish in wishes)
    return [f"gpu {kind} means {' or '.join(names[kind])} here" for kind in kinds if kind in names]
