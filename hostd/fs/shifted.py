"""Directories seen with other owners, for containers that have a user namespace.

In such a container root is an ordinary id of this host, without rights on it. Its files must belong
to that id, yet be stored as every other container's: as root's. The kernel translates in between
(mount_setattr(2), MOUNT_ATTR_IDMAP): of a layer that is mounted so, an overlay shows id ``n`` as
``host_id(n)``, and stores what that id writes as ``n``. EROFS, ext4, xfs, btrfs and tmpfs can do
it; FUSE cannot here, so images that hostd-fs serves are not shifted.

This host's own root is id ``_OWN_ROOT`` in the layer: hostd can make files there, and gives them to
the container afterwards.
"""

from __future__ import annotations

import contextlib
import os
import struct
import subprocess
from collections.abc import Iterator, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final

from hostd.fs import mounting
from hostd.linux import libc

VIEWS_PREFIX: Final = "+"
"""While a root is being mounted, its views lie in a directory with this prefix and the root's name.

A daemon that is killed meanwhile leaves that directory behind, and the next one removes it.
"""
FIRST_ID: Final = 0x7000_0000
"""Above what systemd gives to its containers and /etc/subuid to people (systemd's UIDS-GIDS.md)."""
IDS: Final = 65_536
WORKSPACE_IDS: Final = range(0x7740_0000, 0x7FFE_0000)
"""Each account's workspaces get one block of ``IDS`` of these for the users that packages add.

They lie above the ids that SSSD maps by default, and below systemd's foreign range.
"""

_LAST_ID: Final = 2**32 - 2
_UPPER_HALF: Final = 2**31
"""Accounts get no ids from here on, because many programs take them for negative numbers."""
_OWN_ROOT: Final = _UPPER_HALF - IDS


def id_ranges(first_id: int = FIRST_ID) -> list[tuple[int, int, int]]:
    """Return the ranges of a shifted container, each as its first id, the host's id and a count.

    Archives bring files with the large ids of a directory service, and with ids such as -2. Those
    lie in the upper half of the host's ids.
    """
    negative = _LAST_ID + 1 - IDS
    return [
        (0, first_id, IDS),
        (IDS, _UPPER_HALF + IDS, _OWN_ROOT - IDS),
        (negative, _UPPER_HALF, IDS),
    ]


def host_id(inner: int, first_id: int) -> int:
    """Return the host's id for one of a container. Without a ``first_id`` they are the same."""
    for first, shown, count in id_ranges(first_id) if first_id else ():
        if first <= inner < first + count:
            return shown + inner - first
    return inner


def inner_id(on_host: int, first_id: int) -> int:
    """Undo ``host_id``."""
    for first, shown, count in id_ranges(first_id) if first_id else ():
        if shown <= on_host < shown + count:
            return first + on_host - shown
    return on_host


_MAP: Final = "".join(
    f"{stored} {shown} {count}\n" for stored, shown, count in (*id_ranges(), (_OWN_ROOT, 0, 1))
)

# The same numbers on every architecture (asm-generic/unistd.h).
_OPEN_TREE: Final = 428
_MOVE_MOUNT: Final = 429
_MOUNT_SETATTR: Final = 442
_AT_FDCWD: Final = -100
_AT_EMPTY_PATH: Final = 0x1000
_AT_RECURSIVE: Final = 0x8000
_OPEN_TREE_CLONE: Final = 1
_MOVE_MOUNT_F_EMPTY_PATH: Final = 4
_MOUNT_ATTR_IDMAP: Final = 0x0010_0000
_UNSHARE_TIMEOUT_S: Final = 10.0


def exchanged(one: int, other: int) -> str:
    """Return an id map that shows the files of each of two ids as those of the other."""
    low, high = sorted((one, other))
    if low == high:
        return f"0 0 {_LAST_ID + 1}\n"
    parts = [(low, high, 1), (high, low, 1), (0, 0, low), (low + 1, low + 1, high - low - 1)]
    parts.append((high + 1, high + 1, _LAST_ID - high))
    return "".join(f"{stored} {shown} {count}\n" for stored, shown, count in parts if count)


