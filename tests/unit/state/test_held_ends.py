"""How long the end of a job waits for files that its host cannot save."""

from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from hostd.agent.held_ends import RESTART_WAIT_S, SUCCESS_WAIT_S, HeldEnds
from hostd.model.saves import SaveState, SaveSubject
from hostd.store.work.jobs import AttemptEnd


@pytest.mark.parametrize(
    ("outcome", "stop", "waited_s", "reported"),
    [
        ("succeeded", None, SUCCESS_WAIT_S - 1, []),
        ("succeeded", None, SUCCESS_WAIT_S + 1, ["failed"]),
        ("preempted", "preempted", RESTART_WAIT_S - 1, []),
        ("preempted", "preempted", RESTART_WAIT_S + 1, ["preempted"]),
        ("succeeded", "cancelled", 1, ["failed"]),
    ],
)
async def test_wait_has_a_bound_and_never_ends_in_a_success(outcome, stop, waited_s, reported):
    subject = SaveSubject(key="k", kind="job", id="jb-1", title="job train")
    state = SaveState(subject=subject, host="gpu1", since_us=0, problem="no room", is_last=True)
    store = AsyncMock()
    store.live_volumes.claimed.return_value = []
    store.jobs.attempt.return_value = SimpleNamespace(kind="job", ended_at_us=0, stop=stop)
    pending = Mock(of_container=lambda _: [state], under_way=list, report=AsyncMock())
    held = HeldEnds(store, SimpleNamespace(wall_us=lambda: waited_s * 1e6), pending)
    ends = await held.released([AttemptEnd("ct-1", 0, outcome, "ended")])
    assert [each.outcome for each in ends] == reported
    assert all("no room" in each.reason for each in ends)
