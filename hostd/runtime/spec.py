"""What a container is asked to be, and what it was when it ended.

Pure records: everything that the launcher, the builder and the shell say about a container before
it exists (``ContainerSpec``), how its output is handed on (``OutputSink``), what it uses now
(``Usage``) and how it ended (``ContainerExit``).
"""

from __future__ import annotations

import signal
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Literal, Protocol

from hostd.errors import Error
from hostd.runtime.spawn import Process, Stdio

LIB_TARGET = "/run/hostd/lib"
"""Containers have the runner and the SDK here."""
IMPORT_DIRECTORY = "path"
"""This directory below ``LIB_TARGET`` is on PYTHONPATH, before an image's packages. Its module
``hostd`` moves the search for the SDK and its libraries behind them."""
MODAL_DIRECTORY = "path-as-modal"
"""This one has the module ``modal``. It is on the PYTHONPATH of a job with HOSTD_AS_MODAL=1."""

HOST_FILES = ("/etc/hosts", "/etc/hostname")
NAME_FILES = (*HOST_FILES, "/etc/resolv.conf")
"""As a mount, the last one follows the host's name servers."""

Profile = Literal["function", "build", "shell", "template", "login", "sandbox", "tracer"]
Isolation = Literal["oci", "gvisor"]
NetworkMode = Literal["bridge", "none", "host"]


@dataclass(frozen=True, slots=True, kw_only=True)
class BindMount:
    """A file or directory of the host that appears in the container."""

    source: Path
    target: str
    read_only: bool = True
    follows: bool = False
    """What the host mounts below the source later appears as well."""
    has_submounts: bool = False
    """The container must get the mounts below the source too."""
    may_block: bool = False
    """The source is a directory whose server may be away."""
    shares_locks: bool = False
    """The source is a versioned volume whose locks reach the daemon (``volumes/locks/``)."""

    def is_directory(self) -> bool:
        """Return whether the source is a directory, without waiting for a server."""
        return self.may_block or self.source.is_dir()


