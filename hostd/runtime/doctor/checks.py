"""What a host can and lacks: the checks of ``hostd doctor``.

Each check looks at one thing and says what it found, why that matters and how to fix it; the last
one runs a container for real, in a temporary run directory beside that of a running daemon. Checks
change nothing that stays. They wait, so a daemon calls ``check_host`` in a thread.

    ok      as it should be
    info    good to know
    warn    works, but less well or less safely
    fail    hostd or its containers will not work
"""

from __future__ import annotations

import asyncio
import ctypes
import os
import platform
import re
import resource
import shutil
import tempfile
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Literal

from hostd.config import Config
from hostd.errors import ContainerStartError, Error
from hostd.fs.probe import WRITABLE_LAYERS_FIX, probe
from hostd.linux import kernel
from hostd.log import get_logger
from hostd.model import DoctorCheck
from hostd.runtime import syscalls
from hostd.runtime.cgroup import CgroupTree
from hostd.runtime.doctor.disk_checks import check_disk_weight, check_unused_disk
from hostd.runtime.doctor.firewall_checks import check_firewall, check_host_firewalls
from hostd.runtime.doctor.selftest import run_container, try_links
from hostd.runtime.gpu.gpus import check_gpus
from hostd.runtime.network.resolver import read_resolver
from hostd.runtime.network.site_network import check_site_network
from hostd.runtime.oci import advisories, gvisor_release
from hostd.runtime.oci.account_spec import why_not_confined
from hostd.runtime.oci.oci import find_program, find_programs, version_numbers
from hostd.runtime.saving.set_aside import check_unsaved
from hostd.runtime.volumes.host_directories import allowed_directories
from hostd.runtime.volumes.late_mounts import missing_mounts
from hostd.runtime.volumes.live.nfs_support import is_on_zfs, why_no_nfs
from hostd.runtime.volumes.real_paths import answers
from hostd.store.sqlite_version import require_sqlite

log = get_logger(__name__)

PYTHON_MIN = (3, 15)
KERNEL_MIN = (5, 10)
"""Overlays with ``volatile`` and descriptors of processes; openat2 came with 5.6."""


CONTROLLERS = frozenset({"cpu", "memory", "pids"})
DISK_FAIL, DISK_WARN = 0.05, 0.15
MEMORY_WARN_BYTES = 1 << 30
FILES_PER_CONTAINER = 16
"""Descriptors the daemon holds for one container: pipes, pidfd, sockets, its share of the rest."""

Status = Literal["ok", "warn", "fail", "info"]


def check_host(config: Config) -> list[DoctorCheck]:
    """All checks, in the order a person reads them; takes some 0.2 s."""
    return [_guarded(name, check, config) for name, check in CHECKS]


def _guarded(name: str, check: Callable[[Config], DoctorCheck], config: Config) -> DoctorCheck:
    try:
        return check(config)
    except (Error, OSError, ValueError) as error:
        log.debug("check ended with an error", check=name, exc_info=True)
        hint = error.hint if isinstance(error, Error) else None
        why = "no job can run like this" if hint else "the check itself could not be made"
        return _say(name, "fail", str(error), why=why, fix=hint or "")


def _say(name: str, status: Status, found: str, *, why: str = "", fix: str = "") -> DoctorCheck:
    return DoctorCheck(id=name, status=status, found=found, why=why, fix=fix)


def check_root(_: Config) -> DoctorCheck:
    """Only root can mount and make namespaces."""
    user = os.geteuid()
    if user == 0:
        return _say("root", "ok", "runs as root")
    why = "mounts, control groups and network namespaces need root"
    return _say("root", "fail", f"runs as uid {user}", why=why, fix="start hostd as root")


def check_python(_: Config) -> DoctorCheck:
    """The daemon's interpreter."""
    found = platform.python_version()
    if version_numbers(found) >= PYTHON_MIN:
        return _say("python", "ok", found)
    return _say(
        "python",
        "fail",
        found,
        why="the daemon needs Python 3.15 or newer",
        fix="install hostd from a bundle, which has its own Python",
    )


