"""Mounts of this host: made and undone by system calls, looked up in mountinfo and nowhere else.

mount(2) is called directly, for two reasons. It costs 0.02 to 0.3 ms where ``mount`` the program
costs a process, and ``mount -t erofs`` puts a loop device in front of every image file without
saying so; since Linux 6.12 the file itself can be mounted.

No function here looks at a path below a mount point: a stat of a dead FUSE mount fails, one of a
hung FUSE mount never returns. What is mounted where comes from /proc/self/mountinfo
(proc_pid_mountinfo(5)).
"""

from __future__ import annotations

import contextlib
import ctypes
import errno
import fcntl
import os
import re
import struct
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from hostd.fs.erofs_format import LABEL_BYTES_MAX, LABEL_OFFSET
from hostd.linux import kernel, libc

MS_RDONLY = 1
MS_NOSUID = 2
MS_NODEV = 4
MS_REMOUNT = 32
MS_BIND = 4096
MNT_DETACH = 2
UMOUNT_NOFOLLOW = 8
_PRIVATE_TREE = 1 << 18 | 16_384
"""MS_PRIVATE and MS_REC."""
OWN_FUSE = "fuse.hostd"
"""The types of our own FUSE file systems begin with this."""

OPTIONS_BYTES_MAX = 4095
"""mount(2) copies one page of options and drops the rest without an error."""

PATH_BYTES_MAX = 4096
SWEEP_PASSES_MAX = 20
"""Mounts can be stacked on one point; each pass takes the topmost ones off."""

# Numbers of system calls are the same on all architectures since Linux 5.1.
_SYS_MOVE_MOUNT = 429
_SYS_FSOPEN = 430
_SYS_FSCONFIG = 431
_SYS_FSMOUNT = 432
_SYS_MOUNT_SETATTR = 442
_AT_RECURSIVE = 0x8000
_READ_ONLY_NOSUID_NODEV = 1 | 2 | 4
_FSCONFIG_SET_STRING = 1
_FSCONFIG_CMD_CREATE = 6
_MOVE_MOUNT_F_EMPTY_PATH = 4
_CLOEXEC = 1
_AT_FDCWD = -100
_TMPFS_MAGIC = 0x0102_1994
_OVERLAY_MAGIC, _STATFS_LONGS = 0x794C_7630, 32
"""The first field of a ``struct statfs``, and more than the length of that."""

# linux/loop.h
_LOOP_CTL_GET_FREE = 0x4C82
_LOOP_CONFIGURE = 0x4C0A
_LO_FLAGS_READ_ONLY = 1
_LO_FLAGS_AUTOCLEAR = 4
_LOOP_CONFIG = struct.Struct("<II 52x I 176x 64x")
_LOOP_TRIES = 16


@dataclass(frozen=True, slots=True)
class MountEntry:
    """One line of mountinfo."""

    path: Path
    fstype: str
    source: str
    device: str
    """``major:minor`` of the superblock, as the kernel prints it."""
    options: str = ""
    """Of the file system, still escaped; ``overlay_layers`` reads them."""


@dataclass(frozen=True, slots=True, kw_only=True)
class OverlayLayers:
    """What an overlay is made of, all paths absolute, top first.

    ``data`` are data-only lower layers (Linux >= 6.5): their names do not show in the tree, only
    files that a lower layer redirects to are read from them, in this order.
    """

    lower: Sequence[Path]
    data: Sequence[Path] = ()
    upper: Path | None = None
    work: Path | None = None
    is_durable: bool = False
    """The overlay honours fsync. Unmounting or sealing it syncs the upper's whole file system."""


def mount(source: str, target: Path, fstype: str, *, flags: int, options: str) -> None:
    """Mount a file system.

    Raises:
        OSError: the kernel refused; the text names source, target and options.
    """
    data = os.fsencode(options)
    if len(data) > OPTIONS_BYTES_MAX:
        raise OSError(
            errno.E2BIG, f"mount options are {len(data)} bytes, at most 4095 fit", options
        )
    arguments = (os.fsencode(source), os.fsencode(target), fstype.encode(), flags, data)
    if libc.c.mount(arguments[0], arguments[1], arguments[2], ctypes.c_ulong(flags), data) != 0:
        code = ctypes.get_errno()
        text = f"mount of {fstype} {source} ({options}): {os.strerror(code)}"
        raise OSError(code, text, str(target))


