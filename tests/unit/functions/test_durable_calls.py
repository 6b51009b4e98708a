"""Durable calls and schedules over a real store, with containers that do what the test says."""

import asyncio
import hashlib
from contextlib import asynccontextmanager, suppress

import pytest

from hostd.errors import InvalidError
from hostd.functions import durable as durable_module
from hostd.functions.durable import DurableCalls
from hostd.functions.schedules import Schedules
from hostd.ids import AppId, Digest, FunctionId, new_id
from hostd.model import FunctionSpec, Schedule
from hostd.store import Store
from hostd.store.apps import Definition, PublishApp
from tests.fakes.cluster_of_one import ClusterOfOne

SPEC = FunctionSpec(name="report", image_id="im-" + "a" * 26, module="m", qualname="report")


class Blobs(dict):
    """A content store in memory."""

    async def put(self, data):
        name = Digest("blake3:" + hashlib.sha256(data).hexdigest())
        self[name] = data
        return name

    async def get(self, name):
        return self[name]


class Host:
    """A daemon's scheduler and durable calls; the store and the blobs outlive it."""

    def __init__(self, store, blobs, clock=None):
        self.store = store
        self.cluster = ClusterOfOne()
        self.clock = clock or self.cluster.clock
        self.durable = DurableCalls(
            results_days=lambda: asyncio.sleep(0, 7),
            scheduler=self.cluster.scheduler,
            store=store,
            blobs=blobs,
            clock=self.clock,
        )
        self.schedules = Schedules(store=store, durable=self.durable, jobs=None, clock=self.clock)

    def run_app(self, app_id, functions):
        """Run an app whose containers answer at once with the payload, as long as ``answers``."""
        self.answers, self.holds = True, asyncio.Event()
        launcher = self.cluster.launcher
        plain_launch = launcher.launch

        def launch(container_id, function, events, **more):
            container = plain_launch(container_id, function, events, **more)
            loop = asyncio.get_running_loop()
            container.on_input = lambda each, _: (
                loop.call_soon(each.answer) if self.answers else self.holds.set()
            )
            loop.call_soon(container.ready)
            return container

        launcher.launch = launch
        definitions = self.cluster.definitions(app_id, functions)
        self.cluster.scheduler.add_app("daily", definitions, app_id, None)

    @asynccontextmanager
    async def running(self):
        task = asyncio.get_running_loop().create_task(self.durable.run())
        try:
            yield self
        finally:
            task.cancel()
            with suppress(asyncio.CancelledError):
                await task

    async def results(self, call_id):
        """All results of a call, when it has ended."""
        while True:
            async with self.durable.watch([call_id]) as changed:
                row = await self.store.calls.find(call_id)
                if row.ended_at_us:
                    break
                await changed(10)
        rows = await self.store.calls.results([(call_id, 0, row.inputs)], limit=100_000)
        return [(each.position, await self.durable.payload(each.fields)) for _, each in rows]


@pytest.fixture
async def store(tmp_path):
    opened = await Store.open(tmp_path / "state.db", clock=ClusterOfOne().clock, ballast_bytes=0)
    yield opened
    await opened.close()


async def publish(store, spec=SPEC, at_us=1):
    function_id = FunctionId(new_id("fu"))
    published = await store.propose(
        PublishApp(
            at_us=at_us,
            id=AppId(new_id("ap")),
            environment="main",
            name="daily",
            definition=Definition.of([spec]),
            fingerprint=str(at_us),
            functions={spec.name: function_id},
        )
    )
    return published.app_id, published.functions


async def test_open_inputs_run_again_after_a_restart_and_answered_ones_do_not(store, monkeypatch):
    monkeypatch.setattr(durable_module, "OUTSTANDING_MAX", 4)
    app_id, functions = await publish(store)
    blobs = Blobs()
    payloads = [b"%d" % number for number in range(8)] + [b"large" * 100_000]
    first = Host(store, blobs)
    first.run_app(app_id, functions)
    async with first.running():
        call_id = await first.durable.spawn(
            functions["report"], payloads[:2], is_map=True, last=False
        )
        await first.durable.add_inputs(call_id, 2, payloads[2:], last=False)
        while (await store.calls.find(call_id)).answered < 9:
            async with first.durable.watch([call_id]) as changed:
                await changed(0.05)
        first.answers = False
        await first.durable.add_inputs(call_id, 9, [b"late"], last=True)
        async with asyncio.timeout(30):
            await first.holds.wait()
    second = Host(store, blobs)
    second.run_app(app_id, functions)
    async with second.running():
        expected = list(enumerate([*payloads, b"late"]))
        assert await second.results(call_id) == expected
    sent = [payload for each in second.cluster.launcher.containers for payload in each.sent]
    assert sent == [b"late"]