def check_sqlite(_: Config) -> DoctorCheck:
    """The SQLite of the daemon's interpreter."""
    return _say("sqlite", "ok", require_sqlite())


def check_nfs(config: Config) -> DoctorCheck:
    """Check that this host can share live volumes with others."""
    data_dir = config.data_dir.absolute()
    if not (lack := why_no_nfs(next(e for e in (data_dir, *data_dir.parents) if e.exists()))):
        if is_on_zfs(data_dir):
            why = "with OpenZFS from before 2026, a shared live volume can give 'Stale file handle'"
            fix = "update OpenZFS, or create live volumes with --one-host or on another --host"
            return _say("nfs", "info", f"{data_dir} is on ZFS", why=why, fix=fix)
        return _say("nfs", "ok", "live volumes can be shared with other hosts")
    why = "work that mounts a live volume of this host runs here, and it mounts no other host's"
    fix = "for several hosts, install the kernel's extra modules, and restart hostd"
    return _say("nfs", "info", lack, why=why, fix=fix if "kernel" in lack else "")


def check_kernel(_: Config) -> DoctorCheck:
    """The kernel's version."""
    found = platform.release()
    version = version_numbers(found)[:2]
    if version < KERNEL_MIN:
        why = f"needs Linux {_dotted(KERNEL_MIN)}: volatile overlays, pidfds"
        return _say("kernel", "fail", found, why=why, fix="use a newer kernel")
    if (imitated := kernel.imitated_version()) is not None:
        found += f", used as {_dotted(imitated)} ({kernel.SWITCH_VARIABLE})"
    if lacking := [each for each in kernel.WITH_COSTS if not each.is_expected()]:
        why = "; ".join(f"before Linux {_dotted(each.since)}, {each.cost}" for each in lacking)
        return _say("kernel", "info", found, why=f"{why} (docs/reference/kernels.md)")
    return _say("kernel", "ok", found)


def check_cgroups(_: Config) -> DoctorCheck:
    """Version and controllers of control groups."""
    tree = CgroupTree.read()
    found = f"{tree.version} ({', '.join(sorted(tree.controllers())) or 'no controllers'})"
    missing = CONTROLLERS - tree.controllers()
    if tree.version == "none":
        return _say(
            "cgroups",
            "fail",
            "not mounted",
            why="containers cannot be limited",
            fix="mount -t cgroup2 none /sys/fs/cgroup",
        )
    if missing:
        names = ", ".join(sorted(missing))
        return _say(
            "cgroups",
            "fail",
            f"{found}; missing: {names}",
            why="containers cannot be limited",
            fix="boot with cgroup_enable=memory swapaccount=1",
        )
    if tree.version != "v2":
        return _say(
            "cgroups",
            "warn",
            found,
            why="with version 1, a function whose child process is killed for memory may hang",
            fix="boot with systemd.unified_cgroup_hierarchy=1",
        )
    return _say("cgroups", "ok", found)


def check_fuse(_: Config) -> DoctorCheck:
    """The device that the file system server opens."""
    if os.access("/dev/fuse", os.R_OK | os.W_OK):
        return _say("fuse", "ok", "/dev/fuse can be opened")
    return _say(
        "fuse",
        "fail",
        "/dev/fuse is missing or closed",
        why="images and blobs are served through it",
        fix="modprobe fuse",
    )


def check_overlay(_: Config) -> DoctorCheck:
    """Mount an overlay as containers have it."""
    with tempfile.TemporaryDirectory(prefix="hostd-doctor-") as directory:
        top = Path(directory)
        syscalls.mount("tmpfs", top, "tmpfs", data="size=1m")
        try:
            for name in ("lower", "upper", "work", "root"):
                (top / name).mkdir()
            data = f"lowerdir={top}/lower,upperdir={top}/upper,workdir={top}/work,volatile"
            syscalls.mount("overlay", top / "root", "overlay", data=data)
            syscalls.unmount(top / "root")
        except OSError as error:
            return _say(
                "overlayfs",
                "fail",
                f"not mounted: {error.strerror}",
                why="every container's root is an overlay",
                fix="modprobe overlay; a container or an old kernel cannot host hostd",
            )
        finally:
            syscalls.unmount(top)
    return _say("overlayfs", "ok", "mounted")


