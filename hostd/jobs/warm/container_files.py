"""Reads the files that a container will see, before it exists. Everything here blocks."""

from __future__ import annotations

import contextlib
import os
import stat
from collections.abc import Iterator

from hostd.runtime import syscalls
from hostd.runtime.oci import rootfs
from hostd.runtime.spec import ContainerSpec


class ContainerFiles:
    """The mounted root of a container, with its mounts. No link leads out of either."""

    def __init__(self, spec: ContainerSpec) -> None:
        self._root = spec.rootfs
        self.mounts = {each.target: each.source for each in spec.mounts if each.source.is_dir()}
        """The host's directory of each mount, by its path in the container."""

    def mount_of(self, path: str) -> str:
        """Return the path of the innermost mount in which a path lies; empty for the root."""
        around = (each for each in self.mounts if f"{path}/".startswith(f"{each}/"))
        return max(around, key=len, default="")

    @contextlib.contextmanager
    def _inside(self, path: str) -> Iterator[tuple[int, str]]:
        mount = self.mount_of(path)
        with rootfs.opened(self.mounts.get(mount, self._root)) as top:
            yield top, path.removeprefix(mount) or "/"

    def mode(self, path: str, *, follows: bool = True) -> int:
        """Return the type and permissions of a file; 0 if there is none."""
        with self._inside(path) as (top, inner):
            try:
                flags = os.O_PATH | (0 if follows else os.O_NOFOLLOW)
                descriptor = syscalls.open_in_root(top, inner, flags)
            except OSError:
                return 0
        try:
            return os.fstat(descriptor).st_mode
        finally:
            os.close(descriptor)

    def is_file(self, path: str) -> bool:
        """Return whether a path leads to a regular file."""
        return stat.S_ISREG(self.mode(path))

    def head(self, path: str, size: int) -> bytes:
        """Return the first bytes of a regular file; none if it cannot be read."""
        with (
            self._inside(path) as (top, inner),
            contextlib.suppress(OSError),
            rootfs.opened_file(top, inner) as descriptor,
        ):
            return os.read(descriptor, size)
        return b""

    def names(self, path: str) -> list[str]:
        """Return the names in a directory; none if it is no directory."""
        with self._inside(path) as (top, inner):
            return rootfs.list_directory(top, inner)
