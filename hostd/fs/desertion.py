"""hostd-fs without a daemon: does anybody use what it serves? If not, everything is taken away.

A root is in use when a process of another mount namespace has it, as containers do at ``/``, or
when it cannot be unmounted, because somebody has a file, or a directory, open there. A mount at its
own place in a copy of this namespace, as services of systemd have, is no use.

Everything also stays while a root has files that are not saved, however long that takes. The next
daemon saves them through these mounts, and would otherwise take their work for lost.
"""

from __future__ import annotations

import contextlib
import errno
import os
from collections.abc import Collection, Iterator
from pathlib import Path

from hostd.fs import mounting
from hostd.fs.changing import notes
from hostd.fs.mounting import MountEntry
from hostd.fs.saving.layer_record import LayerRecord
from hostd.log import get_logger

log = get_logger(__name__)


def clear(run_dir: Path) -> bool:
    """Take the mount at <run_dir>/fs away with all that was made on it, unless somebody uses it."""
    own = run_dir / "fs"
    roots = [entry for entry in mounting.mount_entries() if _is_on(entry, own)]
    if any(map(_has_unsaved_files, roots)):
        return False
    # Containers have changing directories without an overlay.
    bound = mounting.mounts_below(own) if any((run_dir / notes.TOP).glob("*")) else []
    if _is_used_elsewhere([*roots, *bound]) or not all(_unmount(root.path) for root in roots):
        return False
    for entry in mounting.mounts_below(run_dir / "buckets"):
        mounting.unmount(entry.path, lazy=True)  # Its process ends when nobody has it any more.
    for name in ("images", "fs"):
        mounting.sweep(run_dir / name)
    for name in ("fs.pid", "fs.sock", "fs.init", "fs.slots"):
        (run_dir / name).unlink(missing_ok=True)
    return True


def _is_on(entry: MountEntry, own: Path) -> bool:
    """Whether it is an overlay with a layer below our mount."""
    if entry.fstype != "overlay":
        return False
    layers = mounting.overlay_layers(entry)
    return any(own in path.parents for path in (*layers.lower, *layers.data))


def _has_unsaved_files(root: MountEntry) -> bool:
    upper = mounting.overlay_layers(root).upper
    return upper is not None and LayerRecord(upper).exists()


def _unmount(root: Path) -> bool:
    """Take a root away with what is mounted in it; False when somebody uses it."""
    try:
        for entry in reversed(mounting.mounts_below(root)):
            mounting.unmount(entry.path)
    except OSError as error:
        if error.errno != errno.EBUSY:
            raise
        return False
    with contextlib.suppress(OSError):
        root.rmdir()
    return True


def _is_used_elsewhere(roots: Collection[MountEntry]) -> bool:
    places = {(root.device, root.path) for root in roots}
    devices = {root.device for root in roots}
    return any(
        entry.device in devices and (entry.device, entry.path) not in places
        for entry in _mounts_of_other_namespaces()
    )


def _mounts_of_other_namespaces() -> Iterator[MountEntry]:
    """Yield the mounts that each process outside our mount namespace sees.

    One process cannot stand for its namespace, because it may end before its mounts are read.
    """
    own = os.readlink("/proc/self/ns/mnt")
    for pid in filter(str.isdigit, os.listdir("/proc")):
        with contextlib.suppress(OSError):  # It has ended.
            if os.readlink(f"/proc/{pid}/ns/mnt") != own:
                yield from mounting.mount_entries(pid)