def check_writable_layers(config: Config) -> DoctorCheck:
    """Check that overlayfs takes the data directory for what containers write."""
    name, place = "writable_layers", config.data_dir
    while not place.exists():
        place = place.parent
    with (
        tempfile.TemporaryDirectory(prefix="hostd-doctor-") as directory,
        tempfile.TemporaryDirectory(prefix=".hostd-doctor-", dir=place) as scratch,
    ):
        syscalls.mount("tmpfs", Path(directory), "tmpfs", data="size=4m")
        try:
            probe(Path(directory) / "probe", [Path(scratch)], wanted="fuse")
        except ContainerStartError:
            return _say(
                name,
                "warn",
                f"overlayfs takes no writable layer on the file system of {config.data_dir}",
                why=f"containers write to {config.run_dir} instead, which is usually in memory",
                fix=WRITABLE_LAYERS_FIX,
            )
        finally:
            syscalls.unmount(Path(directory))
    return _say(name, "ok", f"containers write below {config.data_dir}")


def check_images(config: Config) -> DoctorCheck:
    """Serve a tiny image as the daemon would; says which way, and why that one."""
    with tempfile.TemporaryDirectory(prefix="hostd-doctor-") as directory:
        top = Path(directory)
        syscalls.mount("tmpfs", top, "tmpfs", data="size=4m")
        try:
            (top / "scratch").mkdir()
            wanted, may_hide = config.fs.mode, config.fs.fuse_bypass
            found = probe(top / "probe", [top / "scratch"], wanted=wanted, may_hide=may_hide)
        finally:
            syscalls.unmount(top)
    if found.mode == "erofs":
        return _say("images", "ok", f"the kernel serves them (erofs): {found.why}")
    extra = "modprobe erofs (on Ubuntu first: apt install linux-modules-extra-$(uname -r))"
    if found.mode == "tmpfs":
        return _say(
            "images",
            "info",
            f"the kernel serves them from memory (tmpfs): {found.why}",
            why="each image takes 2 KiB of memory a file, and its first start some 30 µs a file",
            fix=extra,
        )
    slow = "of volumes and images that are not all here " if found.hidden else ""
    until = " until all of an image is here, then the kernel" if found.hidden else ""
    reason = re.sub(r" \(\S*lowerdir=\S*\)", "", found.why)  # The trial's own paths tell nothing.
    return _say(
        "images",
        "info",
        f"hostd-fs serves them (fuse){until}: {reason}",
        why=f"files {slow}are opened more slowly than by the kernel alone",
        fix=f"{extra}, or use Linux 6.5 or newer; fs.mode = auto",
    )


def check_oci(config: Config) -> DoctorCheck:
    """The OCI runtime and its known holes."""
    program = find_programs(config.runtime.oci)[0]
    found = f"{program.name} {program.version} at {program.path}"
    if not (lacking := advisories.open_in(program)):
        return _say("oci_runtime", "ok", found)
    why = "; ".join(f"it lacks the fix of {each.names}, {each.effect}" for each in lacking)
    if all(each.is_blocked for each in lacking):
        holes = " and ".join(each.names for each in lacking)
        found = f"{program.name} {program.version} (hostd blocks its {holes}) at {program.path}"
        return _say("oci_runtime", "info", found, why=why)
    fix = f"install {program.name} {lacking[-1].releases} or newer"
    return _say("oci_runtime", "warn", found, why=why, fix=fix)


