"""Changes with whom a thing is shared, for the methods ``share`` and ``unshare`` of the SDK."""

from __future__ import annotations

import warnings
from typing import TYPE_CHECKING

from hostd.sdk.api import API, routes

if TYPE_CHECKING:
    from collections.abc import Sequence

    from hostd.sdk.client import Client


def change_sharing(
    client: Client, ref: str, who: Sequence[str], access: str, *, variables: bool = False
) -> None:
    """Set what some users or groups may do with a thing, and warn of what its owner should know."""
    body = {"grantees": list(who), "access": access, "with_variables": variables}
    for note in API(client).call(routes.change_sharing(ref, body=body), retry=True)["notes"]:
        warnings.warn(note, stacklevel=3)
