"""Due times, backfills and alerts over a real store, with containers that do what the test says."""

import asyncio
import json
import pickle
from contextlib import asynccontextmanager, suppress
from datetime import date, datetime, timedelta
from types import SimpleNamespace
from zoneinfo import ZoneInfo

import pytest

from hostd.control.apps import problem_alerts
from hostd.control.apps.problems import AppProblems
from hostd.control.apps.schedules import ScheduledFunctions
from hostd.errors import InvalidError
from hostd.functions.durable import DurableCalls
from hostd.functions.schedules import Schedules
from hostd.ids import new_id
from hostd.model import FunctionSpec, Schedule
from hostd.model.schedules import Backfill
from hostd.store import Store
from hostd.store.apps import Definition, PublishApp
from hostd.store.notifications import SetNotifyDefault
from tests.fakes.cluster_of_one import ClusterOfOne

BERLIN = ZoneInfo("Europe/Berlin")
NIGHTLY = {"cron": "30 2 * * *", "timezone": "Europe/Berlin", "due_parameter": "due"}


class Lab:
    """A store with one scheduled function, under leaders that come and go."""

    def __init__(self, store):
        self.store = store
        self.now_us = 0
        self.clock = SimpleNamespace(wall_us=lambda: self.now_us, monotonic_us=lambda: self.now_us)
        self.set_time("2027-03-20T12:00")
        self.function_id = new_id("fu")
        self.given = []
        """The due time of each input that a container has got."""
        self.held = []
        self.outcome = "succeed"

    def set_time(self, text):
        self.now_us = round(datetime.fromisoformat(text).replace(tzinfo=BERLIN).timestamp() * 1e6)

    async def deploy(self, *, is_scheduled=True, **fields):
        schedule = Schedule(**(fields or NIGHTLY)) if is_scheduled else None
        spec = FunctionSpec(
            name="load", image_id="im-" + "a" * 26, module="m", qualname="load", schedule=schedule
        )
        command = PublishApp(
            at_us=self.now_us,
            id=new_id("ap"),
            environment="main",
            name="daily",
            definition=Definition.of([spec]),
            fingerprint=new_id("fc"),
            functions={"load": self.function_id},
        )
        self.app_id = (await self.store.propose(command)).app_id

    def _on_input(self, container, _entry):
        self.given.append(pickle.loads(container.payload)[1].get("due"))
        if self.outcome == "hang":
            self.held.append(container)
        else:
            act = container.answer if self.outcome == "succeed" else container.raise_error
            asyncio.get_running_loop().call_soon(act)

    @asynccontextmanager
    async def leader(self):
        cluster = self.cluster = ClusterOfOne()
        store, clock, scheduler = self.store, self.clock, cluster.scheduler
        plain_launch = cluster.launcher.launch

        def launch(*arguments, **more):
            container = plain_launch(*arguments, **more)
            container.on_input = self._on_input
            asyncio.get_running_loop().call_soon(container.ready)
            return container

        cluster.launcher.launch = launch
        definitions = cluster.definitions(self.app_id, {"load": self.function_id})
        scheduler.add_app("daily", definitions, self.app_id, None)
        durable = DurableCalls(
            results_days=lambda: asyncio.sleep(0, None),
            scheduler=scheduler,
            store=store,
            blobs=None,
            clock=clock,
        )
        self.durable = durable
        self.engine = Schedules(store=store, durable=durable, jobs=None, clock=clock)
        self.scheduled = ScheduledFunctions(store, clock, scheduler, self.engine)
        self.problems = AppProblems(store, clock, scheduler, self.scheduled)
        history = SimpleNamespace(record_event=lambda _event: None)
        alerts = problem_alerts.ProblemAlerts(store, clock, history, scheduler, self.problems)
        term = problem_alerts._Term(self.now_us)
        self.report = lambda: alerts._report_changes(term)
        tasks = [asyncio.create_task(each.run()) for each in (durable, self.engine)]
        try:
            yield
        finally:
            for task in tasks:
                task.cancel()
                with suppress(asyncio.CancelledError):
                    await task
            self.held.clear()

    async def row(self):
        return await self.store.schedules.get(self.function_id)

    async def states(self):
        """The state of each due time by its day of the month, the oldest first."""
        runs = await self.scheduled.history(await self.row(), "", "", 10_000)
        return {int(each.due[8:10]): each.state for each in reversed(runs)}

    async def settle(self):
        """Wait until each run has ended, hangs in its container, or waits for one that hangs."""
        async with asyncio.timeout(30):
            while True:
                await self.engine.start_waiting()
                states = list((await self.states()).values())
                if states.count("running") == len(self.held) and (
                    self.held or "waiting" not in states
                ):
                    return
                self.cluster.advance(0.01)
                await asyncio.sleep(0.002)

    async def night(self, day, outcome="succeed"):
        self.outcome = outcome
        self.set_time(f"2027-03-{day}T04:00")
        await self.engine.record_all_due()
        await self.settle()
        await self.report()

    async def release(self):
        self.outcome = "succeed"
        while self.held:
            self.held.pop().answer()
        await self.settle()

    async def backfill(self, **fields):
        self.now_us += 1
        queued = await self.scheduled.backfill("", self.function_id, Backfill(**fields))
        await self.settle()
        return queued

    async def health(self):
        return (await self.problems.health()).get(self.function_id, "ok")

    async def messages(self):
        rows = await self.store.schedules._reader.rows("SELECT event FROM notifications")
        return [json.loads(each) for (each,) in rows]

    async def events(self):
        return [each["event"] for each in await self.messages()]


