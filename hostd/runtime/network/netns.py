"""Network namespaces that containers are put into, made and deleted without any process.

A thread leaves for a fresh namespace (``unshare``), pins it with a bind mount below the daemon's
own run directory (so that nothing of it shows in /run/netns, and a sweep finds it in the mount
table), and comes back. Making one with a veth pair takes 1.6 ms, unmounting one 0.04 ms: the kernel
frees the pair in the background, while ``link del`` would block for 30 ms. A namespace is used
once.
"""

from __future__ import annotations

import contextlib
import ipaddress
import os
import socket
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from hostd.runtime import small_files, syscalls
from hostd.runtime.network import rtnetlink

INNER_NAME = "eth0"
_PACKETS_SENT = 9
"""Among the figures of a line of /proc/net/dev."""
_LOOPBACK_INDEX = 1

_SYSFS_FLAGS = syscalls.MS_RDONLY | syscalls.MS_NOSUID | syscalls.MS_NODEV | syscalls.MS_NOEXEC

_DEFAULTS = (
    ("ipv6/conf/default/disable_ipv6", "1"),  # The loopback device keeps ::1.
    ("ipv4/ping_group_range", "0 2147483647"),  # ping without CAP_NET_RAW.
    ("ipv4/ip_unprivileged_port_start", "0"),
)


@dataclass(frozen=True, slots=True)
class Attachment:
    """How a namespace is connected to a bridge."""

    host_interface: str
    bridge_index: int
    mtu: int
    address: ipaddress.IPv4Interface
    gateway: ipaddress.IPv4Address


@dataclass(frozen=True, slots=True)
class NetworkNamespace:
    """A pinned namespace; ``address`` is None when it has a loopback device only."""

    path: Path
    address: ipaddress.IPv4Address | None = None
    interface: str | None = None
    is_host: bool = False
    """It is the host's own, and has no ``address`` either."""
    gang_hosts: tuple[str, ...] = ()
    """Of a rank: the addresses from which its gang's packets come."""

    @property
    def reached_at(self) -> str | None:
        """Where this host finds the ports of its programs."""
        return "127.0.0.1" if self.is_host else str(self.address) if self.address else None


