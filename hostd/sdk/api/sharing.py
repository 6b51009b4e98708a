"""``share`` and ``unshare``, which everything that a person can own has in the same form."""

from __future__ import annotations

from hostd.sdk.twin import both

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence

    from hostd.sdk.client import Client


def change_sharing(
    client: Client, ref: str, who: Sequence[str], access: str, *, variables: bool = False
) -> None:
    """Set what some users or groups may do with a thing, and warn of what its owner should know."""
    import warnings

    from hostd.sdk.api import API, routes

    body = {"grantees": list(who), "access": access, "with_variables": variables}
    for note in API(client).call(routes.change_sharing(ref, body=body), retry=True)["notes"]:
        warnings.warn(note, stacklevel=3)


class Shareable:
    """Something that is its owner's until they share it."""

    __slots__ = ()

    def _shared_thing(self) -> tuple[Client, str]:
        """Return the client of the lab that has the thing, and the thing's id."""
        raise NotImplementedError

    @both
    def share(self, *who: str, change: bool = False) -> None:
        """Let these users and ``"@groups"`` read it, or the whole lab if none is named.

        Args:
            change: they may change it too.
        """
        change_sharing(*self._shared_thing(), who, "change" if change else "read")

    @both
    def unshare(self, *who: str) -> None:
        """End the sharing with these users and ``"@groups"``, or with everybody."""
        change_sharing(*self._shared_thing(), who, "none")