@pytest.fixture
async def lab(tmp_path):
    store = await Store.open(tmp_path / "state.db", clock=ClusterOfOne().clock, ballast_bytes=0)
    await store.propose(SetNotifyDefault(at_us=1, owner="", targets=("failure=a@lab.example",)))
    lab = Lab(store)
    await lab.deploy()
    yield lab
    await store.close()


async def test_a_late_run_gets_its_due_time_and_earlier_ones_are_missed(lab):
    async with lab.leader():
        await lab.night(23)
        assert await lab.states() == {21: "missed", 22: "missed", 23: "succeeded"}
    assert lab.given == [datetime(2027, 3, 23, 2, 30, tzinfo=BERLIN)]


async def test_a_due_time_follows_daylight_saving_time(lab):
    async with lab.leader():
        await lab.night(29)
    day_before = lab.given[0] - timedelta(days=2)
    assert day_before.isoformat() == "2027-03-27T02:30:00+01:00"


async def test_a_parameter_for_a_date_gets_the_day_in_the_schedules_zone(lab):
    await lab.deploy(**NIGHTLY | {"cron": "10 0 * * *", "due_as_date": True})
    async with lab.leader():
        await lab.night(21)
    assert lab.given == [date(2027, 3, 21)]


async def test_a_schedule_is_late_after_an_outage_until_the_missed_nights_have_run(lab):
    async with lab.leader():
        await lab.night(23)
        assert await lab.health() == "late"
        await lab.backfill(skip_succeeded=True)
        await lab.report()
        assert await lab.health() == "ok"
        assert set((await lab.states()).values()) == {"succeeded"}
    assert [each.day for each in lab.given] == [23, 21, 22]
    assert await lab.events() == ["failed", "recovered"]


async def test_skipped_runs_are_reported_once_under_all_leaders(lab):
    async with lab.leader():
        for day in (21, 22, 23):
            await lab.night(day, "hang")
        assert await lab.states() == {21: "running", 22: "skipped", 23: "skipped"}
    async with lab.leader():
        await lab.night(24, "hang")
        await lab.release()
        await lab.report()
        assert await lab.health() == "late"
    (message,) = await lab.messages()
    assert "was skipped: the earlier run fc-" in message["reason"]


async def test_a_new_failure_after_a_recovery_is_reported(lab):
    async with lab.leader():
        for day, outcome in enumerate(["fail", "fail", "succeed", "fail"], 21):
            await lab.night(day, outcome)
        assert await lab.health() == "failing"
    assert await lab.events() == ["failed", "recovered", "failed"]
    assert "2 due times have no successful run" in (await lab.messages())[1]["reason"]