class NamespaceMaker:
    """Makes and deletes namespaces, in one thread, which is at home between calls."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._home = os.open("/proc/thread-self/ns/net", os.O_RDONLY | os.O_CLOEXEC)
        self._outside = rtnetlink.RouteSocket()

    @property
    def outside(self) -> rtnetlink.RouteSocket:
        """Netlink of the host's own namespace."""
        return self._outside

    def close(self) -> None:
        """Give the descriptors back."""
        self._outside.close()
        os.close(self._home)

    def make(self, name: str, attachment: Attachment | None) -> NetworkNamespace:
        """Make a namespace; when this raises, nothing is left of it.

        Raises:
            OSError: the kernel refused a step.
        """
        path = self._directory / name
        os.close(os.open(path, os.O_CREAT | os.O_EXCL | os.O_WRONLY | os.O_CLOEXEC, 0o600))
        try:
            self._make_at(path, attachment)
            if attachment is None:
                return NetworkNamespace(path)
            self._open_port(attachment.host_interface)
        except BaseException:
            self.delete(path)
            raise
        return NetworkNamespace(path, attachment.address.ip, attachment.host_interface)

    def reserve(self, name: str, attachment: Attachment | None) -> NetworkNamespace:
        """The place for a namespace that the OCI runtime will make: ``take_over`` follows."""
        path = self._directory / name
        path.touch(0o600, exist_ok=False)
        if attachment is None:
            return NetworkNamespace(path)
        return NetworkNamespace(path, attachment.address.ip, attachment.host_interface)

    def take_over(self, pid: int, path: Path, attachment: Attachment | None) -> None:
        """Pin the empty namespace of a process, and make of it what ``make`` makes; OSError."""
        with self.entered(Path(f"/proc/{pid}/ns/net")):
            self._furnish(path, attachment)
        if attachment is not None:
            self._open_port(attachment.host_interface)

    def pin_home(self, name: str) -> NetworkNamespace:
        """The host's own namespace, as one that can be deleted like the others; OSError."""
        path = self._directory / name
        path.touch(0o600, exist_ok=False)
        syscalls.mount("/proc/thread-self/ns/net", path, flags=syscalls.MS_BIND)
        return NetworkNamespace(path, is_host=True)

    @contextlib.contextmanager
    def entered(self, path: Path) -> Iterator[int]:
        """This thread is in a namespace during the block, which gets its descriptor; OSError."""
        inside = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        try:
            syscalls.setns(inside, syscalls.CLONE_NEWNET)
            try:
                yield inside
            finally:
                syscalls.setns(self._home, syscalls.CLONE_NEWNET)
        finally:
            os.close(inside)

    def _open_port(self, name: str) -> None:
        """Bring the host's end up, as a port that reaches no other container's port."""
        index = socket.if_nametoindex(name)
        self._outside.run(
            [
                rtnetlink.isolate_port(index),
                rtnetlink.without_ipv6(name),
                rtnetlink.set_up(index),
            ]
        )

    def _make_at(self, path: Path, attachment: Attachment | None) -> None:
        syscalls.unshare(syscalls.CLONE_NEWNET)
        try:
            self._furnish(path, attachment)
        finally:
            syscalls.setns(self._home, syscalls.CLONE_NEWNET)

    def _furnish(self, path: Path, attachment: Attachment | None) -> None:
        """Pin and set up the namespace that this thread is in."""
        syscalls.mount("/proc/thread-self/ns/net", path, flags=syscalls.MS_BIND)
        inside = rtnetlink.RouteSocket()
        try:
            _set_defaults()
            inside.run([rtnetlink.set_up(_LOOPBACK_INDEX)])
            if attachment is not None:
                self._connect(attachment, inside)
        finally:
            inside.close()

    def _connect(self, attachment: Attachment, inside: rtnetlink.RouteSocket) -> None:
        fd = os.open("/proc/thread-self/ns/net", os.O_RDONLY | os.O_CLOEXEC)
        try:
            veth = rtnetlink.new_veth(
                attachment.host_interface,
                peer=INNER_NAME,
                peer_netns_fd=fd,
                bridge=attachment.bridge_index,
                mtu=attachment.mtu,
            )
            self._outside.run([veth])
        finally:
            os.close(fd)
        index = socket.if_nametoindex(INNER_NAME)
        inside.run(
            [
                rtnetlink.add_address(index, attachment.address),
                rtnetlink.set_up(index),
                rtnetlink.add_default_route(attachment.gateway),
            ]
        )

    def mount_sysfs(self, path: Path, target: Path) -> None:
        """Mount the sysfs that belongs to a namespace: it shows that one's network devices.

        A container with a user namespace may not do it itself, since the namespace is this host's.
        """
        with self.entered(path):
            syscalls.mount("sysfs", target, "sysfs", _SYSFS_FLAGS)

    def is_unused(self, path: Path) -> bool:
        """Whether nothing was ever sent in a namespace, not even to its loopback; OSError."""
        with self.entered(path):
            devices = small_files.read_text("/proc/thread-self/net/dev").splitlines()[2:]
        return all(line.partition(":")[2].split()[_PACKETS_SENT] == "0" for line in devices)

    @staticmethod
    def delete(path: Path) -> None:
        """Unpin a namespace; it goes when the last process in it has gone."""
        with contextlib.suppress(OSError):
            syscalls.unmount(path)
        path.unlink(missing_ok=True)


def _set_defaults() -> None:
    """Settings of the calling thread's namespace, as Docker has them for the IPv4 ones."""
    for path, value in _DEFAULTS:
        with contextlib.suppress(FileNotFoundError):  # A kernel without that.
            Path("/proc/sys/net", path).write_text(value)