@dataclass(frozen=True, slots=True, kw_only=True)
class TmpfsMount:
    """An empty directory in memory, which ends with the container."""

    target: str
    size_bytes: int = 0
    """0: the kernel's limit, half of the machine's memory."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DeviceNode:
    """A character device that a container may use, besides the usual ones."""

    path: str
    major: int
    minor: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Joined:
    """The child of a template (``fork``): the PID 1 of a container, and paths of its namespaces."""

    init: Process
    user: str
    pid: str
    template_pid: int


@dataclass(frozen=True, slots=True, kw_only=True)
class ContainerSpec:
    """Everything that must be known to start a container.

    Args:
        id: unique on this host; becomes part of paths, so ``[a-z0-9-]`` only.
        rootfs: a mounted, writable root; the caller unmounts it after ``Container.delete``.
        args: the program and its arguments; found through PATH in the container.
        env: the whole environment; PATH, HOME and TERM are added when absent.
        sized_env: the part of ``env`` that hostd has derived from its cores and GPUs.
        secrets: the variables whose values are hidden in its output.
        cwd: absolute; made when absent.
        init_cwd: of the first process, if ``cwd`` is for ``Container.exec`` only.
        user: ``name`` or ``uid``, optionally ``:group``; names are looked up in the rootfs.
        groups: supplementary ones, in place of those that the rootfs gives the user.
        account: the name of the host's Unix account whose ids ``user`` has (``account_spec``).
        is_confined: it has a user namespace in which only the account's uid is mapped, so that the
            OCI runtime cannot override permissions when it follows a path into a host directory.
            ``Runtime.create`` sets this for an account wherever the host can do it.
        account_is_root: a confined container shows the account as its root, and has further ids
            for the users that packages bring. They are nobody's on the host.
        subordinate_id: the host's id at which those further ids begin.
        has_driver: the files of the GPUs' driver are among its mounts and in its root already.
        has_host_system: its ``/usr`` is the host's, which has the GPUs' driver already.
        mounts: in the order given; targets are absolute and made when absent.
        placed: paths of the rootfs that the host wrote for this container: no part of a layer.
        own_files: those of ``NAME_FILES`` that are written into the rootfs, where the container
            can change them. A writable mount would let it fill the run directory.
        devices: of the host's, such as GPUs; open to every user of the container, which may then
            lock any amount of memory.
        cpu: cores that were asked for: its weight when cores are short. None: that of one core.
        cpu_limit: in cores; None: no limit.
        memory_limit_bytes: the kernel kills at this limit; swap is not added to it.
        ends_whole_at_limit: with cgroup v2, the kernel kills all of its processes at that limit,
            and not only the largest. A function's call would otherwise wait for a dead child.
        pids_max: processes and threads; None: the host's ``runtime.pids_max``.
        network: ``bridge``: own address, internet through NAT; ``none``: a loopback device only;
            ``host``: the host's own, without any limit.
        network_of: the id of a running container whose network namespace it shares.
        pids_of: the id of a running container whose PID namespace it shares, and its user namespace
            if it has one. Its init is then not PID 1, so it is ended through its control groups.
        names: more lines of ``/etc/hosts``: names with their addresses.
        opened: IPv4 addresses in closed ranges that this container may reach all the same: the
            site's proxy and package mirrors for a build step. Never link-local ones.
        isolation: ``gvisor``: a kernel of its own between its programs and this host's
            (``Runtime.has_gvisor``).
        first_id: of the host's user and group ids that are the container's (``id_ranges``). It
            then has a user namespace, and its root is nobody on this host; the rootfs must show
            files with these owners (``fs``). 0: its ids are the host's.
        profile: chooses capabilities, the seccomp list and whether setuid works (``build``).
            ``login`` leaves a Unix user of the host the system calls that a login there has.
            ``tracer`` may read the memory of all processes in its PID namespace.
        is_set_apart: it is a sandbox with a user namespace or gVisor, and gets more ``rights``.
        tty: rows and columns of a terminal; output then comes through ``Container.terminal``.
        init: run catatonit as PID 1, which collects zombies and forwards signals.
        stdin: what the program reads; None: nothing.
        stdio: descriptors for its streams, in place of ``stdin`` and the output sink.
        follows: what the host mounts below the rootfs later appears in it (``live_mount``).
        outlives: it goes on when the daemon is gone, and the next one finds it (``Runtime.adopt``).
        is_held: with ``outlives``: the shim keeps its exit status and its last output, so that it
            may also end meanwhile.
        joins: it is made around this process, and ``args`` only keep it open for the OCI runtime.
        has_joined: an earlier daemon has made it with ``joins``.
        traps_locks: its lock calls go through the lock trap. ``Runtime.create`` sets this if a
            mount needs it, wherever the host can do it.
    """

    id: str
    rootfs: Path
    args: Sequence[str]
    env: Mapping[str, str] = field(default_factory=dict)
    sized_env: Mapping[str, str] | None = None
    secrets: Mapping[str, str] = field(default_factory=dict)
    cwd: str = "/"
    init_cwd: str = ""
    user: str = ""
    groups: Sequence[int] = ()
    account: str = ""
    is_confined: bool = False
    account_is_root: bool = False
    subordinate_id: int = 0
    has_driver: bool = False
    has_host_system: bool = False
    hostname: str = ""
    mounts: Sequence[BindMount] = ()
    tmpfs: Sequence[TmpfsMount] = ()
    placed: Sequence[str] = ()
    own_files: Sequence[str] = ()
    devices: Sequence[DeviceNode] = ()
    cpu: float | None = None
    cpu_limit: float | None = None
    memory_limit_bytes: int | None = None
    ends_whole_at_limit: bool = False
    pids_max: int | None = None
    network: NetworkMode = "bridge"
    network_of: str = ""
    pids_of: str = ""
    names: Mapping[str, str] = field(default_factory=dict)
    opened: Sequence[str] = ()
    isolation: Isolation = "oci"
    first_id: int = 0
    profile: Profile = "function"
    is_set_apart: bool = False
    tty: tuple[int, int] | None = None
    init: bool = True
    stdin: bytes | None = None
    stdio: Stdio | None = None
    outlives: bool = False
    is_held: bool = False
    follows: bool = False
    joins: Joined | None = None
    has_joined: bool = False
    traps_locks: bool = False

    @property
    def rights(self) -> Profile:
        """The profile that chooses its capabilities and its seccomp list."""
        return "sandbox" if self.is_set_apart else self.profile

    @property
    def is_of_template(self) -> bool:
        """Whether it is in a template's user namespace, which maps every id to itself."""
        return self.profile == "template" or self.joins is not None or self.has_joined

    @property
    def has_own_ids(self) -> bool:
        """Return whether it has a user namespace of its own around a prepared network namespace."""
        return bool(self.first_id or self.is_confined) and not self.is_of_template

    @property
    def needs_device_nodes(self) -> bool:
        """Return whether hostd makes its devices, because the host's may be closed to its user."""
        return bool(self.devices) and (self.is_of_template or self.is_confined)

    @property
    def node_name(self) -> str:
        """What ``hostname`` prints in it."""
        return self.hostname or default_hostname(self.id)


