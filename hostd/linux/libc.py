"""The one handle of the C library, and the system calls that a Python may lack.

conda-forge's Python, which the bundle has and many labs use, is built for glibc 2.17. The machine
that runs it has the calls all the same. Every interpreter takes this way, so that there is one way
to test. Standard library only: the shim and ``mount_program`` import it.
"""

from __future__ import annotations

import ctypes
import os
from collections.abc import Collection, Mapping, Sequence
from contextlib import ExitStack

RENAME_NOREPLACE, RENAME_EXCHANGE = 1, 2
DEVNULL = -1
"""Stands for /dev/null as a standard descriptor of ``spawn_in_session``."""

# The same numbers on every architecture (asm-generic/unistd.h).
_PIDFD_SEND_SIGNAL, _PIDFD_OPEN = 424, 434
_MFD_ALLOW_SEALING = 2
_MFD_CLOEXEC = 1
_RWF_NOWAIT = 8
_FSCONFIG, _FSPICK = 431, 433
_AT_FDCWD, _FSPICK_CLOEXEC, _FSCONFIG_RECONFIGURE = -100, 1, 7
_FALLOC_KEEP_SIZE, _FALLOC_PUNCH_HOLE = 1, 2
_SPAWN_SETSIGDEF, _SPAWN_SETSIGMASK, _SPAWN_SETSID = 0x04, 0x08, 0x80
_Opaque = ctypes.c_long * 128
"""Room for a posix_spawnattr_t, a posix_spawn_file_actions_t or a sigset_t: at most 336 bytes."""

c = ctypes.CDLL(None, use_errno=True)
"""The C library. Pass what its functions return through ``checked``."""
c.syscall.restype = ctypes.c_long
c.copy_file_range.restype = ctypes.c_ssize_t
c.preadv2.restype = ctypes.c_ssize_t


def checked(result: int, what: str | None = None) -> int:
    """Return the result of a C function, or raise errno as an OSError that names ``what``."""
    if result < 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number), what)
    return result


def syscall(number: int, *arguments: object, what: str | None = None) -> int:
    """Make a system call by its number, with each integer as a whole register. Raises OSError."""
    words = [ctypes.c_long(each) if isinstance(each, int) else each for each in arguments]
    return checked(c.syscall(ctypes.c_long(number), *words), what)


def return_free_memory() -> None:
    """Give malloc's free pages back to the kernel; only glibc keeps them."""
    if hasattr(c, "malloc_trim"):
        c.malloc_trim(0)


def pidfd_open(pid: int) -> int:
    """A descriptor of a process, closed on exec: pidfd_open(2)."""
    return syscall(_PIDFD_OPEN, pid, 0)


def pidfd_send_signal(pidfd: int, number: int) -> None:
    """Send a signal to the process of a descriptor: pidfd_send_signal(2)."""
    syscall(_PIDFD_SEND_SIGNAL, pidfd, number, 0, 0)


def memfd_create(name: str, *, can_seal: bool = False) -> int:
    """A descriptor of a new file in memory, closed on exec: memfd_create(2)."""
    return checked(
        c.memfd_create(name.encode(), _MFD_CLOEXEC | (_MFD_ALLOW_SEALING if can_seal else 0))
    )


def copy_file_range(source: int, target: int, *, offset: int, count: int) -> int:
    """Copy up to ``count`` bytes to the same offset of another file; returns how many."""
    read_at, write_at = (ctypes.byref(ctypes.c_int64(offset)) for _ in range(2))
    size = ctypes.c_size_t(count)
    return checked(c.copy_file_range(source, read_at, target, write_at, size, 0))


def rename(source: tuple[int, bytes], target: tuple[int, bytes], flags: int) -> None:
    """Rename between two open directories, each given with a name in it: renameat2(2)."""
    checked(c.renameat2(*source, *target, flags), os.fsdecode(target[1]))


def allocate_ahead(fd: int, size: int) -> None:
    """Give a file the blocks for so many bytes, and leave its size: fallocate(2)."""
    checked(c.fallocate64(fd, _FALLOC_KEEP_SIZE, ctypes.c_int64(0), ctypes.c_int64(size)))