async def test_a_failure_between_two_looks_is_reported(lab):
    async with lab.leader():
        report, lab.report = lab.report, lambda: asyncio.sleep(0)
        await lab.night(21, "fail")
        await lab.night(22)
        for _ in range(3):
            await report()
    assert await lab.events() == ["failed", "recovered"]


async def test_repeating_a_failed_night_is_no_recovery_until_it_succeeds(lab):
    async with lab.leader():
        await lab.night(21, "fail")
        lab.outcome = "hang"
        await lab.backfill(skip_succeeded=True)
        await lab.report()
        await lab.engine.cancel_runs(await lab.row(), "ada")
        await lab.report()
        assert await lab.health() == "failing"
    assert await lab.events() == ["failed"]


async def test_the_success_of_an_old_day_does_not_hide_last_nights_failure(lab):
    async with lab.leader():
        await lab.night(21, "fail")
        lab.outcome = "succeed"
        await lab.backfill(first="2027-03-01", last="2027-03-01")
        assert await lab.health() == "failing"


async def test_a_run_that_cannot_start_makes_its_schedule_late(lab):
    async with lab.leader():
        lab.cluster.launcher.launch = type(lab.cluster.launcher).launch.__get__(
            lab.cluster.launcher
        )
        lab.set_time("2027-03-21T02:30")
        await lab.engine.record_all_due()
        await lab.engine.start_waiting()
        assert await lab.health() == "ok"
        lab.set_time("2027-03-21T03:31")
        assert await lab.health() == "late"


@pytest.mark.parametrize(
    ("overlap", "parallel", "at_once"), [("skip", None, 1), ("skip", 3, 3), ("allow", None, 4)]
)
async def test_a_backfill_overlaps_only_as_far_as_it_may(lab, overlap, parallel, at_once):
    await lab.deploy(**NIGHTLY, overlap=overlap)
    lab.outcome = "hang"
    async with lab.leader():
        await lab.backfill(first="2027-03-01", last="2027-03-10", parallel=parallel)
    assert sorted(each.day for each in lab.given) == list(range(1, at_once + 1))


async def test_a_backfill_goes_on_under_a_new_leader(lab):
    lab.outcome = "hang"
    async with lab.leader():
        await lab.backfill(first="2027-03-01", last="2027-03-05")
    lab.outcome = "succeed"
    async with lab.leader():
        await lab.settle()
        assert await lab.states() == dict.fromkeys(range(1, 6), "succeeded")
    # The first one was interrupted, because these containers do not outlive their leader.
    assert [each.day for each in lab.given] == [1, 1, 2, 3, 4, 5]


async def test_a_due_run_waits_for_a_backfills_run_and_overtakes_the_others(lab):
    lab.outcome = "hang"
    async with lab.leader():
        await lab.backfill(first="2027-03-01", last="2027-03-03")
        await lab.night(21, "hang")
        assert (await lab.states())[21] == "waiting"
        await lab.release()
    assert [each.day for each in lab.given] == [1, 21, 2, 3]


async def test_a_second_backfill_doubles_no_open_run(lab):
    lab.outcome = "hang"
    async with lab.leader():
        first = await lab.backfill(first="2027-03-01", last="2027-03-03")
        second = await lab.backfill(first="2027-03-01", last="2027-03-03")
        await lab.release()
    assert second.at_us == first.at_us
    assert [each.day for each in lab.given] == [1, 2, 3]


async def test_a_cancelled_backfill_leaves_the_days_that_it_has_not_reached(lab):
    async with lab.leader():
        for day in (21, 22):
            await lab.night(day)
        lab.outcome = "hang"
        await lab.backfill(first="2027-03-21")
        await lab.engine.cancel_runs(await lab.row(), "ada")
        assert await lab.states() == {21: "cancelled", 22: "succeeded"}


async def test_a_backfill_keeps_the_times_that_an_earlier_expression_had(lab):
    async with lab.leader():
        await lab.night(21)
        await lab.night(22, "fail")
        await lab.deploy(**NIGHTLY | {"cron": "0 3 * * *"})
        lab.given.clear()
        await lab.backfill(first="2027-03-20", skip_succeeded=True)
    assert [f"{each:%d %H:%M}" for each in lab.given] == ["20 03:00", "22 02:30"]