class OutputSink(Protocol):
    """Takes what a container writes, line by line, on the event loop; must not wait.

    A sink may also have a method ``is_full``. While that returns True, the container is not read.
    """

    def line(self, stream: str, text: bytes, at_us: int) -> None:
        """One line without its newline.

        Args:
            stream: ``stdout``, ``stderr``, or ``system`` for notes of hostd itself.
            text: at most 64 KiB; longer lines come in pieces.
            at_us: wall clock when it was read.
        """
        ...


class Silence:
    """An output sink for what nobody wants to read."""

    def line(self, stream: str, text: bytes, at_us: int) -> None:
        """Drop a line."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Usage:
    """What a container uses now; figures that the kernel does not give are 0."""

    memory_bytes: int = 0
    peak_bytes: int = 0
    cpu_s: float = 0.0
    pids: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class ContainerExit:
    """How PID 1 of a container ended.

    With an init, a program that a signal killed shows as ``exit_code`` 128 + n, as in a shell;
    without one as ``signal``. ``oom`` is true when the kernel killed a process of the container at
    its memory limit and the container did not end with status 0.
    """

    exit_code: int | None
    signal: int | None
    oom: bool = False
    peak_bytes: int = 0
    cpu_s: float = 0.0
    system_s: float = 0.0
    """The part of ``cpu_s`` that was spent in the kernel."""
    oom_kills: int = 0
    """So many of its processes were killed for lack of memory, whatever its status is."""
    is_host_oom: bool = False
    """With ``oom``: the host ran short, the container was within its limit."""
    shortage: Error | None = None
    """hostd killed it, since the host ran short of disk space."""

    @property
    def status(self) -> int:
        """As a shell gives it: the exit code, or 128 + the signal's number."""
        if self.exit_code is not None:
            return self.exit_code
        return 128 + (self.signal or 0)

    def describe_kills(self) -> str:
        """Return the clause on ``oom_kills``."""
        return f"the kernel killed {self.oom_kills} of its processes for lack of memory"

    def describe(self) -> str:
        """For people: ``exited with status 3``, ``killed by SIGKILL (status 137)``, …"""
        if self.shortage is not None:
            return f"was killed because {self.shortage.text}"
        if self.is_host_oom:
            return f"was killed because its host ran out of memory (peak {self.peak_bytes} bytes)"
        if self.oom:
            return f"killed by the kernel at its memory limit (peak {self.peak_bytes} bytes)"
        number = self.signal
        if number is None and self.status > 128:
            number = self.status - 128
        if number is None:
            return f"exited with status {self.status}"
        try:
            name = signal.Signals(number).name
        except ValueError:
            return f"exited with status {self.status}"
        return f"killed by {name} (status {self.status})"


def default_hostname(container_id: str) -> str:
    """Return the host name of a container that was given none."""
    return container_id[-12:]
