"""What lets sandboxes outlive the daemon. The shim (``runtime/shim.py``) holds, by name:

    <sandbox>                       ``KeptSandbox`` in a file in memory, as it has secrets; PID 1
    <sandbox>/<command>             the command's journal
    <sandbox>/<command>/process     its streams and exit status, until it has ended
    <sandbox>/port-<n>, gate-<n>    listening sockets

A sandbox is kept from when it is ready, and anew with every change of its mounts, ports or policy.
"""

from __future__ import annotations

import os
from pathlib import Path

import msgspec

from hostd import libc
from hostd.agent.entry.journal import Journal, content, memory_file
from hostd.agent.entry.process import SandboxProcess
from hostd.ids import HostId, ImageId
from hostd.log import get_logger
from hostd.model import ImageConfig, SandboxRequest
from hostd.model.allocations import HeldAllocation
from hostd.runtime import Container, ContainerSpec, Runtime
from hostd.runtime.adoption import KeptContainer
from hostd.runtime.container import LastingProcess
from hostd.runtime.shim import HELD_CONTAINERS, Shim
from hostd.sandbox.mounts import KeptPlaces
from hostd.sandbox.policy import KeptPolicy

log = get_logger(__name__)


class KeptSandbox(msgspec.Struct, frozen=True, kw_only=True):
    """What the next daemon must know of a sandbox."""

    host_id: HostId
    """Whose state has its record."""
    container: KeptContainer
    spec: ContainerSpec
    request: SandboxRequest
    image: ImageId
    config: ImageConfig
    deadline_s: float
    """On the host's monotonic clock."""
    main: str
    """The id of its own command; empty: it has none."""
    places: KeptPlaces
    policy: KeptPolicy | None
    key: bytes
    gates: list[int]
    gpus: list[str] = []
    own_streams: frozenset[str] = frozenset()
    held: HeldAllocation | None = None
    """None: an older hostd started it."""


def keep(shim: Shim, kept: KeptSandbox) -> None:
    """Let the next daemon find a sandbox whose container runs."""
    fds = [memory_file(msgspec.msgpack.encode(kept, enc_hook=os.fspath))]
    try:
        fds.append(libc.pidfd_open(kept.container.pid))
        shim.hold(kept.container.id, fds)
    except ProcessLookupError:
        pass  # It has just ended.
    finally:
        for fd in fds:
            os.close(fd)


def find_sandboxes(runtime: Runtime, host_id: HostId) -> list[KeptSandbox]:
    """Those of an earlier daemon that may still run; before ``Runtime.start``, blocking."""
    shim, found = runtime.shim, {}
    shim.find()
    for name in [name for name in shim.found if "/" not in name]:
        try:
            data = content(shim.found[name].fds[0])
            kept = msgspec.msgpack.decode(data, type=KeptSandbox, dec_hook=lambda _, at: Path(at))
        except msgspec.DecodeError as error:
            log.warning("a sandbox cannot go on", sandbox=name, why=str(error))
            continue
        if kept.host_id == host_id:
            found[name] = kept
            if kept.container.address and kept.policy and (limit := kept.policy.limit):
                runtime.network.keep_limit(kept.container.address, limit)
    for name in [name for name in shim.found if name.partition("/")[0] not in found]:
        if not name.startswith(HELD_CONTAINERS):
            shim.forget(name)
    return list(found.values())


def adopt_processes(shim: Shim, container: Container) -> list[SandboxProcess]:
    """Take a sandbox out of what the shim had; its commands, oldest first."""
    for fd in shim.found.pop(container.id).fds:
        os.close(fd)
    names = [n for n in shim.found if n.startswith(f"{container.id}/pr-") and n.count("/") == 1]
    return [
        SandboxProcess(
            Journal(shim.found.pop(name).fds[0]),
            LastingProcess.adopt(shim, f"{name}/process", container),
        )
        for name in names
    ]
