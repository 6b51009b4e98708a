"""Brings outages of GPUs that need an administrator to their notice: by message, and in doctor."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from hostd.clock import Clock
from hostd.control.notify.notify_targets import targets_for
from hostd.ids import HostId, is_guest
from hostd.model import DoctorCheck
from hostd.scheduler.loop import Allocator
from hostd.scheduler.monitor import HostMonitor
from hostd.store import Store
from hostd.store.alerts import RaiseAlert
from hostd.store.notifications import Event

QUIET_US: Final = 3_600 * 1_000_000
"""An outage that ends and returns, or meets a new leader, is notified once in so long."""
BUILT_IN_ADMINS: Final = ("root", "api-token")
"""The names under which root and the holder of a host's token set their notifications."""
TEXT_CHARS_MAX: Final = 300


class Problem(NamedTuple):
    """The GPUs of one host that are out of use for one reason."""

    host_id: HostId
    host: str
    minors: tuple[int, ...]
    reason: str
    fix: str

    @property
    def which(self) -> str:
        """The GPUs and their state, as the beginning of a sentence."""
        numbers = ", ".join(map(str, self.minors))
        if len(self.minors) == 1:
            return f"GPU {numbers} of {self.host} is out of use"
        return f"GPUs {numbers} of {self.host} are out of use"


def problems(allocator: Allocator, monitor: HostMonitor) -> list[Problem]:
    """Return the outages on all connected hosts about which an administrator must act."""
    minors: dict[tuple[HostId, str, str], list[int]] = {}
    accounts = allocator.ledger.accounts
    for host_id, report in monitor.reports.items():
        for gpu in report.gpus if host_id in accounts else ():
            outage = report.gpu_outages.get(gpu.id)
            if outage is not None and outage.fix and not outage.is_doubted:
                key = host_id, outage.reason[:TEXT_CHARS_MAX], outage.fix[:TEXT_CHARS_MAX]
                minors.setdefault(key, []).append(gpu.minor)
    return [
        Problem(host_id, accounts[host_id].host.name, tuple(numbers), reason, fix)
        for (host_id, reason, fix), numbers in minors.items()
    ]


def findings(allocator: Allocator, monitor: HostMonitor) -> list[DoctorCheck]:
    """Return a warning of ``doctor`` for each problem in the cluster."""
    return [
        DoctorCheck(id="gpu_outage", status="warn", found=each.which, why=each.reason, fix=each.fix)
        for each in problems(allocator, monitor)
    ]


async def notify_admins(store: Store, clock: Clock, problem: Problem) -> None:
    """Send a message to the default addresses of each administrator that take failures."""
    now_us = clock.wall_us()
    text = f"{problem.which}: {problem.reason}; {problem.fix}"
    # A guest can report any text, and must not be able to send a message with each.
    about = problem.host_id if is_guest(problem.host_id) else f"{problem.host_id} {text}"
    for admin in await admins_of(store):
        if targets := targets_for("failed", (), await store.notifications.default_of(admin)):
            # The message takes its subject from the id, which is that of a host.
            event = Event(
                "failed", problem.host_id, problem.host, admin, text, None, now_us, "container"
            )
            await store.propose(
                RaiseAlert(
                    at_us=now_us,
                    key=f"gpus {admin} {about}",
                    event=event,
                    targets=tuple(each.text for each in targets),
                    quiet_us=QUIET_US,
                )
            )


async def admins_of(store: Store) -> Sequence[str]:
    """Return the names of all administrators."""
    users = await store.users.all()
    named = (each.name for each in users if each.role == "admin" and not each.is_disabled)
    return list(dict.fromkeys((*BUILT_IN_ADMINS, *named)))
