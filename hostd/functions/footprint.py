"""What one container of a function uses, and on which hosts one more would only slow the others.

The ledger counts what a function requests, and most functions request neither cores nor memory. So
while a function wants more containers, a few of its busy ones are measured.

A thread that waits for a core counts like one that runs. A computing container on a crowded host
gets little processor time, and could otherwise not be told from one that waits for the network.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from itertools import islice
from statistics import fmean
from typing import TYPE_CHECKING, Final, Literal, NamedTuple

from hostd.functions.autoscaler import FIRST_STARTS
from hostd.ids import ContainerId, HostId
from hostd.peer.reports import EVERY_S as REPORT_EVERY_S
from hostd.scheduler import feasible
from hostd.scheduler.ledger import Host, Ledger
from hostd.scheduler.request import AllocationRequest

if TYPE_CHECKING:
    from hostd.functions.container import Container
    from hostd.functions.dispatch import Pool

Shortage = Literal["cores", "memory", "measurement"]
"""Why a host gets no further container of a function. The last passes in a moment."""

LOOK_EVERY_S: Final = 0.1
WINDOW_MIN_US: Final = 80_000
"""Two readings of a container must be so far apart for a measurement."""
PAUSE_US: Final = 1_000_000
"""A longer pause between two looks means that the function had no backlog meanwhile."""
MEASUREMENT_WAIT_US: Final = 5_000_000
"""After so long without a measurement, the function scales without one."""
SAMPLED_MAX: Final = 8
COMPUTING_CORES: Final = 0.5
"""A container that wants fewer cores than this mostly waits."""
KEPT_SHARE: Final = 0.75
"""The last measurement keeps this weight, so that a pause does not start many containers."""
BUSY_SHARE: Final = 0.95
MEMORY_RESERVE_SHARE: Final = 0.05
MIB: Final = 2**20


class _Reading(NamedTuple):
    at_us: int
    cpu_s: float


class Footprint:
    """The measurements of one function. Times are monotonic."""

    def __init__(self) -> None:
        self.wanted_cores: float | None = None
        """What a busy container would use on an empty host. None: none was measured yet."""
        self.used_cores = 0.0
        self.memory_mib = 0.0
        """The largest container uses this much, without the cache of files."""
        self.is_awaited = False
        """A first measurement is under way."""
        self._readings: dict[ContainerId, _Reading] = {}
        self._looked_us: int | None = None
        self._backlog_since_us = 0

    def measure(self, containers: Iterable[Container], now_us: int) -> None:
        """Read the oldest busy containers, unless that was just done."""
        if self._looked_us is None or now_us - self._looked_us > PAUSE_US:
            self._readings, self._backlog_since_us = {}, now_us
        elif self._readings and now_us - self._looked_us < WINDOW_MIN_US:
            return
        self._looked_us = now_us
        before, self._readings = self._readings, {}
        used, runnable, held = [], [], []
        busy = (each for each in containers if each.in_flight and not each.is_waiting)
        for container in islice(busy, SAMPLED_MAX):
            if container.handle is None or (pressure := container.handle.pressure()) is None:
                continue
            held.append(pressure.held_bytes / MIB)
            reading = _Reading(now_us - round(pressure.age_s * 1e6), pressure.cpu_s)
            if reading.at_us < max(self._backlog_since_us, container.ready_us):
                continue  # Its host told that before the work began.
            earlier = self._readings[container.id] = before.get(container.id, reading)
            if (window_us := reading.at_us - earlier.at_us) >= WINDOW_MIN_US:
                used.append((reading.cpu_s - earlier.cpu_s) * 1e6 / window_us)
                runnable.append(pressure.runnable)
                self._readings[container.id] = reading
        self.memory_mib = max(held, default=self.memory_mib)
        if used:
            self.used_cores = fmean(used)
            kept = KEPT_SHARE * (self.wanted_cores or 0.0)
            self.wanted_cores = max(self.used_cores, fmean(runnable), kept)
        is_overdue = now_us - self._backlog_since_us > MEASUREMENT_WAIT_US
        self.is_awaited = self.wanted_cores is None and not is_overdue


def may_be_held(pool: Pool) -> bool:
    """Return whether its next container is not its first, of its minimum, or for a nested call."""
    least = max(pool.limits.min_containers, pool.stand_in.ready if pool.stand_in else 0, 1)
    return pool.ready + pool.starting >= least and not pool.line.nested


def exhausted_hosts(
    pool: Pool, request: AllocationRequest, ledger: Ledger, now_us: int
) -> tuple[dict[HostId, Shortage], bool]:
    """Return the hosts that shall get no further container, and whether that leaves none.

    A host on which the ledger has no room is not among them: the request must wait for it in the
    queue, where it gets its share and may go to the cloud.
    """
    pool.footprint.measure(pool.containers.values(), now_us)
    working: Counter[str] = Counter()
    unreported: Counter[str] = Counter()
    for container in pool.containers.values():
        if not container.is_closed:
            working[container.host_id] += not container.is_waiting
            is_new = not container.ready_us or now_us - container.ready_us < REPORT_EVERY_S * 1e6
            unreported[container.host_id] += is_new
    found: dict[HostId, Shortage] = {}
    has_other = False
    shape, constraints = request.shape, request.constraints._replace(exhausted=())
    for host_id, account in ledger.accounts.items():
        host = account.host
        if not (feasible.matches(constraints, host) and feasible.is_open(constraints, host)):
            continue
        if not feasible.fits(shape, account.free):
            has_other = has_other or feasible.fits(shape, host.capacity)
        elif shortage := _shortage(pool, host, working[host_id], unreported[host_id]):
            found[host_id] = shortage
        else:
            has_other = True
    return found, bool(found) and not has_other


def _shortage(pool: Pool, host: Host, working: int, unreported: int) -> Shortage | None:
    """Return what a host lacks for one more container of the function.

    Args:
        working: the function's containers there, starting ones included.
        unreported: those of them whose memory may be missing from the host's last report.
    """
    footprint, spec = pool.footprint, pool.function.spec
    if footprint.memory_mib > (spec.memory_mib or 0):
        left_mib = host.memory_free_mib - (unreported + 1) * footprint.memory_mib
        if left_mib < MEMORY_RESERVE_SHARE * host.capacity.memory_mib:
            return "memory"
    # A container that waits for its GPU spins on a core, and the ledger counts requested cores.
    if spec.gpu or (spec.cpu or 0) >= 1:
        return None
    cores = host.capacity.cpu
    if footprint.wanted_cores is None:
        # Single-use containers may all end before they could be measured.
        waits = footprint.is_awaited and not pool.limits.single_use
        return "measurement" if waits and working >= max(cores, FIRST_STARTS) else None
    wanted_cores = min(footprint.wanted_cores, spec.cpu_limit or footprint.wanted_cores)
    if working * wanted_cores >= BUSY_SHARE * cores:
        return "cores"
    # The second test is for many containers that each compute a little.
    is_computing = wanted_cores >= COMPUTING_CORES or working * footprint.used_cores >= cores / 2
    return "cores" if is_computing and host.cpu_used >= BUSY_SHARE * cores else None
