"""The system calls a container may make, as OCI ``linux.seccomp`` and as compiled BPF.

An allow-list. A call that is refused on purpose gives EPERM, as under Docker. Every other call
gives ENOSYS, as under Podman, because that is the only answer after which a C library falls back
to an older call. This covers ``clone3``, whose flags a filter cannot read, calls that are newer
than this list, and allowed calls whose names the host's libseccomp does not know yet.

One native architecture only: the 32-bit ABIs of the machine are closed, and compiling the list
takes 2 ms instead of 12 (three architectures, measured), which is the largest single part of a
container's start under runc.

Left out on purpose (safety: every one has been part of an escape, or widens the kernel's surface):
mounts of either kind, ``unshare``/``setns`` and namespaces through ``clone``, ``pivot_root``, BPF,
perf events, userfaultfd, io_uring, key rings, ``open_by_handle_at``, modules, kexec, reboot, swap,
accounting, quotas, setting clocks, raw ports, ``fanotify_init``, ``lookup_dcookie``, AF_PACKET,
AF_VSOCK, AF_ALG and all other address families that are not named below.

The profile ``login`` is the exception. Its user may log in on the host and make every call there,
so a list would protect nothing, and would only break Apptainer, profilers and 32-bit programs.
"""

from __future__ import annotations

import errno
import platform
from collections.abc import Iterable, Mapping, Sequence
from functools import cache
from typing import Any

from hostd.runner.wire import NAMESPACES
from hostd.runtime.spec import Profile

ARCHITECTURES: Mapping[str, str] = {
    "x86_64": "SCMP_ARCH_X86_64",
    "aarch64": "SCMP_ARCH_AARCH64",
    "riscv64": "SCMP_ARCH_RISCV64",
    "ppc64le": "SCMP_ARCH_PPC64LE",
    "s390x": "SCMP_ARCH_S390X",
}
COMPATIBLE_ARCHITECTURES: Mapping[str, tuple[str, ...]] = {
    "SCMP_ARCH_X86_64": ("SCMP_ARCH_X86", "SCMP_ARCH_X32"),
    "SCMP_ARCH_AARCH64": ("SCMP_ARCH_ARM",),
}
KEYRING_CALLS = ("add_key", "keyctl", "request_key")
"""A command that the OCI runtime starts in a container has the daemon's session keyring, which a
login does not. These calls give ENOSYS, by which programs know a kernel without keyrings."""

FILES = """
    access chdir chmod chown close close_range copy_file_range creat dup dup2 dup3 faccessat
    faccessat2 fadvise64 fallocate fchdir fchmod fchmodat fchmodat2 fchown fchownat fcntl fdatasync
    fgetxattr flistxattr flock fremovexattr fsetxattr fstat fstatfs fsync ftruncate futimesat getcwd
    getdents getdents64 getxattr getxattrat inotify_add_watch inotify_init inotify_init1
    inotify_rm_watch ioctl lchown lgetxattr link linkat listxattr listxattrat llistxattr
    lremovexattr lseek lsetxattr lstat mkdir mkdirat mknod mknodat name_to_handle_at newfstatat open
    openat openat2 pread64 preadv preadv2 pwrite64 pwritev pwritev2 read readahead readlink
    readlinkat readv removexattr removexattrat rename renameat renameat2 rmdir sendfile setxattr
    setxattrat splice stat statfs statmount listmount statx symlink symlinkat sync sync_file_range
    syncfs tee truncate umask unlink unlinkat utime utimensat utimes vmsplice write writev cachestat
"""

MEMORY = """
    brk madvise map_shadow_stack mbind membarrier memfd_create memfd_secret mincore mlock mlock2
    mlockall mmap mprotect mremap mseal msync munlock munlockall munmap pkey_alloc pkey_free
    pkey_mprotect process_madvise process_mrelease remap_file_pages get_mempolicy set_mempolicy
    set_mempolicy_home_node
"""

