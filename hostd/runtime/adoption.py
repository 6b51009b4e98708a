"""A container of an earlier daemon, as ``Runtime`` goes on with it.

Its PID 1 is no child of this process: the end shows through its pidfd, the exit status through its
zombie or the pidfd (``spawn``). Output comes through the named pipes that it has open (``output``).
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from ipaddress import IPv4Address
from pathlib import Path

import msgspec
from msgspec.structs import replace

from hostd.runtime.container import Made
from hostd.runtime.logs.output import ContainerOutput
from hostd.runtime.network.netns import NetworkNamespace
from hostd.runtime.oci.rootfs import User
from hostd.runtime.spawn import Process
from hostd.runtime.spec import ContainerSpec, Profile
from hostd.runtime.sweep import Places


class KeptContainer(msgspec.Struct, frozen=True, kw_only=True):
    """What the next daemon must know. The environment is not here: it may hold secrets."""

    id: str
    pid: int
    user: User
    cwd: str
    profile: Profile
    netns: str
    address: str | None
    interface: str | None
    is_held: bool = False
    """The shim has its PID 1, running or as a zombie."""
    helper_pid: int = 0
    """Has its environment, which the PID 1 of a template's copy has not."""
    is_on_host_network: bool = False
    gang_hosts: tuple[str, ...] = ()
    pids_of: str = ""
    memory_limit_bytes: int | None = None
    """The daemon itself holds the memory of a unified GPU to this limit (``gpu_guard``)."""


def namespace_of(kept: KeptContainer) -> NetworkNamespace:
    """Its network."""
    address = IPv4Address(kept.address) if kept.address is not None else None
    return NetworkNamespace(
        Path(kept.netns), address, kept.interface, kept.is_on_host_network, kept.gang_hosts
    )


def is_alive(kept: KeptContainer, places: Places) -> bool:
    """Whether its PID 1 runs: nothing but a container's processes is ever in its control groups."""
    try:
        groups = places.tree.of_process(kept.pid, places.names.cgroup).paths
    except OSError:
        return False
    return bool(groups) and all(path.name == kept.id for path in groups)


def made_before(
    kept: KeptContainer, places: Places, open_output: Callable[[Path], ContainerOutput]
) -> tuple[ContainerSpec, Made]:
    """What a ``Container`` is made of.

    Raises:
        OSError: it has ended.
    """
    process = Process(kept.pid)
    try:
        environ = b""
        has_helper = kept.helper_pid and is_alive(replace(kept, pid=kept.helper_pid), places)
        with contextlib.suppress(ProcessLookupError):  # A zombie has none.
            environ = Path(
                f"/proc/{kept.helper_pid if has_helper else kept.pid}/environ"
            ).read_bytes()
        items = environ.decode(errors="surrogateescape").split("\0")
        cgroup = places.tree.of_process(kept.pid, places.names.cgroup)
        if kept.is_held and (not environ or not cgroup):  # A zombie has left its groups.
            cgroup = places.tree.named(places.names.cgroup, kept.id)
        elif not is_alive(kept, places):
            raise ProcessLookupError(kept.pid)
        made = Made(
            process=process,
            cgroup=cgroup,
            user=kept.user,
            address=namespace_of(kept).reached_at,
            output=open_output(places.bundles / kept.id),
            master=None,
            helper=Process(kept.helper_pid) if has_helper else None,
        )
    except BaseException:
        process.forget()
        raise
    spec = ContainerSpec(
        id=kept.id,
        rootfs=Path(),
        args=[],
        env=dict(item.split("=", 1) for item in items if "=" in item),
        cwd=kept.cwd,
        profile=kept.profile,
        outlives=True,
        is_held=kept.is_held,
        has_joined=bool(kept.helper_pid),
        pids_of=kept.pids_of,
        memory_limit_bytes=kept.memory_limit_bytes,
    )
    return spec, made
