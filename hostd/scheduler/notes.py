"""What the owner of a new job is told at submission about shares and caps. Pure."""

from __future__ import annotations

from hostd.scheduler.ledger import Ledger
from hostd.scheduler.queue import Queue
from hostd.scheduler.reasons import unit_of
from hostd.scheduler.request import AllocationRequest
from hostd.scheduler.resources import amount
from hostd.scheduler.rules import Caps, Rules
from hostd.scheduler.shares import Shares

GOES_ON = "it then goes on from its files, so let it save checkpoints"


def notes_for(request: AllocationRequest, queue: Queue, ledger: Ledger, rules: Rules) -> list[str]:
    """Sentences about a request, which may be in the queue already."""
    _, cap = Caps(rules, ledger.gpus_held, ledger.size).allowed(request)
    notes = [f"a cap holds it back for now: {cap}"] if cap else []
    work_class = request.work_class
    if work_class == "scavenger" and rules.preempts:
        notes.append(f"as a scavenger it is preempted whenever others need its room; {GOES_ON}")
    elif work_class == "nonpreemptible" and (share := _exceeded(request, queue, ledger, rules)):
        notes.append(f"{share}, and nonpreemptible work starts only within that, or alone")
    elif (
        work_class == "normal"
        and rules.preempts
        and (share := _exceeded(request, queue, ledger, rules))
    ):
        notes.append(
            f"{share}; work beyond it runs on borrowed ones and may be preempted; {GOES_ON}"
        )
    return notes


def _exceeded(request: AllocationRequest, queue: Queue, ledger: Ledger, rules: Rules) -> str:
    """The share that its owner would exceed while others are there, in words; empty: none."""
    shares, owner = Shares(ledger, queue, rules), request.owner
    copies = 0 if queue.get(request.id) else request.copies
    asked = ledger.asked(request.shape)
    for kind in asked:
        wanted = shares.wanted(kind)
        wanted[owner] = own = wanted.get(owner, 0) + copies * amount(asked, kind)
        if len(wanted) > 1 and round(own, 3) > (share := shares.divided(kind, wanted)[owner]):
            total = f"{shares.total(kind):.10g} {unit_of(kind)}"
            return f"your share is {round(share, 1):.10g} of {total} at present"
    return ""
