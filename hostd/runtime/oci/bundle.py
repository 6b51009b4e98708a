"""From a ContainerSpec to the ``config.json`` of an OCI bundle. Pure: no file is touched.

What does not depend on the container (devices, masks, mounts, the seccomp list) is made once per
profile; a container adds its own fields. Masked and read-only paths are Docker's
(moby ``daemon/pkg/oci/defaults.go``), with ``/proc/interrupts`` and the thermal files of
GHSA-6fw5-f8r9-fgfm. No OCI hooks, ever: they run on the host with an environment an image chose.
"""

from __future__ import annotations

import itertools
import os
import resource
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from hostd.fs.shifted import FIRST_ID, IDS, id_ranges
from hostd.runtime.oci.rootfs import User
from hostd.runtime.oci.seccomp import oci_profile, with_lock_traps
from hostd.runtime.oci.threads import PIDS_MIN, default_pids_max
from hostd.runtime.spec import BindMount, ContainerSpec, DeviceNode, Profile

DEFAULT_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
INIT_TARGET = "/run/hostd/init"
LOGIN_SCRIPT = "/etc/profile.d/00-hostd-path.sh"
"""It sets PATH in login shells, before the image's own scripts (``login_path.py``)."""

FUNCTION_CAPABILITIES = (
    "CAP_CHOWN",
    "CAP_DAC_OVERRIDE",
    "CAP_FSETID",
    "CAP_FOWNER",
    "CAP_SETGID",
    "CAP_SETUID",
    "CAP_SETFCAP",
    "CAP_NET_BIND_SERVICE",
    "CAP_KILL",
)
"""Docker's default set without NET_RAW, MKNOD, AUDIT_WRITE, SYS_CHROOT and SETPCAP."""

BUILD_CAPABILITIES = (*FUNCTION_CAPABILITIES, "CAP_SYS_CHROOT")
"""The ten that package managers need."""

SANDBOX_CAPABILITIES = (*BUILD_CAPABILITIES, "CAP_SETPCAP")
"""For sshd and for programs that drop their rights. They count for nothing on the host."""

TEMPLATE_CAPABILITIES = ("CAP_SETPCAP", "CAP_SYS_CHROOT", "CAP_SYS_ADMIN")
"""What a template has besides, in its own user namespace: for ``setns``, and to drop them. Never
CAP_SYS_PTRACE or CAP_NET_ADMIN: its root is the host's uid 0."""

TRACER_CAPABILITIES = ("CAP_SYS_PTRACE",)
"""What a tracer has besides. No program of a user may run with it, since it could take over the
OCI runtime's processes while they enter the PID namespace, and so leave the container."""

_FURTHER_CAPABILITIES = {"template": TEMPLATE_CAPABILITIES, "tracer": TRACER_CAPABILITIES}
"""A profile has these whoever its user is."""
_CAPABILITIES = {"build": BUILD_CAPABILITIES, "sandbox": SANDBOX_CAPABILITIES}
ALL_IDS = 2**32 - 1

MASKED_PATHS = (
    "/proc/acpi",
    "/proc/asound",
    "/proc/interrupts",
    "/proc/kcore",
    "/proc/keys",
    "/proc/latency_stats",
    "/proc/sched_debug",
    "/proc/scsi",
    "/proc/timer_list",
    "/proc/timer_stats",
    "/sys/devices/virtual/powercap",
    "/sys/firmware",
)
READONLY_PATHS = (
    "/proc/bus",
    "/proc/fs",
    "/proc/irq",
    "/proc/sys",
    "/proc/sysrq-trigger",
    "/sys/fs/cgroup",
)
"""The last one because runc leaves the tmpfs above version 1 groups writable."""

NOFILE_SOFT = 65_536
"""Open files a container may have at first: above what servers need, small enough that programs
which close every possible descriptor stay fast."""
NOFILE_HARD = 1_048_576
"""Open files a container may ask for; less when the daemon itself may not have so many."""

OOM_SCORE = 100
"""The kernel prefers containers to the host's own programs (and does not take over ours)."""

