"""Jobs on an instance are killed early enough for their files to be saved before it goes away."""

import math
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from hostd.agent import agent
from hostd.cloud.bootstrap import instance
from hostd.cloud.bootstrap.boot import Notice
from hostd.cloud.bootstrap.spot import EC2_NOTICE_S, GCE_NOTICE_S
from hostd.ids import GUEST_PREFIX, new_id

PREEMPTED = SimpleNamespace(stop="preempted", stop_reason="", time_s=None)


class Attempt(list):
    """Records the limit of each order to stop."""

    id = "attempt"
    needs_s = 0

    def stop(self, _outcome, _reason, *, within_s=None):
        self.append(within_s)

    def save_s(self):
        return self.needs_s

    interrupt = agent.Attempt.interrupt


@pytest.fixture
def clock(tmp_path, monkeypatch):
    clock = SimpleNamespace(now_s=1_000)
    monkeypatch.setattr(instance, "LEASE_FILE", str(tmp_path / "lease"))
    monkeypatch.setattr(instance, "_uptime_s", lambda: clock.now_s)
    monkeypatch.setattr(agent, "time", SimpleNamespace(monotonic=lambda: clock.now_s))
    return clock


def agent_with_attempt(prefix, end):
    parts = SimpleNamespace(
        allocations=None, reports=SimpleNamespace(ended=()), pending=AsyncMock()
    )
    made = agent.Agent(
        parts, {}, store=None, host_id=new_id(prefix), wakeups=None, found=(),
        machine_left_s=end.left_s,
    )  # fmt: skip
    attempt = Attempt()
    made._attempts[attempt.id] = attempt
    return made, attempt


@pytest.mark.parametrize(("prefix", "grace_s"), [("h", 40), (GUEST_PREFIX, 10)])
async def test_shutdown_of_an_instance_leaves_20_of_gces_30_seconds_to_save(prefix, grace_s):
    made, attempt = agent_with_attempt(prefix, instance.MachineEnd())
    attempt.gone = SimpleNamespace(is_set=bool, wait=AsyncMock(side_effect=made._attempts.clear))
    await made.drain()
    assert attempt == [grace_s]


@pytest.mark.parametrize(("notice_s", "grace_s"), [(GCE_NOTICE_S, 10), (EC2_NOTICE_S, 100), (0, 0)])
def test_spot_notice_shortens_the_grace_once(clock, notice_s, grace_s):
    made, attempt = agent_with_attempt(GUEST_PREFIX, end := instance.MachineEnd())
    made._obey(attempt, PREEMPTED)
    for _ in range(2):
        end.note(Notice(left_s=notice_s, text=""))
        made._obey(attempt, PREEMPTED)
        clock.now_s += 2
    assert attempt == [None, grace_s, None]


@pytest.mark.parametrize(
    ("needs_s", "grace_s"), [((5,), 100), ((70,), 50), ((40, 40), 40), ((900,), 10)]
)
def test_the_time_for_saving_follows_the_size_of_all_jobs_files(clock, needs_s, grace_s):
    made, attempt = agent_with_attempt(GUEST_PREFIX, end := instance.MachineEnd())
    made._attempts["other"] = other = Attempt()
    attempt.needs_s, other.needs_s, *_ = *needs_s, 0
    end.note(Notice(left_s=EC2_NOTICE_S, text=""))
    made._obey(attempt, PREEMPTED)
    assert attempt == [grace_s]


def test_lease_counts_on_an_instance_only(clock, tmp_path):
    end = instance.MachineEnd()
    (tmp_path / "lease").write_text("1150\n")
    assert end.left_s() == math.inf
    end.watch_lease()
    assert end.left_s() == 150
