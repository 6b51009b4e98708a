"""How a hostd-fs takes over the kernel's FUSE connection from the one before it.

The daemon opens /dev/fuse, mounts, and keeps the descriptor; every hostd-fs inherits it. When one
dies the connection lives: requests wait in the kernel until the next one reads them. The daemon
sees to those that the dead one had read but not answered (``fusemount.py``).

libfuse cannot adopt a connection that was opened before: it waits for the INIT request, which the
kernel sends once. So libfuse always starts on a socket, on which it is given INIT: the kernel's, or
a copy of it. Then the descriptor behind its back becomes /dev/fuse. The copy makes each hostd-fs
agree with the kernel on the same features, as it must.
"""

from __future__ import annotations

import os
import socket
import struct
from pathlib import Path
from typing import Final

import pyfuse3
import trio

REQUEST_BYTES_MAX: Final = (1 << 20) + 4096
"""The kernel wants room for its largest request (fuse(4))."""
REPLY_BYTES_MAX: Final = 4096

PULL_TIMEOUT_S: Final = 5.0

BACKGROUND_MAX: Final = 512
"""Reads ahead that the kernel has under way at once. By default it allows 12."""
_PARALLEL_DIROPS: Final = 1 << 18
_INIT_OUT: Final = struct.Struct("=28sIHH")
"""linux/fuse.h: the start of the reply, and then flags, max_background and congestion_threshold."""


async def connect(filesystem: pyfuse3.Operations, fuse: int, saved: Path) -> None:
    """Begin the session of this process; ``pyfuse3.main`` then serves the kernel.

    Args:
        fuse: descriptor of /dev/fuse, mounted.
        saved: file with the kernel's INIT; when it is not there yet, this is the first process.
    """
    own, kernel = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    pyfuse3.init(filesystem, f"/dev/fd/{own.fileno()}", set())
    is_first = not saved.exists()
    request = os.read(fuse, REQUEST_BYTES_MAX) if is_first else saved.read_bytes()
    with kernel:
        kernel.send(request)
        with trio.fail_after(PULL_TIMEOUT_S):
            reply = await _answer(kernel)
    if is_first:
        saved.write_bytes(request)
        os.write(fuse, _with_parallel_requests(reply))
    os.dup2(fuse, own.detach(), inheritable=False)


def _with_parallel_requests(reply: bytes) -> bytes:
    """Ask the kernel to queue no look-ups or reads behind those that wait for an absent holder."""
    start, flags, _, _ = _INIT_OUT.unpack_from(reply)
    own = _INIT_OUT.pack(start, flags | _PARALLEL_DIROPS, BACKGROUND_MAX, BACKGROUND_MAX * 3 // 4)
    return own + reply[_INIT_OUT.size :]


async def _answer(kernel: socket.socket) -> bytes:
    """What libfuse says to INIT."""
    async with trio.open_nursery() as nursery:
        nursery.start_soon(pyfuse3.main)
        await trio.lowlevel.wait_readable(kernel)
        nursery.cancel_scope.cancel()
    return kernel.recv(REPLY_BYTES_MAX)
