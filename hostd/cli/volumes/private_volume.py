"""Finds or makes a volume that only the present user can read, for weights that are theirs."""

from __future__ import annotations

from typing import TYPE_CHECKING

from hostd.errors import PermissionDeniedError
from hostd.sdk.volumes import Volume

if TYPE_CHECKING:
    from hostd.cli.settings import Settings


def user_name(settings: Settings) -> str:
    """Return the name under which the lab knows the present user."""
    return str(settings.request("GET", "/api/v1/session")["name"])


def private_volume(settings: Settings, name: str, environment: str, user: str) -> Volume:
    """Return the user's volume of a name, which is made if it is missing.

    Raises:
        PermissionDeniedError: the name means a colleague's volume, or one that is shared.
    """
    wanted = {"kind": "volume", "name": name, "environment": environment}
    found = settings.change(
        "POST", "/api/v1/objects", {**wanted, "create": "if_missing", "is_private": True}
    )
    if found["owner"] != user:
        raise PermissionDeniedError(
            f"volume {name} belongs to {found['owner'] or 'everybody'}, and not to you",
            hint="its owner can rename it",
        )
    if not found["is_private"]:
        raise PermissionDeniedError(
            f"volume {name} is shared, so others could read these weights",
            hint=f"hostctl volume unshare {name}; you can share it again afterwards",
        )
    volume = Volume.from_name(name, environment_name=environment, client=settings.client())
    volume.hydrate()
    return volume