def begin_write_back(fd: int) -> None:
    """Have the disk begin to write a file (sync_file_range(2)). The next sync reports errors."""
    write = 2  # SYNC_FILE_RANGE_WRITE
    c.sync_file_range(fd, ctypes.c_int64(0), ctypes.c_int64(0), write)


def punch_hole(fd: int, offset: int, size: int) -> None:
    """Free the blocks of a range, which then reads as zeros: fallocate(2)."""
    mode = _FALLOC_KEEP_SIZE | _FALLOC_PUNCH_HOLE
    checked(c.fallocate64(fd, mode, ctypes.c_int64(offset), ctypes.c_int64(size)))


def drop_cached_names(mount_point: bytes) -> None:
    """Have a file system let go of the names that nobody uses: it is reconfigured as it is."""
    fd = syscall(_FSPICK, _AT_FDCWD, mount_point, _FSPICK_CLOEXEC)
    try:
        syscall(_FSCONFIG, fd, _FSCONFIG_RECONFIGURE, 0, 0, 0)
    finally:
        os.close(fd)


def read_cached(fd: int, buffer: bytearray | memoryview, offset: int) -> int:
    """Read what the page cache has, without waiting for the disk; returns how many bytes.

    Raises:
        OSError: EAGAIN, the first byte is not cached; EOPNOTSUPP, the file system cannot say.
    """
    if not buffer:
        return 0
    iovec = (ctypes.c_size_t * 2)(ctypes.addressof(ctypes.c_char.from_buffer(buffer)), len(buffer))
    return checked(c.preadv2(fd, iovec, 1, ctypes.c_int64(offset), _RWF_NOWAIT))


def spawn_in_session(
    program: str,
    args: Sequence[str],
    *,
    env: Mapping[str, str],
    stdio: Sequence[int],
    default_signals: Collection[int],
) -> int:
    """Start a program as the leader of a new session, with no signal blocked; returns its pid.

    Args:
        program: a path, or a name to look for in this process's PATH.
        stdio: the descriptors that become 0, 1 and 2.
        default_signals: those that the program must not inherit as ignored.

    Raises:
        OSError: it cannot be executed.
        ValueError: an argument or a variable has a null byte.
    """
    argv = _strings(args)
    envp = _strings([f"{name}={value}" for name, value in env.items()])
    actions, attributes, signals, pid = _Opaque(), _Opaque(), _Opaque(), ctypes.c_int()

    def check(number: int) -> None:
        if number:
            raise OSError(number, os.strerror(number), program)

    with ExitStack() as stack:
        check(c.posix_spawn_file_actions_init(actions))
        stack.callback(c.posix_spawn_file_actions_destroy, actions)
        for target, fd in enumerate(stdio):
            if fd == DEVNULL:
                add_open = c.posix_spawn_file_actions_addopen
                check(add_open(actions, target, b"/dev/null", os.O_RDWR, 0))
            else:
                check(c.posix_spawn_file_actions_adddup2(actions, fd, target))
        check(c.posix_spawnattr_init(attributes))
        stack.callback(c.posix_spawnattr_destroy, attributes)
        check(c.posix_spawnattr_setsigmask(attributes, signals))
        for number in default_signals:
            checked(c.sigaddset(signals, number))
        check(c.posix_spawnattr_setsigdefault(attributes, signals))
        flags = ctypes.c_short(_SPAWN_SETSID | _SPAWN_SETSIGMASK | _SPAWN_SETSIGDEF)
        check(c.posix_spawnattr_setflags(attributes, flags))
        path = os.fsencode(program)
        check(c.posix_spawnp(ctypes.byref(pid), path, actions, attributes, argv, envp))
    return pid.value


def _strings(texts: Sequence[str]) -> ctypes.Array[ctypes.c_char_p]:
    """An array of C strings that ends with a null pointer."""
    encoded = [os.fsencode(text) for text in texts]
    if any(b"\0" in each for each in encoded):
        raise ValueError("embedded null byte")
    return (ctypes.c_char_p * (len(encoded) + 1))(*encoded)
