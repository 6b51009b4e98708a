"""Who votes: chosen from the hosts there are, one change at a time.

Votes cost time (a majority must write) and buy safety (any minority may die). One host: 1 voter.
Two hosts: 1 voter and a learner, since two voters would both be needed for everything. Three or
four hosts: 3 voters. Five and more: 5. All others follow as learners and take the place of a voter
that stays away. On etcd a vote is the right to lead and costs nothing: all but workers have one.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence

from hostd.store.raft import Membership

LOST_AFTER_S = 300.0
"""A voter that is silent for so long is replaced; a reboot or an upgrade takes less."""


def voters_wanted(hosts: int) -> int:
    """How many of so many hosts should vote."""
    return 5 if hosts >= 5 else 3 if hosts >= 3 else 1


def next_membership(
    now: Membership,
    *,
    hosts: Sequence[str],
    silent_s: Mapping[str, float],
    caught_up: Collection[str],
    leader: str,
    workers: Collection[str] = (),
    on_etcd: bool = False,
) -> Membership | None:
    """The next step towards the right membership; None when it is right, or must wait.

    Args:
        now: the membership in force, committed.
        hosts: member ids of all hosts of the cluster, oldest first; others are removed.
        silent_s: how long each other member has not answered; absent: never seen.
        caught_up: members whose log is nearly complete.
        leader: votes as long as it leads.
        workers: hosts that only follow, because they may not lead. One that votes yet is replaced.
        on_etcd: no majority of the voters is needed.
    """
    voters, learners = list(now.voters), list(now.learners)

    def is_lost(member: str) -> bool:
        return member != leader and silent_s.get(member, LOST_AFTER_S) >= LOST_AFTER_S

    for learner in learners:
        if learner not in hosts:
            return Membership(now.voters, tuple(each for each in learners if each != learner))
    for host in hosts:
        if host not in now.everyone:
            return Membership(now.voters, (*now.learners, host))
    staying = [host for host in hosts if host not in workers]
    good = [voter for voter in voters if voter in staying and not is_lost(voter)]
    wanted = len(staying) if on_etcd else voters_wanted(len(staying))
    able = [host for host in staying if host in learners]
    spare = [host for host in able if host in caught_up and not is_lost(host)]
    if len(good) < wanted and spare:
        # Of the hosts that are to vote, the one that has answered last goes first. A host that
        # has just stopped still counts as caught up, and as the second voter it would stop the lab.
        new = min(spare[: wanted - len(good)], key=silent_s.__getitem__)
        learners.remove(new)
        return Membership((*now.voters, new), tuple(learners))
    # A voter goes when enough good ones remain; the lost first, then the youngest.
    excess = [voter for voter in voters if voter not in good and voter != leader]
    excess += [host for host in reversed(hosts) if host in good and host != leader]
    removed = [voter for voter in voters if voter not in hosts and voter != leader]
    gone = next(iter(removed or (excess if len(voters) > wanted else [])), None)
    if gone is None or not (on_etcd or _may_lose(voters, good, gone)):
        return None
    voters.remove(gone)
    return Membership(tuple(voters), (*now.learners, gone) if gone in hosts else now.learners)


def _may_lose(voters: Sequence[str], good: Sequence[str], gone: str) -> bool:
    """Whether the voters that answer are a majority of those that would remain."""
    remaining = [voter for voter in voters if voter != gone]
    answering = [voter for voter in remaining if voter in good]
    return len(answering) * 2 > len(remaining)