def without(hidden: range) -> str:
    """Return an id map that changes no id, and under which no file can get one of these."""
    return f"0 0 {hidden.start}\n{hidden.stop} {hidden.stop} {_LAST_ID + 1 - hidden.stop}\n"


class Shift:
    """The translation: a user namespace that nobody lives in."""

    def __init__(self, *, users: str = _MAP, groups: str = _MAP) -> None:
        """Make it; blocking, some milliseconds.

        Args:
            users: lines of stored id, shown id and count, as in user_namespaces(7).
            groups: the same for groups.

        Raises:
            OSError: this host has no user namespaces, or hostd may not make any.
        """
        # A process with threads cannot enter a user namespace, so a small one does and ends.
        command = ["unshare", "--user", "sh", "-c", "echo; read end"]
        pipe = subprocess.PIPE
        with subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=pipe) as holder:
            assert holder.stdout is not None
            if holder.stdout.readline() != b"\n":
                _, told = holder.communicate(timeout=_UNSHARE_TIMEOUT_S)
                raise OSError(1, told.decode(errors="replace").strip() or "unshare failed")
            Path(f"/proc/{holder.pid}/uid_map").write_text(users)
            Path(f"/proc/{holder.pid}/gid_map").write_text(groups)
            self._fd = os.open(f"/proc/{holder.pid}/ns/user", os.O_RDONLY | os.O_CLOEXEC)

    def close(self) -> None:
        """Views that were made stay as they are."""
        os.close(self._fd)

    @contextlib.contextmanager
    def views(self, place: Path, directories: Sequence[Path]) -> Iterator[list[Path]]:
        """The directories with shifted owners, inside the block; overlays keep what they got.

        Raises:
            OSError: the file system of one cannot do it.
        """
        place.mkdir(0o700)
        made: list[Path] = []
        try:
            for directory in directories:
                view = place / f"{len(made)}+{directory.name}"  # ``survivors`` reads the name.
                view.mkdir()
                made.append(view)
                self.mount(directory, view)
            yield made
        finally:
            for view in made:
                mounting.unmount(view, lazy=True)
                view.rmdir()
            place.rmdir()

    def mount_overlay(
        self, target: Path, layers: mounting.OverlayLayers, *, metacopy: bool
    ) -> None:
        """Mount a writable overlay of views. Data layers have no owners that show.

        Raises:
            OSError: the kernel refuses.
        """
        assert layers.upper is not None
        place = target.with_name(f"{VIEWS_PREFIX}{target.name}")
        with self.views(place, [layers.upper.parent, *layers.lower]) as (own, *lower):
            views = replace(layers, lower=lower, upper=own / "upper", work=own / "work")
            mounting.mount_overlay(target, views, metacopy=metacopy)

    def mount(self, source: Path, target: Path, *, with_submounts: bool = False) -> None:
        """Show a directory at another place.

        Args:
            with_submounts: bring what is mounted below it along. That is translated too, unless
                one of those file systems cannot do it.

        Raises:
            OSError: its file system cannot do it.
        """
        flags = _OPEN_TREE_CLONE | os.O_CLOEXEC | (_AT_RECURSIVE if with_submounts else 0)
        tree = libc.syscall(_OPEN_TREE, _AT_FDCWD, os.fsencode(source), flags, what=str(source))
        try:
            attributes = struct.pack("QQQQ", _MOUNT_ATTR_IDMAP, 0, 0, self._fd)
            translate = partial(libc.syscall, _MOUNT_SETATTR, tree, b"", what=str(source))
            try:
                translate(_AT_EMPTY_PATH | _AT_RECURSIVE, attributes, len(attributes))
            except OSError:
                translate(_AT_EMPTY_PATH, attributes, len(attributes))
            flags = _MOVE_MOUNT_F_EMPTY_PATH
            libc.syscall(
                _MOVE_MOUNT, tree, b"", _AT_FDCWD, os.fsencode(target), flags, what=str(target)
            )
        finally:
            os.close(tree)