PROCESSES = """
    arch_prctl capget capset execve execveat exit exit_group fork get_robust_list get_thread_area
    getcpu getegid geteuid getgid getgroups getpgid getpgrp getpid getppid getpriority getrandom
    getresgid getresuid getrlimit getrusage getsid gettid getuid ioprio_get ioprio_set kcmp kill
    landlock_add_rule landlock_create_ruleset landlock_restrict_self pidfd_getfd pidfd_open
    pidfd_send_signal prctl prlimit64 process_vm_readv process_vm_writev ptrace restart_syscall
    rseq sched_get_priority_max sched_get_priority_min sched_getaffinity sched_getattr
    sched_getparam sched_getscheduler sched_rr_get_interval sched_setaffinity sched_setattr
    sched_setparam sched_setscheduler sched_yield seccomp set_robust_list set_thread_area
    set_tid_address setfsgid setfsuid setgid setgroups setpgid setpriority setregid setresgid
    setresuid setreuid setrlimit setsid setuid sysinfo tgkill time times tkill uname vfork wait4
    waitid modify_ldt uretprobe
"""

SIGNALS_AND_TIME = """
    alarm clock_getres clock_gettime clock_nanosleep getitimer gettimeofday nanosleep pause
    rt_sigaction rt_sigpending rt_sigprocmask rt_sigqueueinfo rt_sigreturn rt_sigsuspend
    rt_sigtimedwait rt_tgsigqueueinfo setitimer sigaltstack signalfd signalfd4 timer_create
    timer_delete timer_getoverrun timer_gettime timer_settime timerfd_create timerfd_gettime
    timerfd_settime adjtimex clock_adjtime
"""

WAITING = """
    epoll_create epoll_create1 epoll_ctl epoll_ctl_old epoll_pwait epoll_pwait2 epoll_wait
    epoll_wait_old eventfd eventfd2 futex futex_requeue futex_wait futex_waitv futex_wake
    io_cancel io_destroy io_getevents io_pgetevents io_setup io_submit pipe pipe2 poll ppoll
    pselect6 select
"""

MESSAGES = """
    accept accept4 bind connect getpeername getsockname getsockopt listen mq_getsetattr mq_notify
    mq_open mq_timedreceive mq_timedsend mq_unlink msgctl msgget msgrcv msgsnd recvfrom recvmmsg
    recvmsg semctl semget semop semtimedop sendmmsg sendmsg sendto setsockopt shmat shmctl shmdt
    shmget shutdown
"""

CHANGED_ROOT = "chroot"
"""For builds and sandboxes: package managers and sshd run programs in a changed root."""

REFUSED = """
    acct add_key bpf chroot clock_settime delete_module fanotify_init fanotify_mark finit_module
    fsconfig fsmount fsopen fspick init_module io_uring_enter io_uring_register io_uring_setup
    ioperm iopl kexec_file_load kexec_load keyctl lookup_dcookie migrate_pages mount mount_setattr
    move_mount move_pages open_by_handle_at open_tree perf_event_open pivot_root quotactl
    quotactl_fd reboot request_key setdomainname sethostname setns settimeofday swapoff swapon
    syslog umount2 unshare userfaultfd vhangup
"""
"""These calls give EPERM, unless the profile allows them."""

NOT_FOR_TEMPLATES = ("ioctl", "listmount", "statmount")
"""With CAP_SYS_ADMIN they reach other mount namespaces of the same user namespace, such as that of
a copy while it still has the host's files. ``ioctl`` is allowed for all but namespaces."""
NAMESPACE_IOCTLS, CLONE_NEWPID = 0xB700, 0x2000_0000
OTHER_SETNS_KINDS = (0, 0x80, 0x1000_0000)
"""The kinds that a template may not name in setns(2): any namespace, time and user namespaces."""

ADDRESS_FAMILIES: Mapping[str, int] = {"AF_UNIX": 1, "AF_INET": 2, "AF_INET6": 10, "AF_NETLINK": 16}
"""What ``socket`` may open. Compared with all 64 bits of the argument, so an odd upper half is
refused, not passed."""

