"""The system calls with which a template's child becomes a container of its own."""

from __future__ import annotations

import os
import struct
from typing import Iterable

from hostd.runner.inheritance import NotForkable

CLONE_NEWPID = 0x2000_0000
TEMPLATE_CAPABILITIES = (8, 18, 21)
"""SETPCAP, SYS_CHROOT and SYS_ADMIN."""
_SETNS_AND_UNSHARE = {
    "x86_64": (308, 272),
    "aarch64": (268, 97),
    "riscv64": (268, 97),
    "ppc64le": (350, 282),
    "s390x": (339, 303),
}
_PR_SET_SECCOMP, _PR_CAPBSET_DROP = 22, 24
_PR_SET_MM, _PR_SET_MM_MAP = 35, 14
_MM_MAP = struct.Struct("12QIi")
"""``struct prctl_mm_map``."""
_CAPABILITY_VERSION_3 = 0x2008_0522
_MAP_SHARED_FIXED_ANONYMOUS, _PROT_READ_WRITE = 0x31, 3
_MAP_PRIVATE_ANONYMOUS = 0x22
_OMP_PAUSE_HARD = 2


class Kernel:
    """The C library, through ctypes; each method raises OSError."""

    def __init__(self) -> None:
        """Raises NotForkable where the image's Python cannot call it."""
        try:
            import ctypes
        except ImportError:
            raise NotForkable("the image's Python has no ctypes") from None
        self._ctypes = ctypes
        # Containers lack hostd.linux, and a fork must keep the GIL, as PyDLL does.
        self._libc = ctypes.PyDLL(None, use_errno=True)
        self._libc.mmap.restype = self._libc.sbrk.restype = ctypes.c_long
        self.pid_namespace = os.open("/proc/self/ns/pid", os.O_RDONLY)

    def _call(self, name: str, *arguments: object) -> int:
        words = [self._ctypes.c_long(each) if isinstance(each, int) else each for each in arguments]
        result: int = getattr(self._libc, name)(*words)
        if result == -1:
            number = self._ctypes.get_errno()
            raise OSError(number, f"{name}: {os.strerror(number)}")
        return result

    def fork(self) -> int:
        """Fork a process that has one thread, without Python's hooks, which are for the runner."""
        return self._call("fork")

    def fork_as_init(self) -> int:
        """The same; the child is PID 1 of a new PID namespace."""
        self._call("unshare", CLONE_NEWPID)
        child = -1
        try:
            child = self.fork()
        finally:
            if child:
                self._call("setns", self.pid_namespace, CLONE_NEWPID)
            else:
                os.close(self.pid_namespace)
        return child

    def enter(self, namespaces: Iterable[tuple[int, int]]) -> None:
        """Enter namespaces, given by descriptor and kind, and lose the means to do so again."""
        for descriptor, kind in namespaces:
            self._call("setns", descriptor, kind)
            os.close(descriptor)
        for number in TEMPLATE_CAPABILITIES:
            self._call("prctl", _PR_CAPBSET_DROP, number, 0, 0, 0)
        words = self._ctypes.c_uint32
        head, sets = (words * 2)(_CAPABILITY_VERSION_3, 0), (words * 6)()
        self._call("capget", head, sets)
        for each in range(3):  # Effective, permitted, inheritable; the ambient set follows them.
            sets[each] &= ~sum(1 << number for number in TEMPLATE_CAPABILITIES)
        self._call("capset", head, sets)
        self._refuse(*_SETNS_AND_UNSHARE[os.uname().machine])

    def _refuse(self, first: int, second: int) -> None:
        """Add a seccomp filter against two calls; the container's own has closed other ABIs."""
        load_number, jump_if, allow, eperm = 0x20, 0x15, 0x7FFF_0000, 0x5_0001
        rules = [(load_number, 0, 0, 0), (jump_if, 2, 0, first), (jump_if, 1, 0, second)]
        rules += [(6, 0, 0, allow), (6, 0, 0, eperm)]
        code = self._ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *r) for r in rules))
        program = struct.pack("HP", len(rules), self._ctypes.addressof(code))
        self._call("prctl", _PR_SET_SECCOMP, 2, program, 0, 0)

    def unshare_memory(self, start: int, size: int) -> None:
        """Replace shared memory by a copy that is shared with this process's children alone."""
        content = self._ctypes.string_at(start, size)
        self._call("mmap", start, size, _PROT_READ_WRITE, _MAP_SHARED_FIXED_ANONYMOUS, -1, 0)
        self._ctypes.memmove(start, content, size)

    def show_as(self, command: bytes, variables: bytes) -> None:
        """Set what ``/proc/self/cmdline`` and ``environ`` show, for ``ps`` and ``nvidia-smi``."""
        with open("/proc/self/stat", "rb") as file:
            fields = [b"", b"", b"", *file.read().rpartition(b")")[2].split()]
        text = command + variables
        start = self._call("mmap", 0, len(text), _PROT_READ_WRITE, _MAP_PRIVATE_ANONYMOUS, -1, 0)
        self._ctypes.memmove(start, text, len(text))
        middle, end = start + len(command), start + len(text)
        segments = [int(fields[number]) for number in (26, 27, 45, 46, 47)]  # proc_pid_stat(5)
        heap_end, stack = self._call("sbrk", 0), int(fields[28])
        layout = _MM_MAP.pack(*segments, heap_end, stack, start, middle, middle, end, 0, 0, -1)
        self._call("prctl", _PR_SET_MM, _PR_SET_MM_MAP, layout, len(layout), 0)

    def flush_streams(self) -> None:
        """Write out what C code has buffered."""
        self._libc.fflush(None)

    def pause_openmp(self, library: str) -> None:
        """End the threads of an OpenMP library; it starts new ones when it needs them."""
        loaded = self._ctypes.CDLL(library, mode=os.RTLD_NOLOAD)
        if hasattr(loaded, "omp_pause_resource_all"):
            loaded.omp_pause_resource_all(_OMP_PAUSE_HARD)