def detached_tmpfs() -> contextlib.AbstractContextManager[int]:
    """A new tmpfs without limits that is mounted nowhere: a descriptor of its root (O_PATH).

    It goes with the descriptor, unless it was given to ``attach``.
    """
    return _detached(b"tmpfs", {b"size": b"0", b"nr_inodes": b"0"})


@contextlib.contextmanager
def _detached(fstype: bytes, options: Mapping[bytes, bytes]) -> Iterator[int]:
    context = libc.syscall(_SYS_FSOPEN, fstype, _CLOEXEC)
    try:
        for option, value in options.items():
            libc.syscall(_SYS_FSCONFIG, context, _FSCONFIG_SET_STRING, option, value, 0)
        libc.syscall(_SYS_FSCONFIG, context, _FSCONFIG_CMD_CREATE, None, None, 0)
        detached = libc.syscall(_SYS_FSMOUNT, context, _CLOEXEC, 0)
    finally:
        os.close(context)
    try:
        yield detached
    finally:
        os.close(detached)


def attach(detached: int, target: Path) -> None:
    """Mount what was mounted nowhere, read-only from now on."""
    where = os.fsencode(target)
    libc.syscall(_SYS_MOVE_MOUNT, detached, b"", _AT_FDCWD, where, _MOVE_MOUNT_F_EMPTY_PATH)
    flags = MS_REMOUNT | MS_BIND | MS_RDONLY | MS_NOSUID | MS_NODEV
    mount("none", target, "none", flags=flags, options="")


def unmount(target: Path, *, lazy: bool = False) -> bool:
    """Undo the topmost mount on a path; False when nothing is mounted there.

    ``lazy`` takes it out of the tree at once and lets it go when its last user has gone.
    """
    flags = UMOUNT_NOFOLLOW | (MNT_DETACH if lazy else 0)
    if libc.c.umount2(os.fsencode(target), flags) == 0:
        return True
    code = ctypes.get_errno()
    if code in (errno.EINVAL, errno.ENOENT):
        return False
    raise OSError(code, f"umount: {os.strerror(code)}", str(target))


def unmount_or_detach(target: Path) -> bool:
    """Unmount now when nobody uses it, else as soon as nobody does."""
    try:
        return unmount(target)
    except OSError as error:
        if error.errno != errno.EBUSY:
            raise
        return unmount(target, lazy=True)


def mount_entries(process: int | str = "self") -> Iterator[MountEntry]:
    """Every mount of this mount namespace, or of another process's, oldest first."""
    with open(f"/proc/{process}/mountinfo", "rb") as file:
        for line in file.read().splitlines():
            yield _parse_entry(line)


def _parse_entry(line: bytes) -> MountEntry:
    fields = line.split(b" ")
    after = fields.index(b"-", 6)
    return MountEntry(
        path=Path(os.fsdecode(_unescape(fields[4]))),
        fstype=fields[after + 1].decode(),
        source=os.fsdecode(_unescape(fields[after + 2])),
        device=fields[2].decode(),
        options=os.fsdecode(fields[after + 3]),
    )


def _unescape(field: bytes) -> bytes:
    r"""Undo mountinfo's escapes: space, tab, newline and backslash are ``\ooo``."""
    return re.sub(rb"\\([0-7]{3})", lambda found: bytes([int(found[1], 8)]), field)


def mounts_below(directory: Path, *, spare: Collection[Path] = ()) -> list[MountEntry]:
    """Mounts on the directory or below it, oldest first; found by text, nothing is looked up.

    ``spare``: directories whose mounts, and those below them, are left out.
    """
    return [
        entry
        for entry in mount_entries()
        if _is_within(entry.path, directory) and not any(_is_within(entry.path, s) for s in spare)
    ]


def _is_within(path: Path, directory: Path) -> bool:
    return path.parts[: len(directory.parts)] == directory.parts


def sweep(directory: Path, *, spare: Collection[Path] = ()) -> int:
    """Take everything off that is mounted on the directory or below it; returns how many.

    Our FUSE connections are aborted first, so that processes which wait in them get an error.
    """
    for entry in mounts_below(directory, spare=spare):
        if entry.fstype.startswith(OWN_FUSE):  # A lab's sshfs or ceph-fuse may be bound here too.
            abort_fuse(entry.device)
        elif entry.path.parent == directory and entry.fstype != "overlay":
            # The bind of a host directory may be its peer, and would pass our unmounts on to it.
            libc.c.mount(None, os.fsencode(entry.path), None, ctypes.c_ulong(_PRIVATE_TREE), None)
    removed = 0
    for _ in range(SWEEP_PASSES_MAX):
        entries = mounts_below(directory, spare=spare)
        if not entries:
            break
        for entry in reversed(entries):
            # A sandbox may have moved a mount out of any path's reach; it goes with its root.
            if len(os.fsencode(entry.path)) < PATH_BYTES_MAX:
                removed += unmount(entry.path, lazy=True)
    return removed


