"""Why a request waits: found during a pass, and put into words when somebody asks. Pure."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from enum import StrEnum
from typing import NamedTuple, assert_never

from hostd.model.allocations import gpu_memory_of
from hostd.scheduler import feasible
from hostd.scheduler.gpus import in_words, is_kind
from hostd.scheduler.ledger import Host, Ledger
from hostd.scheduler.rank import Candidate
from hostd.scheduler.request import SLOTS, AllocationRequest, Shape, title
from hostd.scheduler.reservation import Reservation
from hostd.scheduler.resources import CONTAINERS, CPU, MEMORY, NOTHING, SANDBOXES, Kind, Resources
from hostd.scheduler.unified_memory import need_on, part_by_memory
from hostd.shared.units import DAY, HOUR, MINUTE, SECOND, spell_duration, spell_memory

CLOSED_NAMED_MAX = 3


class Cause(StrEnum):
    """The first thing that would have to change for a request to start."""

    RULE = "rule"
    """A cap, or its class, holds it back."""
    HOST = "host"
    """No host that could hold it takes work."""
    ROOM = "room"
    """Other work holds what it needs."""
    RESERVED = "reserved"
    """It would fit, but for the reservation of a request ahead of it."""
    RECLAIM = "reclaim"
    """Containers are ending to make way for it."""
    STARTS = "starts"
    """Its host is starting as many containers as it may at a time."""
    DATA = "data"
    """It has room, and waits for its volumes to reach that host."""


class Reason(NamedTuple):
    """Why a request waits, with what the sentence needs."""

    cause: Cause
    host: Host | None = None
    """Where it comes nearest to fitting."""
    free: Resources = NOTHING
    """There."""
    closed: Sequence[Host] = ()
    """That could hold it and take no work, or lack the disk."""
    reservation: Reservation | None = None
    """That keeps it out, or its own."""
    rule: str = ""
    """In words."""
    until_us: int = 0
    """When it stops waiting for its volumes."""


def reason_without_room(
    request: AllocationRequest,
    candidates: Sequence[Candidate],
    unreserved: Sequence[Candidate],
    ledger: Ledger,
    bound: Sequence[Reservation],
) -> Reason:
    """The reason of a request that neither fits nor can reclaim.

    Args:
        candidates: the hosts that take it, with what it may use of each.
        unreserved: the same, were there no reservation.
        bound: the reservations that it must leave alone.
    """
    shape, constraints = request.shape, request.constraints
    closed = [
        host
        for account in ledger.accounts.values()
        if (
            (host := account.host).closed
            or host.is_disk_full
            or feasible.hung_directory(constraints, host)
            or constraints.disk_mib
        )
        and not feasible.is_open(constraints, host)
        and feasible.matches(constraints, host)
        and (host.capacity == NOTHING or feasible.fits(shape, host.capacity))
    ]
    for (account, free), (_, whole) in zip(candidates, unreserved, strict=True):
        if free is not whole and feasible.fits(shape, whole) and not feasible.fits(shape, free):
            reservation = next(each for each in bound if account.host.id in each.shares)
            return Reason(Cause.RESERVED, account.host, whole, closed, reservation)
    nearest = sorted(unreserved, key=_nearness(shape), reverse=True)
    large = next((each for each in nearest if feasible.fits(shape, each[0].host.capacity)), None)
    if large is None:
        return Reason(Cause.HOST, closed=closed)
    account, free = large
    return Reason(Cause.ROOM, account.host, free, closed)


def _nearness(shape: Shape) -> Callable[[Candidate], tuple[int, float, int]]:
    cpu, memory_mib, wants_gpus = shape.need.cpu, shape.need.memory_mib, bool(shape.gpu)

    def key(candidate: Candidate) -> tuple[int, float, int]:
        free = candidate[1]
        return (  # Without min(): this runs for each shape and host.
            len(free.gpus) * wants_gpus,
            cpu if cpu < free.cpu else free.cpu,
            memory_mib if memory_mib < free.memory_mib else free.memory_mib,
        )

    return key


class Sentence(NamedTuple):
    """A reason in words, in two parts, so that a view that shows the demand can leave it out."""

    obstacle: str
    needs: str = ""

    def __str__(self) -> str:
        needs = f"it needs {self.needs}" if self.needs else ""
        return "; ".join(filter(None, (needs, self.obstacle)))


def sentence(
    request: AllocationRequest,
    reason: Reason | None,
    *,
    now_us: int,
    cloud: str = "",
    data: str = "",
) -> Sentence:
    """The reason in plain words.

    Args:
        now_us: the wall clock.
        cloud: what pools do about it.
        data: what happens to its volumes.
    """
    if reason is None:
        return Sentence("waiting for the scheduler's next pass")
    closed = _closed(request, [each for each in reason.closed if not (cloud and each.site)])
    also = "".join(f"; {each}" for each in (closed, cloud, data) if each)
    where = reason.host.name if reason.host is not None else ""
    match reason.cause:
        case Cause.RULE:
            return Sentence(reason.rule)
        case Cause.HOST if cloud:
            return Sentence("; ".join(filter(None, (closed, cloud))), _needs(request))
        case Cause.HOST:
            wanted = feasible.wanted_host(request.constraints)
            which = f"a host with {wanted}" if wanted else "a host"
            rest = also or f" that has {_needs(request)}; there is none"
            return Sentence(f"waiting for {which}{rest}")
        case Cause.RESERVED:
            assert reason.reservation is not None
            return Sentence(
                f"what is free on {where} is reserved for {reason.reservation.request.title},"
                f" which is ahead in the queue{also}",
                _needs(request, reason.host),
            )
        case Cause.ROOM:
            lack, needs = _lack(request, reason)
            return Sentence(f"{lack}{_next(reason.reservation, now_us)}{also}", needs)
        case Cause.RECLAIM:
            needs = _needs(request, reason.host)
            return Sentence(f"containers on {where} are ending to make room", needs)
        case Cause.STARTS:
            assert reason.host is not None
            most = reason.host.capacity.starts
            return Sentence(
                f"other containers are starting; {where} starts no more than {most} at a time"
            )
        case Cause.DATA if data:
            left = _about(max(reason.until_us - now_us, 0) / 1e6)
            return Sentence(
                f"{data}; it takes no GPU until they are there, for at most {left} more"
            )
        case Cause.DATA:
            return Sentence("the hosts are being asked which of them has its volumes")
        case _:
            assert_never(reason.cause)


def _needs(request: AllocationRequest, host: Host | None = None) -> str:
    demand, slot = request.demand, SLOTS[request.kind]
    place = "a place"
    if host is not None:
        place = f"one of the {getattr(host.capacity, slot)} places of limits.{slot}_max"
    parts = [
        in_words(demand.gpu),
        _cores(demand.cpu) if demand.cpu else "",
        f"{spell_memory(demand.memory_mib)} of memory" if demand.memory_mib else "",
    ]
    each = " and ".join(filter(None, parts)) or place
    return f"{request.count} times {each}" if request.count > 1 else each


def _cores(count: float) -> str:
    return f"{count:g} core{'' if count == 1 else 's'}"


def _lack(request: AllocationRequest, reason: Reason) -> Sentence:
    """What the nearest host is short of."""
    host, free, demand = reason.host, reason.free, request.demand
    assert host is not None
    capacity, slot = host.capacity, SLOTS[request.kind]
    short, out = [], ""
    shape = request.shape
    # A GPU that uses the host's memory is no obstacle of its own while it is shared.
    is_shared = capacity.has_unified_gpu and (gpu_memory_of(demand.gpu) or part_by_memory(shape))
    memory_mib = need_on(shape, capacity).memory_mib
    lacks_memory = memory_mib > free.memory_mib and memory_mib
    is_gpu_enough = not feasible.lacks_gpus(shape, free) or (lacks_memory and free.parts)
    if demand.gpu and not (is_shared and is_gpu_enough):
        kinds = [wish.partition(":")[0] for wish in demand.gpu]
        fitting = [gpu for gpu in capacity.gpus if any(is_kind(gpu.model, each) for each in kinds)]
        text = f"{sum(gpu in free.gpus for gpu in fitting)} of {len(fitting)} GPUs"
        if gpu_memory_of(demand.gpu) and (parts := [n for gpu, n in free.parts if gpu in fitting]):
            text += f" and at most {spell_memory(max(parts))} of a shared one"
        short.append(text)
        out = _not_given_out(host, {gpu.id for gpu in fitting})
        if capacity.has_unified_gpu and free.parts and not is_shared and request.count == 1:
            out += "; with --memory, it could share the GPU"
    if demand.cpu > free.cpu and demand.cpu:
        short.append(f"{max(free.cpu, 0):g} of {_cores(capacity.cpu)}")
    if lacks_memory:
        short.append(" of ".join(map(spell_memory, (max(free.memory_mib, 0), capacity.memory_mib))))
        if host.taken_memory_mib:
            out += f"; programs outside hostd hold {spell_memory(host.taken_memory_mib)} of that"
    if getattr(free, slot) < 1:
        most = getattr(capacity, slot)
        what = slot.replace("_", " ")
        return Sentence(f"{host.name} runs as many {what} as it may, limits.{slot}_max = {most}")
    if not short:
        return Sentence("not all of that is free yet", _needs(request))
    return Sentence(f"{host.name} has {' and '.join(short)} free{out}", _needs(request))


def _not_given_out(host: Host, gpu_ids: set[str]) -> str:
    """Say which of a host's GPUs are used by hand or out of use, to follow what it has free."""
    uses = [each for each in host.by_hand if each.gpu_id in gpu_ids]
    by_hand = {each.gpu_id for each in uses}
    text = ""
    if uses:
        owners = " and ".join(sorted({each.owner for each in uses}))
        text += f", and {len(by_hand)} used by hand by {owners}"
    if count := len((gpu_ids - by_hand) & host.withheld):
        text += f", and {count} out of use (hostctl gpu says why)"
    return text


