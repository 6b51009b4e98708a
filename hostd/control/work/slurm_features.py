"""Decides which hosts a Slurm job's ``--constraint`` leaves. Pure."""

from __future__ import annotations

import re
from collections.abc import Sequence

from hostd.errors import InvalidError
from hostd.model.slurm import PARTITION_LABEL
from hostd.scheduler.gpus import is_kind
from hostd.scheduler.ledger import Host

_GROUP = re.compile(r"[(\[]([^()\[\]]*)[)\]]")
_HOLDS, _FAILS = "\1", "\2"
"""Stand for a group that has been evaluated; no label has such characters."""


def usable_constraint(constraint: str, hosts: Sequence[Host], nodes: int, notes: list[str]) -> str:
    """Return the constraint to apply, and add warnings to ``notes``.

    A site that has labelled no host takes every feature, as one without partitions takes any name.
    """
    is_labelled = any(host.labels.keys() - {PARTITION_LABEL} for host in hosts)
    if not (is_labelled or any(has_features(host, constraint) for host in hosts)):
        notes.append(f"warning: --constraint={constraint} is ignored: this site labels no hosts")
        return ""
    if nodes > 1 and re.search(r"[\[*]", constraint):
        notes.append("warning: --constraint holds for each node alone; [] and *N are ignored")
    return constraint


def has_features(host: Host, constraint: str) -> bool:
    """Return whether a host fits.

    A feature is a label, its value, a key whose value is ``true``, a kind of GPU, or ``gpu``.

    Raises:
        InvalidError: a parenthesis has no partner.
    """
    own = {text for k, v in host.labels.items() for text in (f"{k}={v}", k if v == "true" else v)}
    own |= {_HOLDS, "gpu"} if host.capacity.gpus else {_HOLDS}

    def has(feature: str) -> bool:
        kind = feature.upper().replace("_", "-")
        is_gpu = feature != _FAILS and any(is_kind(gpu.model, kind) for gpu in host.capacity.gpus)
        return feature in own or is_gpu

    def holds(text: str) -> bool:
        return any(all(map(has, re.split("[&,]", each))) for each in text.split("|"))

    text = re.sub(r"\*\d+", "", constraint)
    while _GROUP.search(text):
        text = _GROUP.sub(lambda found: _HOLDS if holds(found[1]) else _FAILS, text)
    if re.search(r"[()\[\]*]", text):
        raise InvalidError(
            f"Invalid feature specification: --constraint={constraint}",
            hint="join features with & and |, and group them in parentheses",
        )
    return not text or holds(text)
