"""Refuses an upload that is over the cluster's limits, before its files are read or sent."""

from __future__ import annotations

from contextlib import suppress
from functools import cached_property
from typing import TYPE_CHECKING

from hostd.errors import PermissionDeniedError, ResourceExhaustedError
from hostd.sdk.asking import ask
from hostd.sdk.units import size
from hostd.shared.terminal_text import plain

if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

    from hostd.sdk.volumes import Volume

CHECKED_FROM_BYTES, CHECKED_FROM_NAMES = 64 << 20, 1_000
"""A smaller upload is not worth another request, and the host refuses it soon enough."""


class UploadSize:
    """Adds up what is to be put into a volume. Its methods raise ResourceExhaustedError."""

    def __init__(self, volume: Volume) -> None:
        self._volume = volume
        self.size_bytes = 0
        self._names = 0

    @cached_property
    def _limits(self) -> Any:
        with suppress(PermissionDeniedError):
            return ask(self._volume._client, "GET", "/api/v1/upload-limits")
        return None

    def add(self, path: str, size_bytes: int) -> None:
        """Count a name, and refuse a file that the cluster can never take."""
        self.size_bytes += size_bytes
        self._names += 1
        if size_bytes < CHECKED_FROM_BYTES or not self._limits:
            return
        for key, what in (
            ("file_bytes", "the limit of a file"),
            ("disk_bytes", "the largest disk"),
        ):
            if size_bytes > self._limits[key]:
                raise ResourceExhaustedError(
                    f"{plain(path)} is too large for this lab: it has {size(size_bytes)}, and"
                    f" {what} is {size(self._limits[key])}",
                    hint="split it into several files; each must fit on one disk",
                )

    def check(self, *, may_replace: bool, warn: Callable[[str], object]) -> None:
        """Refuse the whole if the volume cannot take it. Replacing files may make it fit."""
        is_small = self.size_bytes < CHECKED_FROM_BYTES and self._names < CHECKED_FROM_NAMES
        if is_small or not self._limits:
            return
        total, names = self.size_bytes, self._names
        if not may_replace:
            for newest in self._volume._ask("GET", self._volume._path("versions"))["items"][:1]:
                total, names = total + newest["size_bytes"], names + newest["entries"]
        if total > (most := self._limits["volume_bytes"]):
            raise ResourceExhaustedError(
                f"the volume would have {size(total)}, and the limit of a volume is {size(most)}",
                hint="divide the files among several volumes",
            )
        if names > (most := self._limits["volume_entries"]):
            raise ResourceExhaustedError(
                f"the volume would have {names:,} files and directories, and its limit is {most:,}",
                hint="pack small files into archives, or divide them among several volumes",
            )
        if (free := self._limits["free_bytes"]) is not None and self.size_bytes > free:
            warn(
                f"the files have {size(self.size_bytes)} and the lab has room for {size(free)}, so"
                " they fit only if it has some of them already or can drop caches"
            )