def make_tree_read_only(top: Path) -> None:
    """Make a mount and all mounts below it read-only, nosuid and nodev (mount_setattr(2)).

    Raises:
        OSError: the kernel refused; before Linux 5.12 with ENOSYS.
    """
    attributes = struct.pack("QQQQ", _READ_ONLY_NOSUID_NODEV, 0, 0, 0)
    path, size = os.fsencode(top), len(attributes)
    libc.syscall(_SYS_MOUNT_SETATTR, _AT_FDCWD, path, _AT_RECURSIVE, attributes, size)


def open_fuse_control(device: str, name: str, flags: int) -> int:
    """Open a control file of a FUSE connection, also where fusectl is not mounted; OSError."""
    minor = device.partition(":")[2]
    with _detached(b"fusectl", {}) as top:
        return os.open(f"{minor}/{name}", flags, dir_fd=top)


def abort_fuse(device: str) -> bool:
    """Fail every request of a FUSE connection, now and later; False when it is gone."""
    try:
        with open(open_fuse_control(device, "abort", os.O_WRONLY), "w") as file:
            file.write("1")
    except OSError:
        return False
    return True


def set_read_ahead(device: str, kib: int) -> bool:
    """Set how far the kernel reads ahead on a file system; False when it cannot be set.

    FUSE mounts get 128 KiB whatever the server asks for; 1,024 make sequential reads 1.4 times as
    fast (measured).
    """
    try:
        Path(f"/sys/class/bdi/{device}/read_ahead_kb").write_text(str(kib))
    except OSError:
        return False
    return True


def mount_erofs(image: Path, target: Path) -> None:
    """Mount an EROFS image file: directly, or through a loop device where the kernel wants a disk.

    The target keeps nodev and nosuid: only an overlay on top of it is given to programs.
    """
    flags = MS_RDONLY | MS_NOSUID | MS_NODEV
    if kernel.imitated_version() is not None:
        _refuse_full_label(image)
    try:
        kernel.EROFS_FROM_FILES.refuse_if_hidden(errno.ENOTBLK)
        mount(str(image), target, "erofs", flags=flags, options="")
    except OSError as error:
        if error.errno != errno.ENOTBLK:
            raise
        with _loop_device(image) as device:
            mount(device, target, "erofs", flags=flags, options="")


def _refuse_full_label(image: Path) -> None:
    """Refuse an index whose label has no NUL, as all kernels that the switch imitates do."""
    with image.open("rb") as file:
        if b"\0" not in os.pread(file.fileno(), LABEL_BYTES_MAX + 1, LABEL_OFFSET):
            raise OSError(errno.EUCLEAN, os.strerror(errno.EUCLEAN))


@contextlib.contextmanager
def _loop_device(image: Path) -> Iterator[str]:
    """A read-only loop device on a file; it goes away by itself with its last user."""
    backing = os.open(image, os.O_RDONLY | os.O_CLOEXEC)
    try:
        descriptor, path = _attach_loop(backing)
    finally:
        os.close(backing)
    try:
        yield path
    finally:
        os.close(descriptor)


def _attach_loop(backing: int) -> tuple[int, str]:
    """Bind a file to a free loop device, which others may take between our two calls."""
    config = _LOOP_CONFIG.pack(backing, 512, _LO_FLAGS_READ_ONLY | _LO_FLAGS_AUTOCLEAR)
    control = os.open("/dev/loop-control", os.O_RDWR | os.O_CLOEXEC)
    try:
        for _ in range(_LOOP_TRIES):
            path = f"/dev/loop{fcntl.ioctl(control, _LOOP_CTL_GET_FREE)}"
            descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
            try:
                fcntl.ioctl(descriptor, _LOOP_CONFIGURE, config)
            except OSError as error:
                os.close(descriptor)
                if error.errno != errno.EBUSY:
                    raise
            else:
                return descriptor, path
    finally:
        os.close(control)
    raise OSError(errno.EBUSY, f"no free loop device in {_LOOP_TRIES} tries")


