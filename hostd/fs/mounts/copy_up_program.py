"""Notes which files a container has mapped whenever an overlay is about to copy a file up.

    python -IS copy_up_program.py FANOTIFY_FD

The kernel holds each copy-up until this program has answered, and the answer is always yes. It is
a process of its own, so that no container waits for a busy or stopped daemon. It ends with its
standard input, whose lines are JSON: ``[cgroup, note]`` begins to watch the processes of a control
group, and ``[cgroup, null]`` ends that. Standard library only.

A note gets a line ``[inode, paths]`` for each copy-up, with the inode of the upper file. The paths
are the container's own, and are null if they are those of the line before.
"""

from __future__ import annotations

import contextlib
import ctypes
import json
import os
import select
import struct
import sys
import threading
import time

BURST_S = 2.0
LOOKING_SHARE = 20
"""After looks of ``BURST_S`` in all, they may take one part in so many of a container's time."""
LOOK_TIMEOUT_S = 2.0
"""A process that hangs in the kernel may keep its list of mappings locked."""
NOTE_BYTES_MAX = 16 << 20
OPEN_PERM = 0x1_0000
_ALLOW = 1
_MARK_ADD = 1
_MARK_REMOVE = 2
_LIBC = ctypes.CDLL(None)
_EVENT = struct.Struct("IBBHQii")
_RESPONSE = struct.Struct("iI")


class _Container:
    """The processes of one control group."""

    def __init__(self, cgroup: str, note: str) -> None:
        self._cgroup = cgroup
        self._note = note
        self._paths: list[str] | None = None
        self._credit_s = BURST_S
        self._credited_at_s = time.monotonic()

    def note_copy_up(self, inode: int) -> None:
        started_s = time.monotonic()
        earned_s = (started_s - self._credited_at_s) / LOOKING_SHARE
        self._credit_s = min(self._credit_s + earned_s, BURST_S)
        self._credited_at_s = started_s
        mapped: set[str] = set()
        if self._credit_s > 0:
            look = threading.Thread(target=_add_mapped, args=(self._cgroup, mapped), daemon=True)
            look.start()
            look.join(LOOK_TIMEOUT_S)
            self._credit_s -= time.monotonic() - started_s
        paths = sorted(mapped.copy())
        line = json.dumps([inode, None if paths == self._paths else paths])
        with open(self._note, "a") as file:
            if file.tell() < NOTE_BYTES_MAX:
                file.write(line + "\n")
        self._paths = paths


def _add_mapped(cgroup: str, mapped: set[str]) -> None:
    with contextlib.suppress(OSError), open(f"{cgroup}/cgroup.procs") as processes:
        for pid in processes.read().split():
            with contextlib.suppress(OSError), open(f"/proc/{pid}/maps", "rb") as maps:
                mapped.update(data_files(maps.read()))


def data_files(maps: bytes) -> list[str]:
    """Return the files in the text of a ``/proc/PID/maps``, whose changes a process expects.

    Programs and libraries are left out, and so are private writable mappings. Those are copies,
    which is how PyTorch and safetensors load a checkpoint that the program may save over later.
    """
    files, programs = set(), set()
    for line in maps.split(b"\n"):
        fields = line.split(None, 5)
        if len(fields) == 6 and fields[5].startswith(b"/") and fields[1] != b"rw-p":
            files.add(fields[5])
            if b"x" in fields[1]:
                programs.add(fields[5])
    return [os.fsdecode(each.replace(rb"\012", b"\n")) for each in files - programs]


def _container_of(pid: int, containers: dict[str, _Container]) -> _Container | None:
    with open(f"/proc/{pid}/cgroup") as file:
        names = file.read().replace("\n", "/").split("/")
    return next((containers[name] for name in names if name in containers), None)


def _examine(group: int, fd: int, pid: int, containers: dict[str, _Container]) -> None:
    """A copy-up opens a file that has no name yet, or one that has no data yet."""
    status = os.fstat(fd)
    if status.st_nlink and "trusted.overlay.metacopy" not in os.listxattr(fd):
        # Its data has come, so a mark of its own is of no use. The file may become a blob.
        _LIBC.fanotify_mark(group, _MARK_REMOVE, ctypes.c_uint64(OPEN_PERM), fd, None)
    elif (container := _container_of(pid, containers)) is not None:
        if not status.st_nlink:  # Nothing tells yet whether this copy will have data.
            _LIBC.fanotify_mark(group, _MARK_ADD, ctypes.c_uint64(OPEN_PERM), fd, None)
        container.note_copy_up(status.st_ino)


def _answer(group: int, containers: dict[str, _Container]) -> None:
    *_, fd, pid = _EVENT.unpack(os.read(group, _EVENT.size))
    try:
        _examine(group, fd, pid, containers)
    finally:
        try:
            os.write(group, _RESPONSE.pack(fd, _ALLOW))
        finally:
            os.close(fd)


def main(group: int) -> None:
    """Answer the events of a fanotify group until standard input ends."""
    containers: dict[str, _Container] = {}
    unread = b""
    poll = select.poll()
    poll.register(0, select.POLLIN)
    poll.register(group, select.POLLIN)
    while True:
        # Requests come first, because a container is announced before it starts.
        if 0 not in dict(poll.poll()):
            with contextlib.suppress(OSError):  # The process was killed, or the disk is full.
                _answer(group, containers)
            continue
        if not (data := os.read(0, 1 << 16)):
            return
        *lines, unread = (unread + data).split(b"\n")
        for cgroup, note in map(json.loads, lines):
            if note is None:
                containers.pop(os.path.basename(cgroup), None)
            else:
                containers[os.path.basename(cgroup)] = _Container(cgroup, note)


if __name__ == "__main__":
    main(int(sys.argv[1]))
