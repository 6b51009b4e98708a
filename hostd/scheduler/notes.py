"""What the owner of a job is told about shares, caps and preemption. Pure."""

from __future__ import annotations

from collections.abc import Mapping

from hostd.scheduler import sparing
from hostd.scheduler.ledger import Ledger
from hostd.scheduler.queue import Entry, Queue
from hostd.scheduler.reasons import unit_of
from hostd.scheduler.request import AllocationRequest
from hostd.scheduler.resources import Amounts, add_to, amount
from hostd.scheduler.rules import Caps, Rules
from hostd.scheduler.running_inputs import RunningInputs
from hostd.scheduler.shares import Shares
from hostd.shared.units import spell_limit

GOES_ON = "it then goes on from its files, so let it save checkpoints"
STARTS_OVER = (
    "it would then start over; if it continues from its checkpoints, say so with --resumable or"
    " --resume-args (for sbatch: --requeue)"
)


def notes_for(
    request: AllocationRequest, queue: Queue, ledger: Ledger, rules: Rules, *, has_colleagues: bool
) -> list[str]:
    """Sentences about a request, which may be in the queue already.

    Args:
        has_colleagues: the lab has other people, who may come and need the room later.
    """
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
        text = f"{share}; work beyond it runs on borrowed ones and may be preempted"
        if not sparing.starts_over(request, rules):
            notes.append(f"{text}; {GOES_ON}")
        elif bound := _beyond_bound(request, queue, ledger, rules, more=_unqueued(request, queue)):
            notes.append(f"{text}; {bound}")
        else:
            notes.append(f"{text} in its first {spell_limit(rules.spare_after_s)}; {STARTS_OVER}")
    elif has_colleagues and (
        bound := _beyond_bound(request, queue, ledger, rules, more=_unqueued(request, queue))
    ):
        notes.append(bound)
    return notes


def preemption_notes(
    job_id: str,
    queue: Queue,
    ledger: Ledger,
    rules: Rules,
    *,
    now_us: int,
    inputs: Mapping[str, RunningInputs],
) -> list[str]:
    """Return what ``explain`` says about the sparing of a job, and of those that it waits for."""
    running = [e for e in ledger.allocations.values() if e.request and e.request.id == job_id]
    waiting = queue.get(job_id)
    request = running[0].request if running else waiting
    if request is None or not rules.preempts:
        return []
    notes = []
    age = f"more than {spell_limit(rules.spare_after_s)}"
    if bound := _beyond_bound(request, queue, ledger, rules, more=0):
        notes.append(bound)
    elif running and all(sparing.has_much_to_lose(each, rules, now_us) for each in running):
        notes.append(
            f"only urgent work preempts it, because it is not --resumable and has run for {age}"
        )
    if waiting is not None and waiting.work_class not in ("urgent", "scavenger"):
        shares = Shares(ledger, queue, rules)
        at_stake = sparing.held_at_stake(ledger, rules, now_us, inputs)
        borrowers = {
            owner
            for kind in ledger.asked(waiting.shape)
            for owner in shares.borrowers(kind)
            if owner != waiting.owner and amount(at_stake.get(owner, {}), kind)
        }
        notes += [
            f"{owner} holds more than a share, but jobs that are not --resumable and have run for"
            f" {age} are spared, up to two thirds of the lab"
            for owner in sorted(borrowers)
        ]
    return notes


def _unqueued(request: AllocationRequest, queue: Queue) -> int:
    """Return how many copies of a submitted request the queue does not have yet."""
    return 0 if queue.get(request.id) else request.copies


def _beyond_bound(
    request: AllocationRequest, queue: Queue, ledger: Ledger, rules: Rules, *, more: int
) -> str:
    """Return a warning if an owner has, with ``more`` copies, more long jobs than are spared."""

    def is_long(other: AllocationRequest | None) -> bool:
        if other is None:
            return False
        return sparing.starts_over(other, rules) and other.stay_us > rules.spare_after_s * 1e6

    def asked(entry: Entry) -> Amounts | None:
        return ledger.asked(entry.shape) if is_long(entry.request) else None

    if not (rules.preempts and is_long(request)):
        return ""
    owner, waiting = request.owner, queue.tally("long", (ledger.edition, rules), asked)
    running = [
        e for e in ledger.allocations.values() if e.held.owner == owner and is_long(e.request)
    ]
    if len({each.gang for each in running}) + waiting.copies[owner] + more < 2:
        return ""  # An owner's only job is not preempted.
    wanted = dict(waiting.amounts.get(owner, {}))
    add_to(wanted, ledger.asked(request.shape), more)
    for job in running:
        add_to(wanted, ledger.amounts(job), 1)
    shares = Shares(ledger, queue, rules)
    for kind in ledger.asked(request.shape):
        total = shares.total(kind)
        if total and sparing.exceeds_bound(amount(wanted, kind), kind, shares):
            return (
                f"its owner's jobs that are not resumable want more than two thirds of the lab's"
                f" {total:.10g} {unit_of(kind)}, so it may be preempted however long it has run;"
                f" {STARTS_OVER}"
            )
    return ""


def _exceeded(request: AllocationRequest, queue: Queue, ledger: Ledger, rules: Rules) -> str:
    """The share that its owner would exceed while others are there, in words; empty: none."""
    shares, owner = Shares(ledger, queue, rules), request.owner
    copies = _unqueued(request, queue)
    asked = ledger.asked(request.shape)
    for kind in asked:
        wanted = shares.wanted(kind)
        wanted[owner] = own = wanted.get(owner, 0) + copies * amount(asked, kind)
        if len(wanted) > 1 and round(own, 3) > (share := shares.divided(kind, wanted)[owner]):
            total = f"{shares.total(kind):.10g} {unit_of(kind)}"
            return f"your share is {round(share, 1):.10g} of {total} at present"
    return ""
