"""Remove what containers leave: at their regular end, after a failure, and after a dead daemon.

``runc delete --force`` is not enough: after a kill in the middle of ``create`` it returned 0 and
left the control group in 7 to 23 of 40 runs (measured). Everything is found by name, in the mount
table, the cgroup trees and our run directory; nothing is looked up below a mount. All functions
wait, so they belong in a thread; all may be repeated.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import time
from collections.abc import Collection, Iterable
from dataclasses import dataclass
from pathlib import Path

from hostd.runtime import small_files, syscalls
from hostd.runtime.cgroup import Cgroup, CgroupTree
from hostd.runtime.naming import Names

KILL_TIMEOUT_S = 10.0
"""For killed processes to go; only one that hangs in the kernel needs longer than milliseconds."""

KITS = "kits"
"""In the run directory; see ``Places.kits``."""

MOUNT_PASSES = 20
"""Mounts can lie upon each other; each pass takes off one layer."""


@dataclass(frozen=True, slots=True)
class Places:
    """Where containers of one daemon leave traces."""

    names: Names
    tree: CgroupTree
    run_dir: Path

    @property
    def states(self) -> Path:
        """The state root of the OCI runtime."""
        return self.run_dir / "oci"

    @property
    def bundles(self) -> Path:
        """One directory per container with its configuration, which holds its environment."""
        return self.run_dir / "bundles"

    @property
    def consoles(self) -> Path:
        """Short-lived sockets."""
        return self.run_dir / "tty"

    @property
    def netns(self) -> Path:
        """Pinned network namespaces."""
        return self.run_dir / "netns"

    @property
    def kits(self) -> Path:
        """Mounts with programs that hostd brings into running containers."""
        return self.run_dir / KITS


@dataclass(frozen=True, slots=True)
class Swept:
    """What a sweep found."""

    processes: int = 0
    cgroups: int = 0
    mounts: int = 0
    directories: int = 0
    complete: bool = True


def remove_ended(places: Places, container_id: str, cgroup: Cgroup) -> bool:
    """Remove a container whose PID 1 has ended and was reaped, so that nothing of it runs."""
    gone = cgroup.remove()
    if not gone:
        gone = _kill_and_reap(cgroup) and cgroup.remove()
    small_files.remove_directory(places.states / container_id)
    small_files.remove_directory(places.bundles / container_id)
    return gone


def remove_unfinished(places: Places, container_id: str) -> bool:
    """Remove a container whose creation broke off, whatever state it is in."""
    cgroup = places.tree.named(places.names.cgroup, container_id)
    gone = _kill_and_reap(cgroup) and cgroup.remove()
    for directory in (places.states / container_id, places.bundles / container_id):
        unmount_below(directory)
        _remove_tree(directory)
    return gone


def remove_everything(places: Places, *, spared: Collection[str] = ()) -> Swept:
    """End and remove all containers of an earlier daemon of this run directory.

    Args:
        places: of that daemon.
        spared: ids of containers that go on, and names of their network namespaces.
    """
    groups = [places.tree.everything(places.names.cgroup)]
    if spared:
        children = places.tree.children(places.names.cgroup)
        groups = [group for name, group in children.items() if name not in spared]
    processes = mounts = directories = 0
    complete = True
    for group in groups:
        processes += len(group.processes())
        complete = _kill_and_reap(group) and group.remove() and complete
    for directory in (places.states, places.bundles, places.consoles, places.netns, places.kits):
        entries = list(directory.iterdir()) if directory.is_dir() else []
        for entry in entries:
            if entry.name not in spared:
                mounts += unmount_below(entry)
                directories += 1
                _remove_tree(entry)
        with contextlib.suppress(OSError):
            directory.rmdir()
    return Swept(processes, sum(len(g.paths) for g in groups), mounts, directories, complete)


def unmount_below(directory: Path) -> int:
    """Unmount everything at and below a directory, newest first; returns how many there were."""
    count = 0
    for _ in range(MOUNT_PASSES):
        points = mount_points(directory)
        if not points:
            break
        for point in reversed(points):
            with contextlib.suppress(OSError):
                syscalls.unmount(point)
                count += 1
    return count


def mount_points(directory: Path, mountinfo: str | None = None) -> list[str]:
    """Mount points at and below a directory in the order they were mounted."""
    if mountinfo is None:
        mountinfo = Path("/proc/self/mountinfo").read_text(errors="surrogateescape")
    top = str(directory)
    points = (_unescape(line.split(" ", 5)[4]) for line in mountinfo.splitlines())
    return [point for point in points if point == top or point.startswith(top + "/")]


def _unescape(text: str) -> str:
    """Undo the octal escapes of proc(5) for space, tab, newline and backslash."""
    for code, character in (("\\040", " "), ("\\011", "\t"), ("\\012", "\n"), ("\\134", "\\")):
        text = text.replace(code, character)
    return text


def _kill_and_reap(cgroup: Cgroup) -> bool:
    """Kill until the groups are empty; collect those that became children of this process."""
    if not cgroup:
        return True
    deadline = time.monotonic() + KILL_TIMEOUT_S
    seen: set[int] = set()
    while True:
        seen |= cgroup.processes()
        cgroup.kill()
        _reap(seen)
        if not cgroup.processes():
            return True
        if time.monotonic() > deadline:
            return False
        time.sleep(0.005)


def _reap(pids: Iterable[int]) -> None:
    for pid in pids:
        with contextlib.suppress(ChildProcessError):
            os.waitpid(pid, os.WNOHANG)


def _remove_tree(path: Path) -> None:
    if path.is_dir() and not path.is_symlink():
        shutil.rmtree(path, ignore_errors=True)
    else:
        path.unlink(missing_ok=True)
