"""Gives each host a name that no other host of its cluster has. Pure."""

from __future__ import annotations

import itertools
import re
from collections.abc import Collection, Mapping

from hostd.ids import HostId

NAME_CHARS_MAX = 64


def free_name(wanted: str, taken: Collection[str]) -> str:
    """Return a machine's host name, with ``-2``, ``-3`` and so on if another host has it."""
    wanted = wanted[:NAME_CHARS_MAX]
    numbered = (f"{wanted}-{number}" for number in itertools.count(2))
    return next(name for name in itertools.chain([wanted], numbered) if name not in taken)


def unique_names(current: Mapping[HostId, str], wanted: Mapping[HostId, str]) -> dict[HostId, str]:
    """Return the name that each host shall have.

    No host takes a name from another, and a numbered name stays until the plain one is free.

    Args:
        current: the hosts' names in the cluster, in the order in which they joined.
        wanted: the host names of the machines that have told theirs.
    """
    names = dict(current)
    are_unique = len(set(names.values())) == len(names)
    for host_id, name in reversed(list(current.items())):  # Of two namesakes, the later gives way.
        plain = (wanted.get(host_id) or name)[:NAME_CHARS_MAX]
        if are_unique and name == plain:
            continue
        taken = {other for key, other in names.items() if key != host_id}
        is_numbered = name not in taken and re.fullmatch(rf"{re.escape(plain)}-\d+", name)
        if not (is_numbered and plain in taken):
            names[host_id] = free_name(plain, taken)
    return names