NETLINK_AUDIT = 9
"""Containers lack CAP_AUDIT_WRITE, so an audit socket could send nothing, and sshd would end a
session for it. Opening one gives EINVAL, by which libaudit's users know a kernel without audit."""

NAMESPACE_FLAGS = 0x7E02_0000
"""NEWNS, NEWCGROUP, NEWUTS, NEWIPC, NEWUSER, NEWPID and NEWNET of clone(2)."""

PERSONALITIES = (0x0, 0x0004_0000, 0x0002_0000, 0xFFFF_FFFF)
"""The plain one, without address randomisation (debuggers), an old version number, and a query."""
PER_LINUX32, PERSONALITY_QUERY_BIT = 0x8, 0x8000_0000

LOCK_COMMANDS = (6, 7, 37, 38)
"""F_SETLK, F_SETLKW, F_OFD_SETLK and F_OFD_SETLKW of fcntl(2)."""
LOCK_UN = 8

_ALLOW = "SCMP_ACT_ALLOW"
_NOTIFY = "SCMP_ACT_NOTIFY"
_ERRNO = "SCMP_ACT_ERRNO"


def allowed_names(profile: Profile) -> list[str]:
    """The calls that pass whatever their arguments are, sorted."""
    text = " ".join((FILES, MEMORY, PROCESSES, SIGNALS_AND_TIME, WAITING, MESSAGES))
    if profile in ("build", "sandbox"):
        text += " " + CHANGED_ROOT
    return sorted(set(text.split()).difference(NOT_FOR_TEMPLATES if profile == "template" else ()))


def refused_names(profile: Profile) -> list[str]:
    """Return the calls that give EPERM whatever their arguments are, sorted."""
    by_arguments = ("setns", "unshare") if profile == "template" else ()
    return sorted(set(REFUSED.split()).difference(allowed_names(profile), by_arguments))


@cache
def oci_profile(profile: Profile, machine: str | None = None) -> Mapping[str, Any]:
    """The list in the form of the OCI runtime specification; the same object each time.

    Args:
        profile: builds and sandboxes may also ``chroot``; templates enter namespaces, and make
            those of PIDs.
        machine: as ``platform.machine()`` says it; None: this one.
    """
    architecture = ARCHITECTURES.get(machine or platform.machine())
    if profile == "login":
        others = COMPATIBLE_ARCHITECTURES.get(architecture or "", ())
        return {
            "defaultAction": _ALLOW,
            "architectures": [architecture, *others] if architecture else [],
            "syscalls": [_refusal(KEYRING_CALLS, number=errno.ENOSYS)],
        }
    return {
        "defaultAction": _ERRNO,
        "defaultErrnoRet": errno.ENOSYS,
        "architectures": [architecture] if architecture else [],
        "syscalls": [
            _rule(allowed_names(profile)),
            _refusal(refused_names(profile)),
            *_clone_rules(),
            *_socket_rules(),
            *(_rule(["personality"], args=[_equals(0, n)]) for n in PERSONALITIES),
            _refusal(["personality"], _masked(0, PERSONALITY_QUERY_BIT | PER_LINUX32, PER_LINUX32)),
            *(_template_rules() if profile == "template" else ()),
        ],
    }


def with_lock_traps(profile: Mapping[str, Any], listener_path: str) -> dict[str, Any]:
    """Return a list in which the calls that take locks wait for whoever listens at a socket."""
    rules = [
        _rule(["flock"], action=_NOTIFY, args=[_masked(1, LOCK_UN, 0)]),
        *(_rule(["fcntl"], action=_NOTIFY, args=[_equals(1, n)]) for n in LOCK_COMMANDS),
    ]
    if profile["defaultAction"] != _ALLOW:
        low, high = min(LOCK_COMMANDS), max(LOCK_COMMANDS)
        between = (n for n in range(low, high) if n not in LOCK_COMMANDS)
        rules += [
            _rule(["flock"], args=[_masked(1, LOCK_UN, LOCK_UN)]),
            _rule(["fcntl"], args=[_compared(1, "LT", low)]),
            *(_rule(["fcntl"], args=[_equals(1, n)]) for n in between),
            _rule(["fcntl"], args=[_compared(1, "GT", high)]),
        ]
    others = [
        {**each, "names": [name for name in each["names"] if name not in ("fcntl", "flock")]}
        for each in profile["syscalls"]
    ]
    return {**profile, "syscalls": [*others, *rules], "listenerPath": listener_path}