def check_host_directories(config: Config) -> DoctorCheck:
    """Check that the listed directories are mounted, and that work in them can be confined."""
    entries = allowed_directories(config.runtime.host_directories)
    name = "host_directories"
    if not entries:
        return _say(name, "ok", "none are listed")
    if hung := [str(each.path) for each in entries if not answers(each.path)]:
        found = f"{', '.join(hung)} does not answer"
        return _say(name, "warn", found, why="work that uses it waits", fix="look at its server")
    if missing := missing_mounts([str(each.path) for each in entries]):
        found = f"{', '.join(missing)} is listed in /etc/fstab, but is not mounted"
        return _say(name, "warn", found, why="work that uses it waits", fix=f"mount {missing[0]}")
    if reason := why_not_confined(find_programs(config.runtime.oci)[0]):
        why = (
            "a user's work can create empty directories there as root (docs/reference/security.md)"
        )
        fix = "use Linux 5.12 or newer with user namespaces, and crun or runc 1.3"
        return _say(name, "warn", f"the OCI runtime is not confined: {reason}", why=why, fix=fix)
    if marked := [str(each.path) for each in entries if each.allows_root]:
        return _say(name, "info", f"every user's work is root in {', '.join(marked)}")
    return _say(name, "ok", "work uses them as its owner's Unix account")


def check_gvisor(_: Config) -> DoctorCheck:
    """What sandboxes run on, where it is installed."""
    if shutil.which("runsc") is None:
        why = "sandboxes share the host's kernel, as functions do"
        return _say("gvisor", "info", "not installed", why=why, fix="install the package runsc")
    program = find_program("runsc")
    found = f"runsc {program.version} at {program.path}"
    if gvisor_release.is_too_old(program.version):
        why = "`ls` of Debian 12 fails under it, so sandboxes use it only when they ask for it"
        return _say("gvisor", "warn", found, why=why, fix=gvisor_release.UPGRADE)
    return _say("gvisor", "ok", found)


def check_init(_: Config) -> DoctorCheck:
    """PID 1 of containers: it must not need libraries of the image."""
    path = shutil.which("catatonit")
    if path is None:
        return _say(
            "catatonit",
            "fail",
            "not installed",
            why="it is PID 1 of every container",
            fix="install the package catatonit",
        )
    if not is_static(Path(path)):
        return _say(
            "catatonit",
            "fail",
            f"{path} needs shared libraries",
            why="images may lack them",
            fix="install the distribution's catatonit, which is static",
        )
    if b"pause mode" not in Path(path).read_bytes():
        why = "sandboxes, shells and workspaces end as soon as they start"
        fix = "install catatonit 0.1.7 or newer, or hostd from a bundle"
        return _say("catatonit", "warn", f"{path} has no pause mode (-P)", why=why, fix=fix)
    return _say("catatonit", "ok", path)


def is_static(path: Path) -> bool:
    """Whether a 64-bit ELF program names no interpreter (elf(5): PT_INTERP is 3)."""
    with path.open("rb") as file:
        head = file.read(64)
        if head[:4] != b"\x7fELF" or head[4] != 2:
            return False
        offset = int.from_bytes(head[32:40], "little")
        size, count = (int.from_bytes(head[n : n + 2], "little") for n in (54, 56))
        file.seek(offset)
        table = file.read(size * count)
    kinds = [int.from_bytes(table[n : n + 4], "little") for n in range(0, len(table), size or 1)]
    return 3 not in kinds


def check_seccomp(_: Config) -> DoctorCheck:
    """The library with which OCI runtimes compile the list of system calls."""
    try:
        ctypes.CDLL("libseccomp.so.2")
    except OSError:
        return _say(
            "libseccomp",
            "warn",
            "libseccomp.so.2 is not there",
            why="most builds of runc and crun need it",
            fix="install libseccomp2",
        )
    actions = Path("/proc/sys/kernel/seccomp/actions_avail")
    if not actions.exists() or "errno" not in actions.read_text().split():
        return _say(
            "libseccomp",
            "fail",
            "the kernel has no seccomp filters",
            why="containers could make every system call",
            fix="use another kernel",
        )
    return _say("libseccomp", "ok", "present")


def check_links(_: Config) -> DoctorCheck:
    """Make a bridge and a veth pair in a namespace of their own."""
    with ThreadPoolExecutor(1) as thread:
        error = thread.submit(try_links).result()
    if error is not None:
        return _say(
            "links",
            "fail",
            f"{error.filename}: {error.strerror}",
            why="each container has a namespace and a veth pair in a bridge",
            fix="modprobe bridge veth",
        )
    return _say("links", "ok", "namespace, bridge and veth pair were made")