CPU_PERIOD_US = 100_000
SHARES_PER_CORE, SHARES_MIN, SHARES_MAX = 1_024, 2, 262_144
WEIGHT_PER_CORE, WEIGHT_MIN, WEIGHT_MAX = 100, 1, 10_000
"""Of control groups, version 1 and 2. The first numbers are the kernel's defaults, so a container
that names no ``cpu`` weighs one core."""
UNLIMITED = 2**64 - 1
SHM_BYTES_MIN = 1 << 20
CGROUP_DEVICES_DENIED = {"allow": False, "access": "rwm"}


def _mount(target: str, kind: str, *options: str, source: str | None = None) -> dict[str, Any]:
    return {"destination": target, "type": kind, "source": source or kind, "options": list(options)}


_PTS = ("ptmxmode=0666", "mode=0620", "gid=5")

BASE_MOUNTS = (
    _mount("/proc", "proc", "nosuid", "noexec", "nodev"),
    _mount("/dev", "tmpfs", "nosuid", "strictatime", "mode=755", "size=65536k"),
    _mount("/dev/pts", "devpts", "nosuid", "noexec", "newinstance", *_PTS),
    _mount("/sys", "sysfs", "nosuid", "noexec", "nodev", "ro"),
    _mount("/sys/fs/cgroup", "cgroup", "nosuid", "noexec", "nodev", "relatime", "ro"),
    _mount("/dev/mqueue", "mqueue", "nosuid", "noexec", "nodev"),
)  # fmt: skip


@dataclass(frozen=True, slots=True, kw_only=True)
class HostLimits:
    """What this machine and this process may give to a container."""

    nofile_hard: int
    swap_accounting: bool
    thermal_paths: tuple[str, ...] = ()
    pure_v2: bool = False
    """Whether control groups are version 2 only."""
    pids_max: int = PIDS_MIN
    """Of a container that names none."""
    memlock_max: int = UNLIMITED
    """Bytes of locked memory that this process can allow."""
    core_max: int = 0
    """Bytes of a core dump that this process can allow."""

    @classmethod
    def read(cls, *, swap_accounting: bool, pure_v2: bool, pids_max: int = 0) -> HostLimits:
        """Look at the limits of this process; ``pids_max`` 0 goes by the machine's size."""
        hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
        if hard == resource.RLIM_INFINITY:
            hard = NOFILE_HARD
        thermal = [
            path
            for n in range(os.cpu_count() or 1)
            if os.path.isdir(path := f"/sys/devices/system/cpu/cpu{n}/thermal_throttle")
        ]
        kernel_max = min(
            int(Path("/proc/sys/kernel", name).read_text()) for name in ("pid_max", "threads-max")
        )
        return cls(
            nofile_hard=hard,
            swap_accounting=swap_accounting,
            thermal_paths=tuple(thermal),
            pure_v2=pure_v2,
            pids_max=pids_max or default_pids_max(os.cpu_count() or 1, kernel_max),
            memlock_max=_memlock_max(),
            core_max=resource.getrlimit(resource.RLIMIT_CORE)[1] & UNLIMITED,
        )


def _memlock_max() -> int:
    """Found by trying: a daemon in a container may lack the right to raise its limits."""
    soft, hard = resource.getrlimit(resource.RLIMIT_MEMLOCK)
    try:
        resource.setrlimit(resource.RLIMIT_MEMLOCK, (soft, resource.RLIM_INFINITY))
    except ValueError:
        return hard
    resource.setrlimit(resource.RLIMIT_MEMLOCK, (soft, hard))
    return UNLIMITED


@dataclass(frozen=True, slots=True, kw_only=True)
class Placement:
    """What the runtime decided about one container."""

    cgroup: str
    """The ``cgroupsPath`` of the OCI specification."""
    user: User
    netns: Path | None
    """Of a prepared network namespace; None: the runtime makes an empty one."""
    sysfs: Path | None = None
    """Of that namespace, mounted already; None: the runtime mounts it."""
    files: tuple[BindMount, ...] = ()
    """resolv.conf, hosts and the init, bound before the mounts of the spec."""
    nodes: Path | None = None
    """Has the spec's devices, named by their positions; None: the runtime makes them."""
    shared_init: int = 0
    """The host's pid of the init of the container that ``ContainerSpec.pids_of`` names."""
    apparmor_profile: str = ""
    """The name of a loaded profile, if the host has one."""
    lock_trap: Path | None = None
    """The socket that takes the listener of its lock calls, if those are trapped."""


