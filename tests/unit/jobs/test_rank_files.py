"""A rank's findings fail its gang only if they show half a checkpoint."""

import asyncio
from types import SimpleNamespace

import pytest

from hostd.jobs.gangs.rank_files import RankFiles
from hostd.store.work.jobs import AttemptEnd


class Findings:
    """The part of the state that the ranks of one attempt share."""

    def __init__(self):
        self.rank_findings, self._found = self, set()

    async def propose(self, command, timeout_s):
        self._found.add(command.finding)

    async def of_attempt(self, _container_id):
        return set(self._found)


def outcome_of_peer(own_outcome, finding):
    """Let one rank end and find files left behind, just before its peer's success is judged."""
    state = Findings()
    rows = (SimpleNamespace(container_id=f"ct-{rank}", rank=rank) for rank in (0, 1))
    peer, own = (RankFiles(state, row, "/job", lambda _: None) for row in rows)

    async def race():
        peer.note_outcome("succeeded")
        own.note_outcome(own_outcome)
        await own.report(finding, 0, b"/tmp/stage")
        peer.of_peers.update(own.own)  # As in its answer to the peer's removals.
        return await peer.judged(AttemptEnd("ct-0", 1, "succeeded", "ended with exit status 0"))

    return asyncio.run(race()).outcome


@pytest.mark.parametrize("finding", ["renamed_temporary", "deleted_shards"])
@pytest.mark.parametrize("outcome", ["failed", "preempted", "interrupted", "timed_out"])
def test_a_rank_that_has_not_finished_does_not_fail_a_peer_that_succeeds_then(outcome, finding):
    assert outcome_of_peer(outcome, finding) == "succeeded"


@pytest.mark.parametrize(
    ("outcome", "finding"),
    [
        ("succeeded", "renamed_temporary"),
        ("stopped", "deleted_shards"),
        ("failed", "renamed_shards"),
    ],
)
def test_half_a_checkpoint_fails_the_peer(outcome, finding):
    assert outcome_of_peer(outcome, finding) == "failed"