def check_dns(_: Config) -> DoctorCheck:
    """Whether there is a name server that containers can ask."""
    found = read_resolver()
    if found.servers:
        return _say("dns", "ok", ", ".join(str(server) for server in found.servers))
    if found.loopback is not None:
        return _say("dns", "ok", f"{found.loopback}, asked through the bridge")
    return _say(
        "dns",
        "warn",
        "/etc/resolv.conf names no IPv4 server",
        why="containers cannot look up names",
        fix="add a nameserver with an IPv4 address",
    )


def check_disk(config: Config) -> DoctorCheck:
    """Free space where blobs and containers' files go."""
    place = config.data_dir
    while not place.exists():
        place = place.parent
    usage = shutil.disk_usage(place)
    share = usage.free / usage.total if usage.total else 0.0
    found = f"{usage.free / 2**30:.1f} GiB free ({share:.0%}) below {config.data_dir}"
    fix = "free space (hostctl disk shows what takes it), or set data_dir to a larger disk"
    if share < DISK_FAIL:
        return _say("disk", "fail", found, why="images and containers cannot be written", fix=fix)
    if share < DISK_WARN:
        return _say("disk", "warn", found, why="builds will fail soon", fix=fix)
    return _say("disk", "ok", found)


def check_memory(_: Config) -> DoctorCheck:
    """The machine's memory."""
    total = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")
    found = f"{total / 2**30:.1f} GiB"
    if total < MEMORY_WARN_BYTES:
        return _say(
            "memory",
            "warn",
            found,
            why="hostd itself needs some 200 MiB",
            fix="use a machine with 2 GiB or more",
        )
    return _say("memory", "ok", found)


def check_files(config: Config) -> DoctorCheck:
    """How many files the daemon may open."""
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    needed = FILES_PER_CONTAINER * config.limits.containers_max
    found = "unlimited" if hard == resource.RLIM_INFINITY else str(hard)
    if hard != resource.RLIM_INFINITY and hard < needed:
        return _say(
            "open_files",
            "warn",
            found,
            why=f"{config.limits.containers_max} containers need some {needed}",
            fix="LimitNOFILE=1048576 in the service, or lower limits.containers_max",
        )
    return _say("open_files", "ok", found)


def check_container(config: Config) -> DoctorCheck:
    """Run a container that has nothing in it but the init."""
    init = shutil.which("catatonit")
    if init is None or os.geteuid() != 0:
        return _say("container", "fail", "not tried", why="root or catatonit is missing")
    took_ms = asyncio.run(run_container(config.runtime, Path(init)))
    return _say("container", "ok", f"one was made, ran and ended in {took_ms:.0f} ms")


def _dotted(version: Sequence[int]) -> str:
    return ".".join(str(n) for n in version)


CHECKS: tuple[tuple[str, Callable[[Config], DoctorCheck]], ...] = (
    ("root", check_root),
    ("python", check_python),
    ("sqlite", check_sqlite),
    ("kernel", check_kernel),
    ("nfs", check_nfs),
    ("cgroups", check_cgroups),
    ("fuse", check_fuse),
    ("overlayfs", check_overlay),
    ("writable_layers", check_writable_layers),
    ("images", check_images),
    ("oci_runtime", check_oci),
    ("host_directories", check_host_directories),
    ("gvisor", check_gvisor),
    ("catatonit", check_init),
    ("libseccomp", check_seccomp),
    ("nftables", check_firewall),
    ("links", check_links),
    ("forwarding", check_host_firewalls),
    ("dns", check_dns),
    ("site_network", lambda config: check_site_network(config, os.environ)),
    ("disk", check_disk),
    ("data_disk", check_unused_disk),
    ("disk_weight", check_disk_weight),
    ("unsaved", check_unsaved),
    ("memory", check_memory),
    ("gpus", lambda _: check_gpus()),
    ("open_files", check_files),
    ("container", check_container),
)
