"""Asks whether files fit a volume's quotas, before any of them is read or sent."""

from __future__ import annotations

from itertools import islice
from typing import TYPE_CHECKING

from hostd.errors import InvalidError, NotFoundError, PermissionDeniedError, QuotaExceededError

if TYPE_CHECKING:
    from collections.abc import Iterable

    from hostd.sdk.volumes import Volume

UNCHECKED_BYTES = 1 << 20
"""A smaller upload is not worth the round trip. It is refused at its end."""
PATHS_AT_ONCE = 50_000


def check_quotas(volume: Volume, size_bytes: int, paths: Iterable[str]) -> None:
    """Raise QuotaExceededError if files of this total size do not fit at these paths.

    The paths are read only if the files fit in no other way than by replacing others.
    """
    if size_bytes <= UNCHECKED_BYTES:
        return
    route, rest, some = volume._path("fits"), iter(paths), list[str]()
    while True:
        try:
            verdict = volume._ask("POST", route, {"size_bytes": size_bytes, "paths": some})
        except (NotFoundError, InvalidError, PermissionDeniedError):
            return  # The upload itself reports the cause.
        if not verdict["refusal"]:
            return
        size_bytes -= verdict["replaced_bytes"]
        if not (some := list(islice(rest, PATHS_AT_ONCE))):
            raise QuotaExceededError(verdict["refusal"], hint=verdict["hint"])
