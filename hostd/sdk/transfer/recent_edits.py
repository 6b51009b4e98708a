"""Chooses the few small files that travel with the question for missing content.

After an edit, the host lacks only the files that were changed last. Enclosing them saves the round
trip of their upload. A wrong guess costs a few kilobytes.
"""

from __future__ import annotations

import base64
import hashlib
import time
from contextlib import suppress
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Sequence

    from hostd.sdk.upload import Source

FILES_MAX = 8
BYTES_MAX = 64 << 10
"""The limit for all enclosed files together. ``MissingRequest`` has the host's limits."""
RECENT_NS = 15 * 60 * 10**9


class RecentEdits:
    """Remembers which small files were modified last."""

    def __init__(self) -> None:
        self._since_ns = time.time_ns() - RECENT_NS
        self._modified_ns: dict[str, int] = {}

    def note(self, digest: str, size_bytes: int, modified_ns: int) -> None:
        """Consider a file, or content that this process has made."""
        if size_bytes > BYTES_MAX or modified_ns < self._since_ns:
            return
        self._modified_ns[digest] = modified_ns
        if len(self._modified_ns) > FILES_MAX:
            oldest = min(self._modified_ns, key=self._modified_ns.__getitem__)
            del self._modified_ns[oldest]

    def among(self, sources: Sequence[Source]) -> list[str]:
        """Return the contents of the newest of these sources, in base64."""
        recent = [each for each in sources if each[0] in self._modified_ns]
        recent.sort(key=lambda each: self._modified_ns[each[0]], reverse=True)
        room = BYTES_MAX
        enclosed = []
        for source in recent:
            content = _content_of(source) if source[2] <= room else None
            if content is not None:
                enclosed.append(base64.b64encode(content).decode())
                room -= len(content)
        return enclosed


def _content_of(source: Source) -> bytes | None:
    """Return None for a file that has changed or is gone. Its upload will report that."""
    digest, place, size_bytes = source
    if isinstance(place, bytes):
        return place
    with suppress(OSError), open(place, "rb") as file:
        content = file.read(size_bytes)
        if digest == f"sha256:{hashlib.sha256(content).hexdigest()}":
            return content
    return None
