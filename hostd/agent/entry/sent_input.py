"""How much of each recent request a command has got as input, so that a client can send it again.

The counts lie in a file in memory that the shim holds. A write to the command and the note of it
are two steps. If a daemon is killed between them, the next one knows that, and refuses the request.
"""

from __future__ import annotations

import json
import os
import re

from hostd.agent.entry.journal import content, memory_file
from hostd.errors import ConflictError
from hostd.runtime.shim import Shim

REQUESTS_KEPT = 16
KEY_PATTERN = re.compile(r"[A-Za-z0-9-]{0,64}")
_FILE_BYTES = 2_048
"""The counts are padded to this size. It is less than a page, so they are replaced in one step."""
_UNKNOWN = -1


class SentInput:
    """The counts of one command, by the keys of the requests."""

    def __init__(self, shim: Shim, name: str) -> None:
        self._shim = shim
        self._name = name
        self._fd: int | None = None
        self._counts: dict[str, int] = {}
        if (held := shim.found.pop(name, None)) is not None:
            self._fd = held.fds[0]
            self._counts = json.loads(content(self._fd))

    def count_of(self, key: str) -> int:
        """Return how many bytes of a request the command has got.

        Raises:
            ConflictError: that is not known.
        """
        if (count := self._counts.get(key, 0)) == _UNKNOWN:
            raise ConflictError(
                "hostd was killed while it gave the command this input, so a part may be missing",
                hint="run the command again",
            )
        return count

    def write(self, key: str, fd: int, data: memoryview) -> int:
        """Do ``os.write``, and count the bytes for a request."""
        before, count = self.count_of(key), 0
        self.note(key, _UNKNOWN)
        try:
            count = os.write(fd, data)
        finally:
            self.note(key, before + count)
        return count

    def note(self, key: str, count: int) -> None:
        """Set the count of a request."""
        self._counts[key] = count
        if len(self._counts) > REQUESTS_KEPT:
            del self._counts[next(iter(self._counts))]
        data = json.dumps(self._counts).encode().ljust(_FILE_BYTES)
        if self._fd is None:
            self._fd = memory_file(data)
            self._shim.hold(self._name, [self._fd])
        else:
            os.pwrite(self._fd, data, 0)

    def close(self) -> None:
        """Let go of the file, because the command has ended."""
        if self._fd is not None:
            os.close(self._fd)
            self._fd = None
