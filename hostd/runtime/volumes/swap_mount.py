"""Replace a mount inside a running container: ``swap_mount.py PID SOURCE TARGET ro|rw``.

A program of its own, because a process with threads cannot enter another mount namespace. It clones
the mount at SOURCE (of the host), enters the namespace of PID, takes off what is mounted at TARGET
there and puts the clone in its place. The exit status is 0, or the errno of what
failed, with a sentence on standard error; 16 (EBUSY): TARGET is in use, and nothing was changed.
With ``add`` for ``ro|rw`` nothing is taken off; with ``remove`` nothing is put there, and TARGET
goes even if it is in use.
"""

import ctypes
import os
import sys

sys.path.append(__file__.rsplit("/", 4)[0])  # The program starts without site-packages.
from hostd import libc

OPEN_TREE, MOVE_MOUNT = 428, 429  # The same numbers on every architecture.
OPEN_TREE_CLONE, OPEN_TREE_CLOEXEC = 1, os.O_CLOEXEC
MOVE_MOUNT_F_EMPTY_PATH = 4
AT_FDCWD = -100
CLONE_NEWNS = 0x20000
MS_RDONLY, MS_NOSUID, MS_NODEV, MS_REMOUNT, MS_BIND = 1, 2, 4, 32, 4096
MNT_DETACH, UMOUNT_NOFOLLOW = 2, 8


def _check(result: int, what: str) -> int:
    if result < 0:
        number = ctypes.get_errno()
        print(f"{what}: {os.strerror(number)}", file=sys.stderr)  # noqa: T201 - its only output
        sys.exit(number)
    return result


def _syscall(number: int, *arguments: object) -> int:
    return int(libc.c.syscall(ctypes.c_long(number), *arguments))


def _enter_parent(target: str) -> None:
    """The container may have put a link on the way, to have /proc/sys or the like uncovered."""
    parent, name = os.path.split(target)
    _check(libc.c.chdir(os.fsencode(parent)), f"chdir {parent}")
    if os.path.join(os.getcwd(), name).split("/")[1] in ("proc", "sys", "dev"):
        sys.exit(f"{target} leads into a file system of the kernel")


def main(pid: str, source: str, target: str, access: str) -> None:
    """Do it, or exit with what went wrong."""
    where, empty, here = os.fsencode(os.path.basename(target)), b"", ctypes.c_long(AT_FDCWD)
    namespace = os.open(f"/proc/{pid}/ns/mnt", os.O_RDONLY)
    flags = ctypes.c_long(OPEN_TREE_CLONE | OPEN_TREE_CLOEXEC)
    tree = _check(_syscall(OPEN_TREE, here, os.fsencode(source), flags), f"open_tree {source}")
    _check(libc.c.setns(namespace, CLONE_NEWNS), "setns")
    _enter_parent(target)
    if access == "remove":
        _check(libc.c.umount2(where, UMOUNT_NOFOLLOW | MNT_DETACH), f"umount {target}")
        return
    if access != "add":
        _check(libc.c.umount2(where, UMOUNT_NOFOLLOW), f"umount {target}")
    moved = _syscall(
        MOVE_MOUNT, ctypes.c_long(tree), empty, here, where, ctypes.c_long(MOVE_MOUNT_F_EMPTY_PATH)
    )
    _check(moved, f"move_mount {target}")
    if access == "add":
        return  # It has the flags of SOURCE.
    options = MS_REMOUNT | MS_BIND | MS_NOSUID | MS_NODEV | (MS_RDONLY if access == "ro" else 0)
    _check(libc.c.mount(None, where, None, ctypes.c_ulong(options), None), f"remount {target}")


if __name__ == "__main__":
    main(*sys.argv[1:])