def make_config(spec: ContainerSpec, placement: Placement, limits: HostLimits) -> dict[str, Any]:
    """The whole ``config.json`` of one container."""
    # The kernel lets a user namespace mount proc and sysfs only where no part of them is covered.
    # File permissions protect those parts from every user but root, as they do on the host.
    is_covered = spec.profile != "login" or placement.user.uid == 0
    process = make_process(spec, placement.user, limits)
    add_apparmor_profile(process, spec, placement.apparmor_profile)
    seccomp = oci_profile(spec.rights)
    if placement.lock_trap is not None:
        seccomp = with_lock_traps(seccomp, str(placement.lock_trap))
    return {
        "ociVersion": "1.0.2",
        "process": process,
        "root": {"path": str(spec.rootfs), "readonly": False},
        "hostname": spec.node_name,
        "mounts": [
            *_base_mounts(placement.sysfs, hides=spec.profile == "template"),
            *_bound_nodes(spec, placement.nodes),
            _shm(spec),
            *_own_mounts(spec, placement),
        ],
        "linux": {
            "cgroupsPath": placement.cgroup,
            "devices": [] if placement.nodes else [_device(node) for node in spec.devices],
            "resources": _resources(spec, limits),
            "namespaces": _namespaces(spec, placement),
            **_id_mappings(spec, placement.user),
            **({"rootfsPropagation": "rslave"} if spec.follows else {}),
            "seccomp": seccomp,
            "maskedPaths": [*MASKED_PATHS, *limits.thermal_paths] if is_covered else [],
            "readonlyPaths": list(READONLY_PATHS) if is_covered else [],
        },
    }


def make_process(spec: ContainerSpec, user: User, limits: HostLimits) -> dict[str, Any]:
    """The ``process`` object of a container."""
    args = list(spec.args)
    if spec.init and args[0] != INIT_TARGET:  # ``INIT_TARGET -P`` is the init alone, waiting.
        args = [INIT_TARGET, "--", *args]
    return process_object(
        args,
        env=spec.env,
        cwd=spec.init_cwd or spec.cwd,
        user=user,
        profile=spec.rights,
        tty=spec.tty,
        limits=limits,
        has_devices=bool(spec.devices),
    )


def process_object(
    args: list[str],
    *,
    env: Mapping[str, str],
    cwd: str,
    user: User,
    profile: Profile,
    tty: tuple[int, int] | None,
    limits: HostLimits,
    has_devices: bool = False,
) -> dict[str, Any]:
    """A ``process`` object: of a container's first program, or of one that is executed later."""
    if user.is_root_inside:
        user = replace(user, uid=0, gid=0)
    capabilities = list(_CAPABILITIES.get(profile, FUNCTION_CAPABILITIES))
    process: dict[str, Any] = {
        "terminal": tty is not None,
        "user": {"uid": user.uid, "gid": user.gid, "umask": 0o22},
        "args": args,
        "env": environment(env, user, tty=tty is not None),
        "cwd": cwd,
        "capabilities": {
            "bounding": capabilities,
            "effective": capabilities if user.uid == 0 else [],
            "permitted": capabilities if user.uid == 0 else [],
        },
        "rlimits": _rlimits(limits, profile, has_devices=has_devices),
        "noNewPrivileges": profile != "build",
        "oomScoreAdj": OOM_SCORE,
    }
    if profile == "shell":
        # The kernel refuses to start a ping whose file asks for a capability outside this set.
        # With noNewPrivileges, ping does not get it, and uses an unprivileged socket.
        process["capabilities"]["bounding"] = [*capabilities, "CAP_NET_RAW"]
    if profile in _FURTHER_CAPABILITIES:
        sets, own = process["capabilities"], list(_FURTHER_CAPABILITIES[profile])
        process["capabilities"] = {name: [*names, *own] for name, names in sets.items()}
        if user.uid != 0:
            process["capabilities"] |= {"inheritable": own, "ambient": own}
    if user.groups:
        process["user"]["additionalGids"] = list(user.groups)
    if tty is not None:
        process["consoleSize"] = {"height": tty[0], "width": tty[1]}
    return process


