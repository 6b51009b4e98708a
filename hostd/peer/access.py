"""Who may open which service between hosts.

Members and workers hold the cluster's keys, so they may open every service. A guest may open only
those that name it here. A test fails when a daemon offers a service that has no line.

A host of another release may open only the services of the upgrade. Their messages and the hello
are all that two releases must have in common, so they may only gain fields that have defaults.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import Flag, auto

from hostd import __version__
from hostd.errors import ConnectionError, PermissionDeniedError
from hostd.ids import HostId, is_guest
from hostd.migrations.running_hosts import is_needed_for_upgrade


class Caller(Flag):
    """Who opens a channel."""

    LAB = auto()
    """A member or a worker."""
    GUEST = auto()
    """A guest, on a host of the lab."""
    NEIGHBOUR = auto()
    """A guest, on another guest."""


_LAB, _GUEST = Caller.LAB, Caller.LAB | Caller.GUEST
_ALL = _GUEST | Caller.NEIGHBOUR

SERVICES: Mapping[str, Caller] = {
    # Content, for whoever knows its hash. Bulk connections carry what ``blob.read`` does, only.
    "blob.chunks": _ALL,
    "blob.have": _ALL,
    "blob.read": _ALL,
    "image.manifest": _ALL,
    "site.claim": Caller.LAB | Caller.NEIGHBOUR,
    "external.manifest": _GUEST,
    "external.read": _GUEST,
    "external.sign": _GUEST,
    "blob.keep": _GUEST,
    "blob.verify": _GUEST,
    "bulk.spare": _GUEST,
    "upgrade.read": _GUEST,
    "traces.find": _GUEST,
    "traces.record": _GUEST,
    "traces.related": _GUEST,
    # Checked against what is placed on the guest (``control/access/guest_requests.py``).
    "guest.request": _GUEST,
    # A guest may send the logs of its own attempts only (``agent/logs/holder.py``).
    "logs.keep": _GUEST,
    # The API's socket for containers, where each request needs a credential.
    "guest.api": _GUEST,
    # Needs the random key that came with a container's input.
    "web.take": _GUEST,
    "access.holds": _LAB,
    "build.place": _LAB,
    "cloud.credentials": _LAB,  # And there for members only.
    "cloud.dismiss": _LAB,
    "cloud.lease": _LAB,
    "cloud.notice": _LAB,
    "calls.records": _LAB,
    "cloud.probe": _LAB,
    "cloud.seal": _LAB,
    "container.claim": _LAB,
    "container.run": _LAB,
    "content.bring": _LAB,
    "content.stage": _LAB,
    "gpu.order": _LAB,
    "host.account": _LAB,
    "host.admit": _LAB,
    "host.changed": _LAB,
    "host.directories": _LAB,
    "host.hello": _LAB,
    "host.leave": _LAB,
    "host.renew": _LAB,
    "disk.owners": _LAB,
    "host.report": _LAB,
    "jobs.rank": _LAB,
    "jobs.results": _LAB,
    "jobs.wake": _LAB,
    "logs.read": _LAB,
    "meter.curves": _LAB,
    "meter.load": _LAB,
    "models.answer": _LAB,
    "models.find": _LAB,
    "relay.connect": _LAB,
    "site.neighbours": _LAB,
    "slurm.image": _LAB,
    "slurm.signal": _LAB,
    "slurm.view": _LAB,
    "storage.busy": _LAB,
    "storage.confirm": _LAB,
    "storage.count_soon": _LAB,
    "storage.find": _LAB,
    "storage.findings": _LAB,
    "storage.handed_over": _LAB,
    "storage.in_use": _LAB,
    "storage.list": _LAB,
    "storage.moved": _LAB,
    "storage.needs": _LAB,
    "storage.read_needs": _LAB,
    "storage.replaced": _LAB,
    "storage.stream": _LAB,
    "storage.summary": _LAB,
    "storage.take": _LAB,
    "store.frames": _LAB,
    "store.snapshot": _LAB,
    "upgrade.bundle": _LAB,
    "upgrade.change": _LAB,
    "upgrade.install": _LAB,
    "upgrade.tell": _LAB,
    "upload.admit": _LAB,
    "upload.room": _LAB,
    "volume.commits": _LAB,
    "volume.live": _LAB,
    "volume.lock": _LAB,
    "volume.users": _LAB,
    "web.admit": _LAB,
    "web.admit_model": _LAB,
    "web.call": _LAB,
    "web.find_model": _LAB,
    "web.holds": _LAB,
    "web.model_engines": _LAB,
    "web.opens": _LAB,
    "workspace.copying": _LAB,
    "workspace.save": _LAB,
    "workspace.snapshot": _LAB,
}


def check_access(caller: HostId, service: str, here: HostId) -> None:
    """Refuse a host that may not open a service of this one.

    Raises:
        PermissionDeniedError: it is a guest, and the service is not for it or has no line.
    """
    role = Caller.LAB
    if is_guest(caller):
        role = Caller.NEIGHBOUR if is_guest(here) else Caller.GUEST
    if role not in SERVICES.get(service, _LAB):
        raise PermissionDeniedError(f"guest {caller} may not open {service:.80} on host {here}")


def is_of_upgrade(service: str) -> bool:
    """Return whether hosts of different releases offer a service to each other.

    A cloud instance would power itself off during its upgrade if its lease were not renewed.
    """
    return service.startswith("upgrade.") or service == "cloud.lease"


def check_other_release(version: str, service: str, here: HostId) -> None:
    """Refuse a host of another release all but its upgrade.

    Raises:
        ConnectionError: the caller shall act as if this host were away, and keep its containers.
    """
    if not (is_of_upgrade(service) or is_needed_for_upgrade(service, version)):
        raise ConnectionError(f"host {here} runs hostd {__version__}, and not {version:.40}")