@pytest.mark.parametrize(
    ("fields", "words"),
    [
        ({"first": "31.01.2027"}, "is no date"),
        ({"first": "2027-04-01"}, "in the future"),
        ({"first": "2027-03-05", "last": "2027-03-01"}, "after its end"),
        ({"first": "2027-03-05T10:00", "last": "2027-03-05T11:00"}, "was not due"),
        ({"first": "1980-01-01"}, "more than 10,000"),
    ],
)
async def test_a_range_that_cannot_run_is_refused(lab, fields, words):
    async with lab.leader():
        with pytest.raises(InvalidError, match=words):
            await lab.backfill(**fields)


async def test_the_due_times_of_a_pause_are_skipped_without_an_alert(lab):
    async with lab.leader():
        await lab.scheduled.set_paused(lab.function_id, is_paused=True)
        lab.set_time("2027-03-22T12:00")
        await lab.scheduled.set_paused(lab.function_id, is_paused=False)
        await lab.night(23)
        assert await lab.states() == {21: "skipped", 22: "skipped", 23: "succeeded"}
    assert await lab.events() == []


async def test_a_new_run_replaces_the_one_that_hangs(lab):
    await lab.deploy(**NIGHTLY, overlap="replace")
    async with lab.leader():
        await lab.night(21, "hang")
        lab.held.clear()
        await lab.night(22)
        assert await lab.states() == {21: "cancelled", 22: "succeeded"}


async def test_deploying_again_does_not_move_a_period(lab):
    await lab.deploy(seconds=86_400)
    due_us = Schedules.next_us(await lab.row())
    lab.set_time("2027-03-21T11:00")
    await lab.deploy(seconds=86_400, overlap="allow")
    assert Schedules.next_us(await lab.row()) == due_us


async def test_a_month_counts_each_days_states(lab):
    async with lab.leader():
        await lab.night(22, "fail")
        days = await lab.scheduled.days_of(await lab.row(), "")
    assert len(days) == 31
    assert {each.date: each.counts for each in days if each.counts} == {
        "2027-03-21": {"missed": 1},
        "2027-03-22": {"failed": 1},
    }


async def test_a_pause_outlasts_a_version_without_the_schedule(lab):
    async with lab.leader():
        await lab.scheduled.set_paused(lab.function_id, is_paused=True)
    await lab.deploy(is_scheduled=False)
    await lab.deploy()
    assert (await lab.row()).is_paused


async def test_days_that_were_backfilled_at_another_hour_are_not_doubled(lab):
    async with lab.leader():
        await lab.backfill(first="2027-03-01", last="2027-03-02")
        await lab.deploy(**NIGHTLY | {"cron": "0 4 * * *"})
        await lab.backfill(first="2027-03-01", last="2027-03-03", skip_succeeded=True)
    assert [f"{each:%d %H:%M}" for each in lab.given] == ["01 02:30", "02 02:30", "03 04:00"]


@pytest.mark.parametrize("end", ["succeeded", "failed", "cancelled"])
async def test_a_run_ends_as_the_calls_that_it_has_left_behind(lab, end):
    async def spawn_and_return(parent):
        call_id = await lab.durable.spawn(lab.function_id, [pickle.dumps(((), {}))], parent=parent)
        lab.held.pop().answer()
        async with asyncio.timeout(30):
            while not (lab.held and (await lab.durable.settled(parent)).ended_at_us):
                lab.cluster.advance(0.01)
        assert await lab.states() == {21: "running"}
        return call_id

    async with lab.leader():
        await lab.night(21, "hang")
        last = await spawn_and_return(await spawn_and_return((await lab.row()).last_call_id))
        if end == "cancelled":
            await lab.engine.cancel_runs(await lab.row(), "ada")
        else:
            lab.held[0].answer() if end == "succeeded" else lab.held[0].raise_error()
        assert (await lab.durable.settled(last)).ended_at_us
        assert await lab.states() == {21: end}
