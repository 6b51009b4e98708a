"""What the cluster can bear to lose, and what is wrong with its members."""

from __future__ import annotations

from hostd.config import StoreConfig
from hostd.errors import Error
from hostd.model import DoctorCheck
from hostd.store import MemberState, Store
from hostd.store.etcd import health


async def lost_majority(store: Store) -> DoctorCheck | None:
    """The finding that most voters, or etcd, do not answer; None when they do."""
    try:
        await store.barrier(timeout_s=5)
    except Error as error:
        if store.engine == "etcd":
            return _failed_log(error)
        fix = "start the other voters; hostd recover if they are gone for good"
        return _finding("majority", "fail", str(error), "nothing can be written", fix)
    return _failed_log(store.problem) if store.problem and not store.cluster.leader else None


def _failed_log(error: Error) -> DoctorCheck:
    fix = error.hint or "this host waits for a copy of the state: start the others"
    return _finding("log", "fail", str(error), "nothing can be written", fix)


async def findings(store: Store, config: StoreConfig) -> list[DoctorCheck]:
    """What the leader knows about the members of a cluster that has its majority."""
    states = await store.member_states()
    voters = [each for each in states if each.member in store.cluster.membership.voters]
    if store.engine == "etcd":
        found = f"in etcd at {store.etcd_log}; {len(voters)} of {len(states)} hosts may lead"
        checks = [_failed_log(store.problem) if store.problem else _finding("log", "ok", found)]
        checks += await health.findings(config)
    else:
        checks = [_finding("majority", "ok", f"answers; {len(voters)} of {len(states)} vote")]
    checks.append(_safety(voters, store.voters_needed(len(voters))))
    for each in states:
        if not each.is_well:
            found = f"{each.member}: silent for {each.silent_s:.0f} s, {each.behind} entries behind"
            fix = "look at its host: hostd status, its log and its network"
            checks.append(_finding("member", "warn", found, "it does not protect the state", fix))
    return checks


def _safety(voters: list[MemberState], needed: int) -> DoctorCheck:
    spare = sum(each.is_well for each in voters) - needed
    if spare > 0:
        return _finding("safety", "ok", f"any {spare} of {len(voters)} voters may die")
    why = "a lost disk loses the state" if len(voters) == 1 else "one more loss stops all writes"
    return _finding("safety", "warn", "no voter may die", why, "add hosts: three make it safe")


def _finding(check: str, status: str, found: str, why: str = "", fix: str = "") -> DoctorCheck:
    assert status in ("ok", "warn", "fail"), status
    return DoctorCheck(id=check, status=status, found=found, why=why, fix=fix)  # type: ignore[arg-type]  # checked above