async def test_one_key_is_one_call_and_generators_are_refused(store):
    stream = FunctionSpec(
        name="stream", image_id=SPEC.image_id, module="m", qualname="s", is_generator=True
    )
    app_id, functions = await publish(store)
    host = Host(store, Blobs())
    host.run_app(app_id, functions)
    [generator] = host.cluster.app(stream)
    async with host.running():
        first = await host.durable.spawn(functions["report"], [b"1"], key="k")
        assert await host.durable.spawn(functions["report"], [b"2"], key="k") == first
        assert await host.results(first) == [(0, b"1")]
        with pytest.raises(InvalidError, match="cannot be spawned"):
            await host.durable.spawn(generator, [b"1"])


async def test_missed_schedule_runs_once_and_a_running_call_is_not_overtaken(store):
    clock = ClusterOfOne().clock
    hourly = FunctionSpec(
        name="report", image_id=SPEC.image_id, module="m", qualname="r",
        schedule=Schedule(cron="0 * * * *"),
    )  # fmt: skip
    app_id, functions = await publish(store, hourly, at_us=clock.wall_us())
    host = Host(store, Blobs(), clock)
    host.run_app(app_id, functions)

    async def outcomes():
        return [each.outcome for each in await store.schedules.fires(functions["report"])]

    async with host.running():
        assert 0 < await host.schedules.fire_due() <= 60
        assert await outcomes() == []
        clock.advance(5 * 3_600_000_000)
        await host.schedules.fire_due()
        assert await outcomes() == ["started"]
        [row] = await store.schedules.all()
        await host.results(row.last_call_id)
        host.answers = False
        for _ in range(2):
            clock.advance(3_600_000_000)
            await host.schedules.fire_due()
        assert await outcomes() == ["skipped", "started", "started"]


@pytest.fixture
async def busy(store):
    """A host and its function, whose only call runs until the test lets its container answer."""
    app_id, functions = await publish(store)
    host = Host(store, Blobs())
    host.run_app(app_id, functions)
    host.answers = False
    async with host.running():
        call_id = await host.durable.spawn(functions["report"], [b"first"])
        await asyncio.wait_for(host.holds.wait(), 30)
        host.answers = True
        yield host, functions["report"], call_id


async def run_through_the_store(host, function_id):
    """A map that gets its inputs later always waits in the store until the feeder brings it."""
    async with asyncio.timeout(30):
        call_id = await host.durable.spawn(function_id, [], is_map=True, last=False)
        await host.durable.add_inputs(call_id, 0, [b"next"], last=True)
        assert await host.results(call_id) == [(0, b"next")]


async def test_a_call_runs_that_is_stored_while_the_last_running_one_ends(busy):
    host, function_id, _ = busy
    host.cluster.launcher.containers[0].answer()
    await run_through_the_store(host, function_id)


async def test_a_backlog_runs_although_the_last_running_call_ends_while_it_is_read(
    busy, store, monkeypatch
):
    host, function_id, first = busy
    read = store.calls.open

    async def read_slowly(*args, **options):
        monkeypatch.setattr(store.calls, "open", read)
        host.cluster.launcher.containers[0].answer()
        await host.results(first)
        return await read(*args, **options)

    monkeypatch.setattr(durable_module, "ACTIVE_MAX", 2)
    monkeypatch.setattr(store.calls, "open", read_slowly)
    await asyncio.gather(*(run_through_the_store(host, function_id) for _ in range(5)))
    async with asyncio.timeout(30):
        while host.durable._lanes:  # noqa: ASYNC110  # Nothing announces that memory is freed.
            await asyncio.sleep(0.01)
