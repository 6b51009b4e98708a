"""What hostd asks of a cloud, in terms that EC2 and GCE share."""

from __future__ import annotations

from typing import Literal, Protocol

from hostd import errors
from hostd.model.cloud import Finding, Instance, LaunchRequest, Offer

RefusalKind = Literal["no_capacity", "quota", "unverified", "throttled", "setup", "unknown"]
"""After ``unknown`` the request may have been carried out; after the others it has not.
``unverified``: the cloud is still checking a new account, or its first use of a region."""


class CloudError(errors.Error):
    """A cloud's refusal in its own words, or the lack of an answer."""

    def __init__(
        self, kind: RefusalKind, message: str, *, hint: str | None = None, cause: str = ""
    ) -> None:
        super().__init__(message, hint=hint)
        self.kind = kind
        self.cause = cause
        """The cloud's own code for it."""


class Provider(Protocol):
    """One pool's cloud. Each call ends within a bound, and fails with ``CloudError`` alone."""

    async def offers(self) -> tuple[Offer, ...]:
        """Each of the pool's machine types in each zone that has it."""

    async def launch(self, request: LaunchRequest) -> Instance:
        """Make the instance. The same request again gives the same instance."""

    async def list(self) -> tuple[Instance, ...]:
        """All instances of the pool's region that bear the cluster's tag; never a part of them."""

    async def terminate(self, instance: Instance) -> None:
        """Ask for its end, disks included. One that does not exist is no error."""

    async def console(self, instance: Instance) -> str:
        """The end of what it wrote to its serial console."""

    async def check(self) -> tuple[Finding, ...]:
        """What would stop a launch, as far as the cloud tells without one."""

    async def close(self) -> None:
        """Free its connections."""


class Account(Provider, Protocol):
    """A provider, with what administrators ask of it once."""

    async def open_firewall(self) -> str:
        """Make the pool's own firewall rules, or bring them up to date; gives ``Pool.firewall``.

        Rules that the administrator named are left as they are.
        """

    async def make_image(self, instance: Instance, offer: Offer) -> str:
        """Save the disk of a running instance as the image that ``offers`` prefers from then on."""
