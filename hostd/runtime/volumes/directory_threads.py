"""Gives each host directory threads of its own, so that a hung one holds up no other work."""

from __future__ import annotations

import errno
from collections import defaultdict
from collections.abc import Callable, Collection, Sequence
from pathlib import PurePosixPath

from hostd.errors import ConnectionError, Error
from hostd.fs.place_threads import PlaceThreads
from hostd.runtime.volumes.host_directories import AllowedDirectory


class DirectoryThreads:
    """Runs the blocking calls that touch host directories. Use it from the event loop."""

    def __init__(self, allowed: Sequence[AllowedDirectory]) -> None:
        self._allowed = allowed
        self._threads = defaultdict[frozenset[PurePosixPath], PlaceThreads](PlaceThreads)
        """By the entries of the setting that a call touches."""

    async def run[T](self, paths: Collection[str], call: Callable[[], T]) -> T:
        """Return the result of a call that touches these directories.

        Raises:
            ConnectionError: one of them does not answer. The call may still go on later.
        """
        entries = frozenset(
            each.path
            for each in self._allowed
            if any(PurePosixPath(path).is_relative_to(each.path) for path in paths)
        )
        try:
            return await self._threads[entries].run(lambda _: call())
        except OSError as error:
            if isinstance(error, Error) or error.errno != errno.EIO:
                raise
            raise ConnectionError(
                f"host directory {' or '.join(paths)}: {error.strerror}",
                hint="hostctl status names the mounts that hang",
            ) from error