# A rule cannot say "otherwise". So a call that is allowed for some arguments needs rules of its own
# for the arguments that shall give EPERM, and these must not overlap with the rules that allow.


def _clone_rules() -> list[dict[str, Any]]:
    flags = [1 << n for n in range(32) if NAMESPACE_FLAGS & 1 << n]
    return [
        _rule(["clone"], args=[_masked(0, NAMESPACE_FLAGS, 0)]),
        *(_refusal(["clone"], _masked(0, flag, flag)) for flag in flags),
    ]


def _socket_rules() -> list[dict[str, Any]]:
    families = ADDRESS_FAMILIES.values()
    unix, netlink = ADDRESS_FAMILIES["AF_UNIX"], ADDRESS_FAMILIES["AF_NETLINK"]
    is_netlink = _equals(0, netlink)
    return [
        *(_rule(["socket"], args=[_equals(0, n)]) for n in families if n != netlink),
        _rule(["socket"], args=[is_netlink, _compared(2, "NE", NETLINK_AUDIT)]),
        _refusal(["socket"], is_netlink, _equals(2, NETLINK_AUDIT), number=errno.EINVAL),
        *(_refusal(["socket"], _equals(0, n)) for n in range(max(families)) if n not in families),
        _refusal(["socket"], _compared(0, "GT", max(families))),
        _rule(["socketpair"], args=[_equals(0, unix)]),
        _refusal(["socketpair"], _compared(0, "NE", unix)),
    ]


def _template_rules() -> list[dict[str, Any]]:
    kinds = (*NAMESPACES.values(), CLONE_NEWPID)
    type_bits = [1 << n for n in range(8, 16)]  # A request passes if one of them differs.
    return [
        _rule(["unshare"], args=[_equals(0, CLONE_NEWPID)]),
        _refusal(["unshare"], _compared(0, "NE", CLONE_NEWPID)),
        *(_rule(["setns"], args=[_equals(1, kind)]) for kind in kinds),
        *(_refusal(["setns"], _equals(1, kind)) for kind in OTHER_SETNS_KINDS),
        *(_rule(["ioctl"], args=[_masked(1, bit, bit & ~NAMESPACE_IOCTLS)]) for bit in type_bits),
        _refusal(["ioctl"], _masked(1, sum(type_bits), NAMESPACE_IOCTLS)),
    ]


def _refusal(
    names: Iterable[str], *args: Mapping[str, Any], number: int = errno.EPERM
) -> dict[str, Any]:
    return _rule(names, action=_ERRNO, errno_ret=number, args=args)


def _rule(
    names: Iterable[str],
    *,
    action: str = _ALLOW,
    errno_ret: int | None = None,
    args: Sequence[Mapping[str, Any]] = (),
) -> dict[str, Any]:
    rule: dict[str, Any] = {"names": list(names), "action": action}
    if errno_ret is not None:
        rule["errnoRet"] = errno_ret
    if args:
        rule["args"] = list(args)
    return rule


def _equals(index: int, value: int) -> dict[str, Any]:
    return _compared(index, "EQ", value)


def _compared(index: int, operator: str, value: int) -> dict[str, Any]:
    return {"index": index, "value": value, "valueTwo": 0, "op": f"SCMP_CMP_{operator}"}


def _masked(index: int, mask: int, value: int) -> dict[str, Any]:
    return {"index": index, "value": mask, "valueTwo": value, "op": "SCMP_CMP_MASKED_EQ"}
