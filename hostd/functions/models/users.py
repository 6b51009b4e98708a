"""Remembers which jobs and functions have asked a served model. Pure.

Times are on the wall clock.
"""

from __future__ import annotations

from collections import OrderedDict
from typing import Final

from hostd.scheduler.ledger import Allocation, Ledger
from hostd.scheduler.reclaim import ModelUse
from hostd.scheduler.request import AllocationRequest, Demand

SILENT_US: Final = 3_600_000_000
"""A container that has asked, and has then been silent for so long, uses the model no more."""
REMEMBERED_MAX: Final = 4_096


class Users:
    """The work that has asked one model. A new leader learns it from the next requests."""

    def __init__(self) -> None:
        self._asked: OrderedDict[str, tuple[AllocationRequest, int]] = OrderedDict()
        """For each container, its work and the time of its last request."""

    def note(self, caller: Allocation | None, now_us: int) -> bool:
        """Note a request, and return whether it is the work of a job or a function."""
        if caller is None or caller.request is None or caller.held.kind not in ("job", "function"):
            return False
        self._asked[caller.id] = caller.request, now_us
        self._asked.move_to_end(caller.id)
        if len(self._asked) > REMEMBERED_MAX:
            self._asked.popitem(last=False)
        return True

    def use(self, ledger: Ledger, now_us: int) -> ModelUse | None:
        """Return who uses the model at present; None if no job or function has ever asked it.

        The other tasks of a job that has asked are expected to ask too.
        """
        if not self._asked:
            return None
        jobs: set[str] = set()
        sweeps: dict[tuple[str, Demand], int] = {}
        for request, at_us in self._asked.values():
            if request.kind == "job":
                jobs.add(request.id)
                sweeps[request.owner, request.demand] = at_us

        def is_user(each: Allocation) -> bool:
            if each.id in self._asked:
                return now_us - self._asked[each.id][1] < SILENT_US
            return each.request is not None and each.request.id in jobs

        users = frozenset(key for key, each in ledger.allocations.items() if is_user(each))
        return ModelUse(users, sweeps)
