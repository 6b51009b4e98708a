"""Runs the kernel's NFS 4.2 server for one directory, without rpcbind, mountd or /etc/exports."""

from __future__ import annotations

import contextlib
import os
import socket
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

from hostd.fs import mounting
from hostd.ids import now_us
from hostd.runtime import syscalls
from hostd.runtime.volumes.live import client_records_program, relay_program
from hostd.runtime.volumes.live.client_records_program import PIPES
from hostd.runtime.volumes.live.nfs_end import NFSEnd

THREADS: Final = 16
_CONTROL: Final = "nfsd"
_EXPORT_FLAGS: Final = 0x2 | 0x8 | 0x2000
"""Any source port, all users act as one, and a fixed fsid (linux/nfsd/export.h). The subtree check
stays on: without it, a guessed file handle would reach the host's keys on the same file system."""
_EXPORT_S: Final = 10 * 365 * 86_400


class NFSServer(NFSEnd):
    """The server of one live volume."""

    @property
    def is_running(self) -> bool:
        """Whether the kernel's threads have been started."""
        try:
            return int((self.directory / _CONTROL / "threads").read_text()) > 0
        except FileNotFoundError:
            return False

    def serve(
        self, files: Path, records: Path, clients: Mapping[str, str], tls_files: Sequence[str]
    ) -> None:
        """Start whichever part does not run, and admit exactly these clients.

        Args:
            records: a directory in which the clients are remembered across a reboot.
            clients: for each container, the name in the certificate of its host.
        """
        if is_new := not self.is_running:
            self.stop()
            self.directory.mkdir(0o700, parents=True)
            self.make_namespace()
            records.mkdir(0o700, exist_ok=True)
            for record in records.iterdir():  # All would wait 90 s for a client that has ended.
                if not bytes.fromhex(record.name).endswith(tuple(map(str.encode, clients))):
                    record.unlink()
        self.order(clients=dict(clients), tls_files=list(tls_files))
        self.keep_running(client_records_program, str(records))
        if is_new:
            self.in_namespace(lambda: self._start(files))
        self.keep_running(relay_program, "server")

    def _start(self, files: Path) -> None:
        for name, kind in ((_CONTROL, "nfsd"), (PIPES, "rpc_pipefs")):
            (self.directory / name).mkdir()
            syscalls.mount(kind, self.directory / name, kind)
        # Clients take their locks back only from a server that has the same name as before.
        socket.sethostname(self.directory.name)
        path, expiry = "\\x" + os.fsencode(files).hex(), now_us() // 1_000_000 + _EXPORT_S
        address, port = relay_program.NFS_ADDRESS
        for cache, answer in (  # The kernel would ask mountd for these; see nfsd(7).
            ("auth.unix.ip", f"nfsd {address} {expiry} hostd"),
            ("nfsd.export", f"hostd {path} {expiry} {_EXPORT_FLAGS} 0 0 0"),
            ("nfsd.fh", f"hostd 1 \\x00000000 {expiry} {path}"),
        ):
            Path("/proc/thread-self/net/rpc", cache, "channel").write_bytes(f"{answer}\n".encode())
        # If the kernel found the socket of the site's rpcbind, it would unregister the site's NFS.
        os.chroot(self.directory / _CONTROL)
        if (limit := Path("/max_connections")).exists():  # By default it drops all beyond 380.
            limit.write_bytes(b"%d\n" % relay_program.CONNECTIONS_MAX)
        for name, value in (
            ("versions", "-3 +4"),
            ("portlist", f"tcp {port}"),
            ("threads", THREADS),
        ):
            Path("/", name).write_bytes(f"{value}\n".encode())

    def hand_over(self, greeting: bytes, connection: socket.socket) -> None:
        """Give the relay a connection from the hosts' port, if it names a client. Never blocks."""
        if greeting.split()[-1].decode(errors="replace") in self.orders.get("clients", ()):
            with relay_program.connect_to_server(str(self.directory)) as relay:
                socket.send_fds(relay, [greeting], [connection.fileno()])

    def stop(self) -> None:
        """End the server. Clients that remain wait for the next one, and get their locks back."""
        if self.is_running:
            (self.directory / _CONTROL / "threads").write_bytes(b"0\n")
        for name in (_CONTROL, PIPES):
            with contextlib.suppress(FileNotFoundError):
                mounting.unmount(self.directory / name, lazy=True)
        self.dismantle()
