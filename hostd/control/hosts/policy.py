"""The cluster's policy: how it begins, and what ``doctor`` says about it."""

from __future__ import annotations

from hostd.clock import Clock
from hostd.model import DoctorCheck
from hostd.model.policy import Policy
from hostd.store import Store
from hostd.store.access.policy import FUNCTION_PREEMPTION, SetPolicy
from hostd.store.lab.settings import SetLabSetting


async def begin_policy(store: Store, clock: Clock) -> None:
    """Turn everything on if the state is that of a new cluster; before its host is recorded.

    It goes through the log, so that hosts which join later learn it.
    """
    # Every daemon records its host as soon as it runs.
    if not (await store.hosts.all(removed=True) or await store.users.all()):
        await store.propose(SetPolicy(at_us=clock.wall_us(), ownership=True, preemption=True))
        await store.propose(
            SetLabSetting(at_us=clock.wall_us(), key=FUNCTION_PREEMPTION, value="on", changed_by="")
        )


def findings(policy: Policy) -> list[DoctorCheck]:
    """One for each switch that should be on."""
    ownership = DoctorCheck(id="ownership", status="ok", found="owners' rules hold")
    if not policy.ownership:
        ownership = DoctorCheck(
            id="ownership",
            status="warn",
            found="all is shared",
            why="every user may stop, enter and delete the work of others, and use their secrets",
            fix="hostctl cluster set ownership on",
        )
    preemption = DoctorCheck(id="preemption", status="ok", found="borrowed GPUs are reclaimed")
    if not policy.preemption:
        preemption = DoctorCheck(
            id="preemption",
            status="warn",
            found="off: running jobs are never preempted",
            why="whoever has borrowed idle GPUs keeps them until the job ends",
            fix="hostctl cluster set preemption on",
        )
    elif not policy.function_preemption:
        preemption = DoctorCheck(
            id="preemption",
            status="warn",
            found="only for jobs: the containers of functions are never preempted",
            why="a function keeps borrowed GPUs until its inputs end, and min_containers for good",
            fix="hostctl cluster set function_preemption on",
        )
    return [ownership, preemption]