def mount_overlay(target: Path, layers: OverlayLayers, *, metacopy: bool = False) -> None:
    """Mount an overlay; with an upper directory it is writable.

    Unless it is durable, it is `volatile`: nothing is synced for the overlay's sake. That suits an
    upper directory that nobody reads after a reboot.

    A renamed directory of an image becomes a redirect in the upper. With ``metacopy`` the kernel
    follows redirects into data layers from each lower layer, not only from the lowest (and before
    Linux 6.16 from none without it), but chown and rename may leave files without data there.
    """
    if layers.data:
        kernel.DATA_ONLY_LAYERS.refuse_if_hidden(errno.EINVAL)
        if not metacopy:
            kernel.DATA_LAYERS_WITHOUT_METACOPY.refuse_if_hidden(errno.EINVAL)
    lower = ":".join(_escape(path) for path in layers.lower)
    lower += "".join(f"::{_escape(path)}" for path in layers.data)
    options = ["index=off,xino=off", f"lowerdir={lower}"]
    options.append(f"metacopy={'on' if metacopy else 'off'},redirect_dir=on")
    flags = MS_RDONLY
    if layers.upper is not None and layers.work is not None:
        flags = 0
        options.append(f"upperdir={_escape(layers.upper)},workdir={_escape(layers.work)}")
        if not layers.is_durable:
            options.append("volatile")
    mount("overlay", target, "overlay", flags=flags, options=",".join(options))


def is_volatile(work: Path) -> bool:
    """Return whether the overlay of a work directory has ignored fsync, also before a reboot."""
    return (work / "work/incompat/volatile").exists()


def seal_overlay(target: Path) -> None:
    """Make an overlay read-only in every mount of it, and for every descriptor into it.

    Raises:
        OSError: EBUSY if one of its files is open for writing; EINVAL if it is not mounted there.
    """
    if _magic_of(target) != _OVERLAY_MAGIC:  # It might be the host's own disk.
        raise OSError(errno.EINVAL, "no overlay is mounted there", str(target))
    mount("none", target, "none", flags=MS_REMOUNT | MS_RDONLY, options="")


def is_tmpfs(path: Path) -> bool:
    """Return whether a path lies in a file system that is held in memory."""
    return _magic_of(path) == _TMPFS_MAGIC


def _magic_of(path: Path) -> int:
    status = (ctypes.c_long * _STATFS_LONGS)()
    libc.checked(libc.c.statfs(os.fsencode(path), status))
    return int(status[0])


def _escape(path: Path) -> str:
    """A path inside overlayfs options, where colons and commas separate."""
    return re.sub(r"([\\:,])", r"\\\1", str(path))


def overlay_layers(entry: MountEntry) -> OverlayLayers:
    """What an overlay was mounted from: ``mount_overlay`` backwards."""
    fields = (part.partition("=") for part in entry.options.split(","))
    options = {name: os.fsdecode(_unescape(os.fsencode(value))) for name, _, value in fields}
    lower = re.findall(r"(::?|^)((?:\\.|[^:\\])+)", options.get("lowerdir", ""))
    return OverlayLayers(
        lower=[_path(escaped) for separator, escaped in lower if separator != "::"],
        data=[_path(escaped) for separator, escaped in lower if separator == "::"],
        upper=_path(options["upperdir"]) if "upperdir" in options else None,
        work=_path(options["workdir"]) if "workdir" in options else None,
    )


def _path(escaped: str) -> Path:
    """Undo ``_escape``."""
    return Path(re.sub(r"\\(.)", r"\1", escaped))


def fstab_points(fstab: Path, *, with_manual: bool = False) -> list[Path]:
    """Return fstab's mount points. ``with_manual`` includes those that no boot mounts."""
    try:
        lines = fstab.read_text(errors="surrogateescape").splitlines()
    except FileNotFoundError:
        return []
    points = []
    for fields in map(str.split, lines):
        if len(fields) < 2 or fields[0].startswith("#") or not fields[1].startswith("/"):
            continue
        options = fields[3].split(",") if len(fields) > 3 else []
        if with_manual or "noauto" not in options:
            points.append(Path(re.sub(r"\\([0-7]{3})", lambda m: chr(int(m[1], 8)), fields[1])))
    return points
