"""Mounts a live volume through the kernel's NFS client.

Each container has a client of its own, so its requests can be failed without touching another's.
"""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Sequence
from pathlib import Path
from typing import Final, NamedTuple

from hostd.fs import mounting
from hostd.runtime import syscalls
from hostd.runtime.volumes.live import relay_program
from hostd.runtime.volumes.live.nfs_end import NFSEnd

OPTIONS: Final = (
    "vers=4.2,proto=tcp,sec=sys,addr={0},clientaddr={0},port={1},"
    "nconnect={2},hard,lookupcache=positive,actimeo=0"
).format(*relay_program.NFS_ADDRESS, relay_program.CONNECTIONS)
"""With the default caches, a client would miss another's new file for up to a minute."""
DIRTY_PERCENT: Final = 10
"""One mount gets so much of the host's write-back cache, so an absent server stalls no others."""
READ_AHEAD_KIB: Final = 4_096


class ServerAddress(NamedTuple):
    """Where a client finds its server."""

    address: str
    """The hosts' port of another host, or the server's directory on this one."""
    server_name: str = ""
    """The name in the other host's certificate."""


class NFSClient(NFSEnd):
    """The mount of one volume for one container."""

    @property
    def path(self) -> Path:
        """The mount point. Any use of it may block for as long as the server is away."""
        return self.directory / "nfs"

    @property
    def why_waiting(self) -> str:
        """Why the relay cannot reach the server. It is empty while it can."""
        try:
            return (self.directory / relay_program.WAITING).read_text() or "no answer"
        except FileNotFoundError:
            return ""

    def connect(
        self, volume: str, container_id: str, server: ServerAddress, tls_files: Sequence[str]
    ) -> None:
        """Start the relay. ``volume`` is the name of the server's directory."""
        self.make_namespace()
        self.order(volume=volume, container=container_id, tls_files=list(tls_files))
        self.order(refuses=False, **server._asdict())
        self.keep_relay()

    def keep_relay(self) -> None:
        """Start the relay again if it has been killed."""
        if self.orders:
            self.keep_running(relay_program, "client")

    def mount(self) -> None:
        """Mount the volume. This waits until the server answers, or ``refuse`` is called."""

        def mount() -> None:
            socket.sethostname(self.orders["container"])  # The server knows a client by this name.
            flags = syscalls.MS_NOSUID | syscalls.MS_NODEV
            syscalls.mount("hostd:/", self.path, "nfs4", flags, OPTIONS)

        self.path.mkdir()
        self.in_namespace(mount)
        for entry in mounting.mounts_below(self.path):
            mounting.set_read_ahead(entry.device, READ_AHEAD_KIB)
            with contextlib.suppress(OSError):  # /sys is read-only in some containers.
                Path("/sys/class/bdi", entry.device, "max_ratio").write_text(str(DIRTY_PERCENT))

    def refuse(self, *, is_on: bool = True) -> None:
        """Fail all requests with EIO, including those that wait. Never blocks."""
        if self.orders:
            self.order(refuses=is_on)

    def unmount(self) -> None:
        """Write out what is cached, and take the mount away. It waits as ``mount`` does."""
        with contextlib.suppress(FileNotFoundError):
            mounting.unmount(self.path, lazy=True)
            self.path.rmdir()  # Copies in other mount namespaces go with it.
