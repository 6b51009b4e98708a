"""The FUSE mount of a host, whose connection to the kernel the daemon keeps open.

While somebody has the descriptor open the connection lives, also between two hostd-fs and between
two daemons: requests wait. The daemon never reads from it and never opens a file below the mount.
"""

from __future__ import annotations

import errno
import fcntl
import os
import select
import struct
from pathlib import Path
from typing import Final

from hostd.fs import mounting
from hostd.linux import kernel
from hostd.log import get_logger

log = get_logger(__name__)

READ_AHEAD_KIB: Final = 1024
_FSTYPE: Final = mounting.OWN_FUSE
_FLAGS: Final = mounting.MS_RDONLY | mounting.MS_NOSUID | mounting.MS_NODEV
_RESEND: Final = struct.pack("<IiQ", 16, 7, 0)
"""linux/fuse.h: struct fuse_out_header with unique 0, FUSE_NOTIFY_RESEND."""
_DEV_IOC_CLONE: Final = 0x8004_E500


class FuseMount:
    """``<run_dir>/fs``. Methods are synchronous; those that mount belong into a thread."""

    def __init__(self, run_dir: Path) -> None:
        self.path = run_dir / "fs"
        self.descriptor = -1
        """Of /dev/fuse; -1 when nothing is mounted."""
        self._saved = run_dir / "fs.init"
        self._control = -1
        """A descriptor of the connection's directory in fusectl, once that has been needed."""
        self._has_warned = False

    @property
    def is_open(self) -> bool:
        """Whether there is a connection that a hostd-fs can serve."""
        return self.descriptor >= 0

    def open(self) -> None:
        """Mount afresh.

        Raises:
            OSError: the kernel refused.
        """
        self.close()
        descriptor = os.open("/dev/fuse", os.O_RDWR | os.O_CLOEXEC)
        options = f"fd={descriptor},rootmode=40000,user_id=0,group_id=0"
        options += ",default_permissions,allow_other"
        try:
            mounting.mount("hostd", self.path, _FSTYPE, flags=_FLAGS, options=options)
        except OSError:
            os.close(descriptor)
            raise
        self.descriptor = descriptor

    def adopt(self, descriptor: int) -> bool:
        """Go on with the mount behind this descriptor; False, and closed, when it is not there."""
        if [entry.fstype for entry in mounting.mounts_below(self.path)] != [_FSTYPE]:
            os.close(descriptor)
            return False
        self.descriptor = descriptor
        return True

    def is_aborted(self) -> bool:
        """Return whether the kernel has ended the connection, so that no hostd-fs can serve it."""
        descriptor = self.descriptor
        if descriptor < 0:
            return False
        poll = select.poll()
        poll.register(descriptor, select.POLLERR)
        return any(events & select.POLLERR for _, events in poll.poll(0))

    def is_idle(self) -> bool:
        """Return whether it is certain that no request waits, read or unread."""
        try:
            if self._control < 0:
                (entry,) = mounting.mounts_below(self.path)
                self._control = mounting.open_fuse_control(entry.device, ".", os.O_DIRECTORY)
            with open(os.open("waiting", os.O_RDONLY, dir_fd=self._control), "rb", 0) as file:
                return int(file.read(32)) == 0
        except (OSError, ValueError) as error:
            if not self._has_warned:
                log.warning("the requests to hostd-fs cannot be counted", why=str(error))
            self._has_warned = True
            return False

    def resend_unanswered(self) -> bool:
        """Queue the requests again that were read and not answered. False: the kernel cannot."""
        try:
            kernel.FUSE_RESEND.refuse_if_hidden(errno.EINVAL)
            os.write(self.descriptor, _RESEND)
        except OSError:
            return False
        return True

    def fail_unanswered(self) -> None:
        """Fail the requests that a dead hostd-fs has read, whose callers would wait for ever.

        The kernel fails them when the descriptor on which they were read is closed. A clone of that
        descriptor keeps the connection, and all requests that nobody has read yet.

        Raises:
            OSError: the kernel refused.
        """
        clone = os.open("/dev/fuse", os.O_RDWR | os.O_CLOEXEC)
        try:
            fcntl.ioctl(clone, _DEV_IOC_CLONE, struct.pack("I", self.descriptor))
            os.dup2(clone, self.descriptor, inheritable=False)
        finally:
            os.close(clone)

    def tune(self) -> None:
        """Read further ahead than the kernel does by itself; INIT resets it."""
        for entry in mounting.mounts_below(self.path):
            mounting.set_read_ahead(entry.device, READ_AHEAD_KIB)

    def close(self) -> None:
        """Fail all requests and take the mount away, also one that a killed daemon left."""
        descriptor, self.descriptor = self.descriptor, -1
        if descriptor >= 0:
            os.close(descriptor)
        if self._control >= 0:
            os.close(self._control)
            self._control = -1
        mounting.sweep(self.path)
        self.path.mkdir(parents=True, exist_ok=True)
        self._saved.unlink(missing_ok=True)
