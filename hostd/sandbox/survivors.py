"""The private part of a sandbox's saved state (``agent/saved_state.py``); it has secrets.

A sandbox is saved from when it is ready, and anew with every change of its mounts, ports or policy.
"""

from __future__ import annotations

from pathlib import Path

import msgspec

from hostd.agent.saved_state import SavedStates
from hostd.ids import HostId, ImageId
from hostd.log import get_logger
from hostd.model import ImageConfig, SandboxRequest
from hostd.runtime import ContainerSpec, Runtime
from hostd.runtime.adoption import KeptContainer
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
    own_streams: frozenset[str] = frozenset()


def find_sandboxes(saved: SavedStates, runtime: Runtime, host_id: HostId) -> dict[str, KeptSandbox]:
    """Return those of an earlier daemon, and keep their limits; before ``Runtime.start``."""
    found = {}
    for name in [each for each in runtime.shim.found if each.startswith("sb-") and "/" not in each]:
        try:
            data = saved.read_private(name)
            kept = msgspec.msgpack.decode(data, type=KeptSandbox, dec_hook=lambda _, at: Path(at))
        except msgspec.DecodeError as error:
            log.warning("a sandbox cannot go on", sandbox=name, why=str(error))
            continue
        if kept.host_id == host_id:
            found[name] = kept
            if kept.container.address and kept.policy:
                runtime.network.keep_limit(kept.container.address, kept.policy.limit)
    return found
