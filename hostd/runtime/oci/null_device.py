"""A null device for the standard streams of the OCI runtime, in place of the host's /dev/null.

For a container with a user namespace, crun 1.8 gives the files of these streams to the container's
user. The owner of the host's /dev/null could change its mode, and so break everybody's programs.
"""

from __future__ import annotations

import functools
import os
import stat

from hostd.log import get_logger
from hostd.runtime import syscalls
from hostd.runtime.spawn import DEVNULL, Stdio

log = get_logger(__name__)


def with_private_null(stdio: Stdio) -> Stdio:
    """Return these streams, with the private device for each that is /dev/null."""
    streams = (stdio.stdin, stdio.stdout, stdio.stderr)
    return Stdio(*(_private_null() if fd == DEVNULL else fd for fd in streams))


@functools.cache
def _private_null() -> int:
    try:
        return _open_new_null()
    except PermissionError as error:
        # In an unprivileged container, the daemon cannot give /dev/null away either.
        log.warning("containers are started with the host's /dev/null", error=str(error))
        return DEVNULL


def _open_new_null() -> int:
    """Make the device on a tmpfs of its own, because /run is usually mounted with ``nodev``."""
    directory = syscalls.detached_tmpfs({})
    try:
        os.mknod("null", stat.S_IFCHR, os.makedev(1, 3), dir_fd=directory)
        os.chmod("null", 0o666, dir_fd=directory)  # noqa: S103  # This is the mode of /dev/null.
        return os.open("null", os.O_RDWR | os.O_CLOEXEC, dir_fd=directory)
    finally:
        os.close(directory)
