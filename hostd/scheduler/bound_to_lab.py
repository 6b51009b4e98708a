"""Which work never runs on a cloud instance, whatever it wishes. Pure."""

from __future__ import annotations

from collections.abc import Iterable

from hostd.errors import InvalidError
from hostd.model import FunctionSpec, HostMount, Mount, SandboxRequest
from hostd.model.cloud import CloudMode
from hostd.scheduler.request import NO_CLOUD, CloudWish


def cloud_mode(asked: CloudMode, mounts: Iterable[Mount]) -> CloudMode:
    """Of a job or shell; InvalidError if it needs the lab and is for the cloud only."""
    return "never" if _is_bound(asked, _directory(mounts)) else asked


def wish_of(work: FunctionSpec | SandboxRequest, *, is_restored: bool = False) -> CloudWish:
    """Of a function or sandbox; InvalidError if it needs the lab and is for the cloud only.

    Args:
        is_restored: it goes on from a snapshot of its memory.
    """
    need, allows_spot = _directory(work.mounts), True
    if isinstance(work, FunctionSpec):
        allows_spot = not work.nonpreemptible
    elif work.tunnels:
        need = "ports that are open to the outside"
    elif work.memory_snapshots or is_restored:
        need = "snapshots of its memory"
    if _is_bound(cloud := work.cloud or "auto", need):
        return NO_CLOUD
    return CloudWish(cloud, tuple(work.regions or ()), allows_spot)


def _directory(mounts: Iterable[Mount]) -> str:
    paths = (each.host_path for each in mounts if isinstance(each, HostMount))
    return next((f"the host's directory {path}" for path in paths), "")


def _is_bound(cloud: str, need: str) -> bool:
    if need and cloud == "only":
        raise InvalidError(
            f"work with {need} cannot run only in the cloud: instances do not have that",
            hint="let it run in the lab, or do without; a volume goes wherever its work does",
        )
    return bool(need)
