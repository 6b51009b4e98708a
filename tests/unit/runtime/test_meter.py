"""Usage and curves: what a host measures, what the state keeps of it, and what is reported."""

from __future__ import annotations

import csv
import io
import os
from collections.abc import AsyncIterator
from datetime import UTC, datetime
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest

from hostd.clock import SystemClock
from hostd.control.usage import accounting
from hostd.control.usage.curves import UsageCurves
from hostd.errors import InvalidError, TimeoutError
from hostd.model import GPU, GPUUse
from hostd.model.allocations import HeldAllocation
from hostd.model.hosts import GPUHold
from hostd.model.jobs import JobProgram, JobTerms
from hostd.runtime import meter as meter_module
from hostd.runtime.allocation import Allocations
from hostd.runtime.curve import POINTS_MAX, Curve
from hostd.runtime.meter import Meter
from hostd.runtime.spec import Usage
from hostd.store import Store
from hostd.store.lab.shares import ChangeShare
from hostd.store.work.jobs import AddJob, ChangeJobs, ExpireJobs, JobStatus, LeadJobs, NewAttempt

UNUSED: Any = None
HOUR_S = 3600
SUNDAY_NOON_US = int(datetime(2026, 3, 1, 12, tzinfo=UTC).timestamp() * 1e6)
HALF_BUSY = {"a": GPUUse(busy_pct=50, memory_bytes=8 << 30, memory_used_bytes=1 << 30)}


class Lab:
    """A real store, meter and table of allocations; time and containers are made up."""

    def __init__(self, store: Store) -> None:
        self.store, self.clock, self.host_id = store, self, "ho-1"
        self.now_us = SUNDAY_NOON_US
        self.containers: dict[str, Any] = {}
        self.restart()

    def wall_us(self) -> int:
        return self.now_us

    def restart(self) -> None:
        """As kill -9 does: nothing is recorded."""
        self.meter = Meter(self.store, self, lambda: HALF_BUSY)
        self.table = Allocations(fs=UNUSED, runtime=UNUSED, meter=self.meter)

    def hold(self, key: str, owner: str, *, kind="job", cpu=2.0, gpus=(), busy=0.5) -> None:
        began_us = self.now_us
        made = SimpleNamespace(
            is_running=True,
            pid=0,
            cgroup=SimpleNamespace(oom_kills=int),
            usage=lambda: Usage(cpu_s=busy * (self.now_us - began_us) / 1e6, memory_bytes=1 << 20),
        )
        held = HeldAllocation(id=key, kind=kind, owner=owner, cpu=cpu, gpus=gpus)
        self.table.hold(held).container = self.containers.setdefault(key, made)

    async def wait(self, seconds: float) -> None:
        self.now_us += round(seconds * 1e6)
        await self.meter.sample()

    async def report(self, by="user", since="", until="", owner=None, group=None):
        return await accounting.report(
            self.store, self, self.meter, by=by, since=since, until=until, owner=owner, group=group
        )

    async def curves_of(self, job, index):
        curves = UsageCurves(
            self.store, self, self.host_id, SimpleNamespace(peers=None), self.meter
        )
        return await curves.curves_of(job, index)

    async def hours(self, by="user", **more) -> dict[str, tuple[float, ...]]:
        rows = (await self.report(by, **more)).items
        return {row.id: tuple(getattr(row, name) for name in accounting.HOURS) for row in rows}


@pytest.fixture
async def lab(tmp_path) -> AsyncIterator[Lab]:
    store = await Store.open(tmp_path / "state.db", clock=SystemClock(), ballast_bytes=0)
    yield Lab(store)
    await store.close()