def add_apparmor_profile(process: dict[str, Any], spec: ContainerSpec, name: str) -> None:
    """Give a ``process`` object the host's profile. runc does not pass it on to ``exec``."""
    # A login has the host's own programs, so their profiles apply to it as they do on the host.
    # The programs under gVisor are not processes of the host's kernel.
    if name and spec.profile != "login" and spec.isolation == "oci":
        process["apparmorProfile"] = name


def environment(env: Mapping[str, str], user: User, *, tty: bool) -> list[str]:
    """``NAME=value`` of the whole environment, with PATH, HOME and TERM when they are absent."""
    full = {"PATH": DEFAULT_PATH, "HOME": user.home, **({"TERM": "xterm"} if tty else {}), **env}
    return [f"{name}={value}" for name, value in full.items()]


def mount_targets(spec: ContainerSpec) -> tuple[str, ...]:
    """Every path of the rootfs that starting this container may make: no part of a layer."""
    names = dict.fromkeys(("/etc/resolv.conf", "/etc/hosts", *spec.own_files))
    own = (*names, INIT_TARGET, "/run/hostd", "/dev/shm")
    asked = [*(m.target for m in spec.mounts), *(m.target for m in spec.tmpfs)]
    return (*(m["destination"] for m in BASE_MOUNTS), *own, LOGIN_SCRIPT, *asked)


def _own_mounts(spec: ContainerSpec, placement: Placement) -> list[dict[str, Any]]:
    """The binds in their order, and each tmpfs before the first mount that lies in it."""
    mounts = [_bind(mount) for mount in (*placement.files, *spec.mounts)]
    for each in spec.tmpfs:
        size = [f"size={each.size_bytes}"] if each.size_bytes else []
        inside = (n for n, m in enumerate(mounts) if m["destination"].startswith(f"{each.target}/"))
        tmpfs = _mount(each.target, "tmpfs", "nosuid", "nodev", "mode=1777", *size)
        mounts.insert(next(inside, len(mounts)), tmpfs)
    return mounts


def _shm(spec: ContainerSpec) -> dict[str, Any]:
    """Half of the memory; gVisor knows no percentages, and its tmpfs is the container's memory."""
    options = ["nosuid", "noexec", "nodev", "mode=1777"]
    if spec.memory_limit_bytes:
        options.append(f"size={max(SHM_BYTES_MIN, spec.memory_limit_bytes // 2)}")
    elif spec.isolation == "oci":
        options.append("size=50%")
    return _mount("/dev/shm", "tmpfs", *options, source="shm")


def _bind(mount: BindMount) -> dict[str, Any]:
    access = ["ro", "nosuid", "nodev"] if mount.read_only else ["rw", "nosuid", "nodev"]
    propagation = "rslave" if mount.follows else "rprivate"
    return _mount(mount.target, "bind", "rbind", propagation, *access, source=str(mount.source))


def _bound_nodes(spec: ContainerSpec, nodes: Path | None) -> list[dict[str, Any]]:
    return [
        _mount(node.path, "bind", "bind", "nosuid", "noexec", source=f"{nodes}/{number}")
        for number, node in enumerate(spec.devices if nodes else ())
    ]


def _base_mounts(sysfs: Path | None, *, hides: bool) -> Sequence[dict[str, Any]]:
    if hides:  # The OCI runtime's process in a new copy would show the host's mounts.
        proc, *others = BASE_MOUNTS
        return [{**proc, "options": [*proc["options"], "hidepid=4"]}, *others]
    if sysfs is None:
        return BASE_MOUNTS
    options = ("rbind", "ro", "nosuid", "noexec", "nodev")
    mounted = _mount("/sys", "bind", *options, source=str(sysfs))
    return [mounted if each["destination"] == "/sys" else each for each in BASE_MOUNTS]


def _device(node: DeviceNode) -> dict[str, Any]:
    numbers = {"major": node.major, "minor": node.minor}
    return {"path": node.path, "type": "c", **numbers, "fileMode": 0o666, "uid": 0, "gid": 0}


def _namespaces(spec: ContainerSpec, placement: Placement) -> list[dict[str, str]]:
    paths = {"network": str(placement.netns)} if placement.netns is not None else {}
    if placement.shared_init:
        paths |= {kind: f"/proc/{placement.shared_init}/ns/{kind}" for kind in ("user", "pid")}
    if spec.joins is not None:
        paths |= {"user": spec.joins.user, "pid": spec.joins.pid}
    kinds = ["network", "pid", "mount", "ipc", "uts", "cgroup"]
    kinds += ["user"] if spec.has_own_ids or spec.is_of_template else []
    return [{"type": kind, **({"path": paths[kind]} if kind in paths else {})} for kind in kinds]


