"""Applies the rule of ``private_data.py`` to the requests of the queue."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace

from hostd.errors import NoCapacityError
from hostd.scheduler import feasible, private_data
from hostd.scheduler.ledger import Host
from hostd.scheduler.private_data import UNREAD, PrivateData, Withheld
from hostd.scheduler.request import AllocationRequest


class PrivateFit:
    """Holds what the leader has read about the private data of waiting work."""

    def __init__(self) -> None:
        self.answers: Mapping[PrivateData, Withheld | None] = {}
        """None lets the work go to rented machines."""
        self.on_unread: Callable[[], None] = lambda: None
        """This is called when a request needs an answer that is missing."""

    def fitted(self, request: AllocationRequest, *, has_rented: bool) -> AllocationRequest:
        """Return the request with its ``withheld``. Without an answer, it stays in the lab."""
        withheld = self.known(request.private, UNREAD) if has_rented else None
        if withheld == UNREAD and request.private not in self.answers:
            self.on_unread()
        return request if withheld == request.withheld else replace(request, withheld=withheld)

    def known(self, data: PrivateData | None, unread: Withheld | None = None) -> Withheld | None:
        """Return why some data is withheld, or ``unread`` while the answer is missing."""
        if data is None:
            return None
        if data.needs_reading:
            return self.answers.get(data, unread)
        return private_data.without_word(data)


def to_read(requests: Iterable[AllocationRequest]) -> set[PrivateData]:
    """Return the private data about which only the state can decide."""
    return {each.private for each in requests if each.private and each.private.needs_reading}


def in_words(withheld: Withheld, free: AllocationRequest, rented: Iterable[Host]) -> str:
    """Name a rented machine that could run a waiting request, and say how its owner allows that.

    Args:
        free: the request as it would be placed without its private data.
    """
    if (machine := _able(withheld, free, rented)) is None:
        return ""
    job_id = free.id if free.kind == "job" else ""
    remedy = private_data.remedy(withheld, machine, free.kind, job_id)
    return "; ".join(filter(None, (private_data.reason(withheld, machine), remedy)))


def refusal(
    withheld: Withheld, free: AllocationRequest, rented: Iterable[Host]
) -> NoCapacityError | None:
    """Return the error for new work that no other host than a rented machine could run."""
    if (machine := _able(withheld, free, rented)) is None:
        return None
    return NoCapacityError(
        f"{free.title} fits on no other host, and {private_data.reason(withheld, machine)}",
        hint=private_data.remedy(withheld, machine, free.kind),
    )


def _able(withheld: Withheld, free: AllocationRequest, rented: Iterable[Host]) -> str | None:
    for host in rented:
        is_meant = host.id != withheld.but_on and feasible.matches(free.constraints, host)
        if is_meant and feasible.fits(free.shape, host.capacity):
            return host.name
    return None
