"""Tells the user, once, that a GPU that they name means other GPUs in this cluster."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING

from hostd.errors import Error

if TYPE_CHECKING:
    from collections.abc import Iterable

    from hostd.sdk.client import Client

_seen: set[tuple[str, str]] = set()
"""Host and name."""


def tell_meanings(client: Client, wishes: Iterable[str]) -> None:
    """Say what those of the wishes mean that an administrator has mapped."""
    kinds = {wish.partition(":")[0] for wish in wishes} - {"ANY"}
    new = {kind for kind in kinds if (client.where, kind) not in _seen}
    if not new:
        return
    _seen.update((client.where, kind) for kind in new)
    try:
        names = client.request("GET", "/api/v1/gpu-names")["items"]
    except Error:  # The next request says what is wrong.
        return
    for each in names:
        if each["id"] in new:
            meant = " or ".join(each["models"] or each["means"])
            sys.stderr.write(f"gpu {each['id']} means {meant} here\n")