async def test_held_and_used_are_summed_by_user_kind_and_week(lab):
    lab.hold("ct-1", "ada", gpus=("a",))
    lab.hold("sb-1", "bob", kind="sandbox", cpu=1, busy=0)
    await lab.wait(HOUR_S)
    lab.table.release("sb-1")
    await lab.wait(23 * HOUR_S)
    assert await lab.hours() == {"ada": (24, 12, 48, 12), "bob": (0, 0, 1, 0)}
    assert list((await lab.hours("week")).items()) == [
        ("2026-03-02", (12, 6, 24, 6)),
        ("2026-02-23", (12, 6, 25, 6)),
    ]
    assert list(await lab.hours("kind,user", owner="bob")) == ["sandbox/bob"]
    assert await lab.hours(since="1w") == await lab.hours(since="1d") == {"ada": (12, 6, 24, 6)}
    assert (await lab.report(until="2026-03-01")).total.core_hours_held == 25
    assert (await lab.report()).since == "2026-02-09"
    for one, same in (("4w", "4 weeks"), ("2d", "48h"), ("2d", "1d1h"), ("9d", "1w2d")):
        assert (await lab.report(since=one)).since == (await lab.report(since=same)).since


async def test_hours_stay_with_the_group_that_their_user_was_in(lab):
    lab.hold("ct-1", "ada")
    lab.hold("ct-2", "bob", cpu=1)
    for group in ("vision", "speech"):
        await lab.store.propose(ChangeShare(at_us=1, subject="group", name=group, fields={}))
        member = ChangeShare(at_us=1, subject="user", name="ada", fields={"group": group})
        await lab.store.propose(member)
        await lab.wait(HOUR_S)
        await lab.meter.record()
    each = (0, 0, 2, 0.5)
    assert await lab.hours("group") == {"vision": each, "speech": each, "": (0, 0, 2, 1)}
    assert await lab.hours(group="vision") == {"ada": each}


async def test_work_that_ends_between_two_samples_counts(lab):
    for number in range(250):
        lab.hold(f"ct-{number}", "ada", gpus=("a",), busy=1)
        lab.now_us += 144_000
        lab.table.release(f"ct-{number}")
    assert await lab.hours() == {"ada": (0.01, 0.005, 0.02, 0.01)}


async def test_the_next_daemon_counts_on_and_the_gap_too(lab):
    lab.hold("ct-1", "ada")
    await lab.wait(HOUR_S)
    await lab.meter.record()
    lab.restart()
    lab.now_us += HOUR_S * 10**6
    lab.hold("ct-1", "ada")
    await lab.wait(HOUR_S)
    assert await lab.hours() == {"ada": (0, 0, 6, 1.5)}


def test_the_age_of_a_process_is_read():
    import psutil

    expected_s = datetime.now(UTC).timestamp() - psutil.Process().create_time()
    assert meter_module._age_us(os.getpid()) / 1e6 == pytest.approx(expected_s, abs=30)


async def test_what_the_state_did_not_confirm_is_sent_again_and_counts_once(lab, monkeypatch):
    lab.hold("ct-1", "ada")
    await lab.wait(HOUR_S)
    lab.table.release("ct-1")
    propose = lab.store.propose

    async def lose_answer(command):
        await propose(command)
        raise TimeoutError("no answer")

    with monkeypatch.context() as patch:
        patch.setattr(lab.store, "propose", lose_answer)
        await lab.meter.record()
    assert await lab.hours() == {"ada": (0, 0, 2, 0.5)}
    applied = lab.store.statistics().applied
    await lab.meter.record()
    assert lab.store.statistics().applied == applied, "an idle host writes nothing"


@pytest.mark.parametrize(
    ("wanted", "text"),
    [
        ({"by": "user,owner"}, "cannot be summed by 'owner'"),
        ({"since": "2026-03"}, "since is '2026-03', which is no day"),
        ({"since": "0d"}, "since is '0d', which is no day"),
        ({"until": "2026-02-30"}, "until is '2026-02-30'"),
        ({"since": "2027-01-01"}, "after its end on 2026-03-01"),
    ],
)
async def test_a_report_that_cannot_be_is_refused(lab, wanted, text):
    with pytest.raises(InvalidError, match=text):
        await lab.report(**wanted)


