"""What this release must know of the hosts that still run an earlier one."""

from __future__ import annotations

from typing import Final

from hostd.errors import VersionMismatchError
from hostd.model.upgrades import release_order

PREVIOUS_RELEASE: Final = "0.7.0"
"""Its running containers are adopted. docs/internals/running-containers.md lists their formats."""

_BLOB_SERVICES: Final = frozenset({"blob.have", "blob.read", "blob.chunks", "bulk.spare"})


def is_needed_for_upgrade(service: str, version: str) -> bool:
    """Return whether a host of this version fetches the new bundle through an ordinary service.

    Releases up to 0.7.0 lack ``upgrade.read``, and fetch the bundle as they fetch any blob.
    """
    return service in _BLOB_SERVICES and release_order(version) < (0, 8)


def require_adoptable(version: str) -> None:
    """Refuse to take the place of a running daemon whose containers would be lost.

    Raises:
        VersionMismatchError: the daemon is older than the previous release.
    """
    if version and release_order(version)[:2] < release_order(PREVIOUS_RELEASE)[:2]:
        raise VersionMismatchError(
            f"it cannot take over the running work of hostd {version}",
            hint=f"upgrade to {PREVIOUS_RELEASE} first, or stop hostd on all hosts and run"
            " install.sh on each",
        )
