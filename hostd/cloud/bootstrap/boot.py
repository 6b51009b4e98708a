"""What the leader's controller needs to make a host of an instance, and to keep it alive."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Literal, Protocol

from hostd import errors
from hostd.ids import HostId
from hostd.model.cloud import Finding, Offer, Pool, ProviderName

Step = Literal["sshd", "send", "install", "self_test", "admit", "start", "connect"]
"""Of a bootstrap, in their order. ``sshd`` is the wait for the machine to boot; a baked image
needs no ``send`` and ``install``."""
SWITCH_EVERY_S = 5
"""An instance powers off at most so long after its lease has ended."""


class BootError(errors.Error):
    """The instance is of no use, and a repetition would not change that: terminate it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Target:
    """An instance that is to become a host."""

    launch_id: str
    host_id: HostId
    """Chosen before the bootstrap, so that a repetition admits the same host."""
    pool: Pool
    offer: Offer
    keys: str = field(repr=False)
    public_address: str
    private_address: str
    ends_at_us: int
    """The end of its lifetime, and so of its certificate."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Notice:
    """The cloud is about to take a spot instance back."""

    left_s: float
    text: str


class Boot(Protocol):
    """The lab's way into its instances."""

    def check(self, offers: tuple[Offer, ...]) -> tuple[Finding, ...]:
        """How hostd would get onto such machines; nothing is launched after an ``error``."""

    def new_keys(self) -> str:
        """The secret of one launch: seal it in the row, and drop it when the host is ready."""

    def user_data(self, keys: str, *, ssh_port: int, lease_s: float) -> str:
        """The script that an instance runs first. It holds one of the keys: seal it too.

        The first lease begins when it runs, and is not renewed before ``bootstrap`` has returned.
        """

    async def bootstrap(self, target: Target, on_step: Callable[[Step], None]) -> None:
        """Return when the host is connected, after its self-test, and its sshd has ended.

        It waits for the sshd and dials again when a connection is lost, for ever: the caller sets
        the deadline, and cancels. Another leader may call it again, however far it has come.

        Raises:
            BootError: a step failed; the message has its last words.
        """

    async def prepare_image(self, target: Target, on_step: Callable[[Step], None]) -> None:
        """Install and test hostd, and leave a disk that is fit for an image: no key, no identity.

        It waits and fails as ``bootstrap`` does, but can succeed only once: the sshd ends.
        """

    async def measure_link(self, target: Target) -> float:
        """Return the bytes a second from the lab to a new host, which learns the rate back.

        Raises:
            Error: it did not answer in time.
        """

    async def renew(self, host_id: HostId, lease_s: float) -> None:
        """Let the instance live for so long from now, and no longer. 0 powers it off.

        Raises:
            Error: it was not reached within a few seconds, so either lease may hold.
        """

    async def notice(self, host_id: HostId, provider: ProviderName) -> Notice | None:
        """Have a spot instance ask its metadata service; call it every 2 s or so.

        Raises:
            Error: it or the service was not reached within a few seconds.
        """