async def test_names_stay_text_in_csv(lab):
    formulas = ["=1+1", "+1", "-1", "@A1", "\t=1", "\r=1", " =1"]
    others = ['say "a", b', "two\r\nlines", "a;=1", "zoë", ""]
    for number, name in enumerate(formulas + others):
        lab.hold(f"ct-{number}", name)
    await lab.wait(0.018)
    text = accounting.as_csv(await lab.report())
    head, *rows = csv.reader(io.StringIO(text, newline=""))
    assert head == ["user", *accounting.HOURS]
    assert {row[0] for row in rows} == {*others, *("'" + name for name in formulas)}
    assert '"a;=1",0.000000,0.000000,0.000010,' in text


def test_a_curve_of_days_is_bounded_and_keeps_means_and_peaks():
    curve, samples = Curve(0, 0), 20_000
    for number in range(1, samples + 1):
        cpu_s = 20 * min(number, samples // 2)
        memory = 2**30 if number == 777 else 2**20
        curve.add(number * 20_000_000, cpu_s=cpu_s, memory_bytes=memory, gpu_pct=number % 2 * 100)
    points = curve.points
    assert POINTS_MAX // 2 <= len(points) <= POINTS_MAX
    assert sum(each.length_ms for each in points) == samples * 20_000
    assert max(each.length_ms for each in points) <= 3 * curve.step_ms
    assert (points[0].cpu, points[-1].cpu) == (1, 0)
    assert sum(each.cpu * each.length_ms for each in points) == pytest.approx(samples * 10_000)
    assert [each.memory_mib for each in points].count(1024) == 1
    assert points[5].gpu_pct == pytest.approx(50, abs=1)
    assert len(msgspec.json.encode(curve)) < 16_000


async def test_a_curve_goes_on_after_a_restart_stays_after_the_end_and_goes_with_its_job(lab):
    store, names = lab.store, {"name": "train", "owner": "ada", "environment": "main"}
    await store.propose(
        AddJob(at_us=1, id="fc-1", terms=JobTerms(), program=JobProgram(), layers=(), **names)
    )
    epoch = await store.propose(LeadJobs(at_us=1))
    attempt = NewAttempt("ct-1", "fc-1", 0, 1, "ho-1", ("a",), 1)
    await store.propose(ChangeJobs(at_us=1, epoch=epoch, attempts=(attempt,)))
    job = await store.jobs.get("fc-1")
    lab.hold("ct-1", "ada", gpus=("a",))
    await lab.wait(2)
    assert (await lab.curves_of(job, None))[0].cpu == [0.5], "before anything is recorded"
    await lab.meter.record()
    lab.restart()
    lab.hold("ct-1", "ada", gpus=("a",))
    await lab.wait(2)
    lab.table.release("ct-1")
    await lab.meter.record()
    lab.restart()
    (curves,) = await lab.curves_of(job, None)
    assert curves.at_us == [SUNDAY_NOON_US + 2_000_000, SUNDAY_NOON_US + 4_000_000]
    assert (curves.cpu, curves.gpu_pct) == ([0.5, 0.5], [50, 50])
    assert (curves.memory_bytes, curves.gpu_memory_bytes) == ([1 << 20] * 2, [1 << 30] * 2)
    ended = (("fc-1", JobStatus("succeeded", ended_at_us=2)),)
    await store.propose(ChangeJobs(at_us=2, epoch=epoch, jobs=ended))
    await store.propose(ExpireJobs(at_us=3, before_us=3))
    assert await store.accounting.curves(["ct-1"]) == {}


async def test_a_shared_gpu_counts_by_its_fraction_and_by_its_holder_s_own_load(lab: Lab) -> None:
    lab.table.gpus.offered.append(GPU(id="a", model="L4", minor=0, memory_mib=8_000))
    held = HeldAllocation(id="ct-1", kind="sandbox", owner="ada", gpus=("a",), gpu_memory_mib=2_000)
    hold = GPUHold(container_id="ct-1", gpu_id="a", memory_used_bytes=0, busy_pct=20, unused_s=0)
    lab.table.hold(held).gpu_holds = [hold]
    await lab.wait(4 * HOUR_S)
    await lab.meter.record()
    (row,) = (await lab.report()).items
    assert (row.gpu_hours_held, row.gpu_hours_used) == pytest.approx((1, 0.2))