def _id_mappings(spec: ContainerSpec, user: User) -> dict[str, Any]:
    if user.is_root_inside:
        base = spec.subordinate_id
        return {
            "uidMappings": _mappings((0, user.uid, 1), *_unused_ids(base, ())),
            "gidMappings": _mappings(
                (0, user.gid, 1), *((e, e, 1) for e in user.groups), *_unused_ids(base, user.groups)
            ),
        }
    if spec.is_confined:
        # A capability counts only for files whose owner and group are both mapped. So root, which
        # the OCI runtime is while it prepares the container, overrides no colleague's permissions.
        root, last = (0, FIRST_ID, 1), FIRST_ID + 1
        groups = (root, (1, 1, FIRST_ID - 1), (last, last, ALL_IDS - last))
        return {
            "uidMappings": _mappings(root, (user.uid, user.uid, 1)),
            "gidMappings": _mappings(*groups),
        }
    if not (spec.first_id or spec.is_of_template):
        return {}
    ranges = id_ranges(spec.first_id) if spec.first_id else [(0, 0, ALL_IDS)]
    mapping = _mappings(*ranges)
    return {"uidMappings": mapping, "gidMappings": mapping}


def _unused_ids(base: int, taken: Sequence[int]) -> list[tuple[int, int, int]]:
    """Return ranges that map the ids from 1 on, but for the taken ones, to ids of nobody."""
    borders = [0, *sorted(each for each in taken if each < IDS), IDS]
    gaps = ((low + 1, high - low - 1) for low, high in itertools.pairwise(borders))
    return [(first, base + first, size) for first, size in gaps if size]


def _mappings(*ranges: tuple[int, int, int]) -> list[dict[str, int]]:
    return [{"containerID": inner, "hostID": outer, "size": size} for inner, outer, size in ranges]


def _resources(spec: ContainerSpec, limits: HostLimits) -> dict[str, Any]:
    resources: dict[str, Any] = {
        "devices": [
            CGROUP_DEVICES_DENIED,
            *(
                {"allow": True, "type": "c", "major": n.major, "minor": n.minor, "access": "rw"}
                for n in spec.devices
            ),
        ],
        "pids": {"limit": spec.pids_max or limits.pids_max},
    }
    if spec.memory_limit_bytes:
        resources["memory"] = {"limit": spec.memory_limit_bytes}
        if limits.pure_v2 and spec.ends_whole_at_limit and spec.profile != "template":
            resources["unified"] = {"memory.oom.group": "1"}
        if limits.swap_accounting:
            resources["memory"]["swap"] = spec.memory_limit_bytes
    if spec.cpu_limit:
        quota = max(1_000, round(spec.cpu_limit * CPU_PERIOD_US))
        resources["cpu"] = {"period": CPU_PERIOD_US, "quota": quota}
    if spec.cpu:
        shares = min(max(SHARES_MIN, round(spec.cpu * SHARES_PER_CORE)), SHARES_MAX)
        resources.setdefault("cpu", {})["shares"] = shares
        if limits.pure_v2:  # Each version of runc and crun converts shares in its own way.
            weight = min(max(WEIGHT_MIN, round(spec.cpu * WEIGHT_PER_CORE)), WEIGHT_MAX)
            resources.setdefault("unified", {})["cpu.weight"] = str(weight)
    return resources


def _rlimits(limits: HostLimits, profile: Profile, *, has_devices: bool) -> list[dict[str, Any]]:
    hard = min(limits.nofile_hard, NOFILE_HARD)
    # NCCL and RDMA pin their buffers.
    memlock = {"type": "RLIMIT_MEMLOCK", "soft": limits.memlock_max, "hard": limits.memlock_max}
    return [
        {"type": "RLIMIT_NOFILE", "soft": min(hard, NOFILE_SOFT), "hard": hard},
        {"type": "RLIMIT_CORE", "soft": 0, "hard": limits.core_max if profile == "login" else 0},
        *([memlock] if has_devices else []),
    ]