def _next(reservation: Reservation | None, now_us: int) -> str:
    """For a request that has a reservation: whose end it waits for."""
    if reservation is None or (last := reservation.last) is None:
        return ""
    text = f". It is next in line on that host, after {title(last.owner, last.kind, last.name)}"
    if last.ends_by_us is None:
        return text
    limit = _about(max(last.ends_by_us - now_us, 0) / 1e6)
    if 0 < reservation.due_at_us < last.ends_by_us:
        usual = _about(max(reservation.due_at_us - now_us, 0) / 1e6)
        return f"{text}, which may end in about {usual}, and by its time limit in {limit}"
    return f"{text}, whose time limit ends in {limit}"


def _about(seconds: float) -> str:
    """Spell a rounded duration, so that a reason does not change with every second."""
    unit = next((each for each in (DAY, HOUR, MINUTE) if seconds >= 2 * each), SECOND)
    return spell_duration(round(seconds / unit) * unit)


def _why_closed(request: AllocationRequest, host: Host) -> str:
    if host.closed:
        return f"{host.name} is {host.closed}"
    if hung := feasible.hung_directory(request.constraints, host):
        return f"on {host.name}, {hung.text}"
    if host.has_unsent_files:
        return f"the disk of {host.name} is too full until the files of its ended jobs are saved"
    if host.is_disk_full:
        return f"the disk of {host.name} is full (hostctl disk shows what fills it)"
    needed_mib = request.constraints.disk_mib
    return (
        f"{host.name} has {host.disk_free_mib} of the {needed_mib} MiB of disk free that it needs"
    )


def _closed(request: AllocationRequest, hosts: Sequence[Host]) -> str:
    told = [_why_closed(request, host) for host in hosts[:CLOSED_NAMED_MAX]]
    if len(hosts) > CLOSED_NAMED_MAX:
        told.append(f"{len(hosts) - CLOSED_NAMED_MAX} more hosts take no work")
    return ", ".join(told)


def unit_of(kind: Kind) -> str:
    """In what a kind of resource is counted."""
    units = {CPU: "cores", MEMORY: "MiB of memory", CONTAINERS: "containers"}
    return (units | {SANDBOXES: "sandboxes"}).get(kind, "GPUs")


def ordinal(number: int) -> str:
    """1st, 2nd, 3rd, 4th, 11th, …"""
    ends = {1: "st", 2: "nd", 3: "rd"}
    return f"{number}{'th' if number % 100 in (11, 12, 13) else ends.get(number % 10, 'th')}"
