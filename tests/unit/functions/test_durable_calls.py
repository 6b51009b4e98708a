"""Durable calls over a real store, with containers that do what the test says."""

import asyncio
import hashlib
import itertools
from contextlib import asynccontextmanager, suppress

import pytest

from hostd.errors import ConflictError, InvalidError
from hostd.functions import credit
from hostd.functions import durable as durable_module
from hostd.functions.durable import DurableCalls
from hostd.ids import AppId, Digest, FunctionId, new_id
from hostd.model import FunctionSpec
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


async def until(is_true):
    async with asyncio.timeout(60):
        while not await is_true():  # noqa: ASYNC110  # Nothing announces these states.
            await asyncio.sleep(0.01)


def note_bytes_held(host, monkeypatch):
    """Return a list that gets the bytes of arguments in memory, each time that more come."""
    scheduler, held = host.cluster.scheduler, []
    add_inputs = scheduler.add_inputs

    def add_and_note(*args, **options):
        add_inputs(*args, **options)
        held.append(scheduler.statistics().bytes_held)

    monkeypatch.setattr(scheduler, "add_inputs", add_and_note)
    monkeypatch.setattr(credit, "USER_BYTES", 2 * 2**20)
    return held


@pytest.mark.parametrize("size", [100_000, 500_000], ids=["in rows", "in blobs"])
async def test_a_map_of_large_arguments_is_read_as_room_appears(busy, monkeypatch, size):
    host, function_id, _ = busy
    held = note_bytes_held(host, monkeypatch)
    payloads = [b"%03d" % number + bytes(size) for number in range(8_000_000 // size)]
    call_id = await host.durable.spawn(function_id, [], is_map=True, last=False)
    for first, payload in enumerate(payloads):
        await host.durable.add_inputs(call_id, first, [payload], last=first == len(payloads) - 1)
    host.cluster.launcher.containers[0].answer()
    async with asyncio.timeout(60):
        assert await host.results(call_id) == list(enumerate(payloads))
    assert max(held) < 3 * 2**20


async def test_single_calls_with_large_arguments_share_one_window(busy, monkeypatch):
    host, function_id, _ = busy
    held = note_bytes_held(host, monkeypatch)
    calls = [await host.durable.spawn(function_id, [bytes(500_000)]) for _ in range(16)]
    host.cluster.launcher.containers[0].answer()
    async with asyncio.timeout(60):
        for call_id in calls:
            assert await host.results(call_id) == [(0, bytes(500_000))]
    assert max(held) < 3 * 2**20


async def test_a_call_that_a_container_waits_for_passes_a_full_window(busy, monkeypatch):
    host, function_id, _ = busy
    held = note_bytes_held(host, monkeypatch)
    calls = [await host.durable.spawn(function_id, [bytes(2**20)]) for _ in range(5)]
    before = len(held)
    await host.durable.hurry(calls[-1:])
    await until(lambda: asyncio.sleep(0, len(held) > before))
    assert (await host.cluster.scheduler.call(calls[-1])).inputs_total == 1


async def test_a_map_whose_client_has_gone_ends_after_the_inputs_that_it_has(busy, store):
    host, function_id, _ = busy
    call_id = await host.durable.spawn(function_id, [b"0", b"1"], is_map=True, last=False)
    host.durable.note_abandoned(call_id, 0)
    host.cluster.launcher.containers[0].answer()
    async with asyncio.timeout(60):
        assert await host.results(call_id) == [(0, b"0"), (1, b"1")]
    assert "went away after it had sent 2" in (await store.calls.find(call_id)).problem["detail"]
    with pytest.raises(ConflictError, match="takes no inputs after 2"):
        await host.durable.add_inputs(call_id, 2, [b"2"], last=True)


async def test_a_map_goes_on_when_its_last_inputs_are_announced_again(busy, store):
    """A client repeats a message, or the feeder has read the inputs before it hears of them."""
    host, function_id, _ = busy
    call_id = await host.durable.spawn(function_id, [b"0"], is_map=True, last=False)
    async with asyncio.timeout(60):
        for _ in range(2):
            await host.durable.add_inputs(call_id, 1, [b"1"], last=True)
            # The feeder takes one call after another, and has passed the map when it ends this one.
            later = await host.durable.spawn(function_id, [], is_map=True, last=False)
            await host.durable.add_inputs(later, 0, [], last=True)
            await host.results(later)
        assert (await host.durable.settled(call_id)).problem is None
        host.cluster.launcher.containers[0].answer()
        assert await host.results(call_id) == [(0, b"0"), (1, b"1")]


async def test_inputs_that_a_container_and_the_feeder_read_at_once_run_once(store, monkeypatch):
    app_id, functions = await publish(store)
    host = Host(store, Blobs())
    host.run_app(app_id, functions)
    listed, both_have_read = store.calls.unanswered, asyncio.Barrier(2)
    reads = itertools.count()

    async def unanswered(*args, **options):
        found = await listed(*args, **options)
        if (number := next(reads)) == 0:
            await host.durable.add_inputs(call_id, 1, [], last=False)  # This wakes the feeder.
        if number < 2:
            await both_have_read.wait()
        return found

    async def none_open(*_, **__):
        return []

    monkeypatch.setattr(store.calls, "open", none_open)  # The call waits behind a backlog.
    monkeypatch.setattr(store.calls, "unanswered", unanswered)
    async with host.running(), asyncio.timeout(60):
        call_id = await host.durable.spawn(functions["report"], [b"0"], is_map=True, last=False)
        await host.durable.hurry([call_id])
        await host.durable.add_inputs(call_id, 1, [b"1"], last=True)
        assert await host.results(call_id) == [(0, b"0"), (1, b"1")]
    sent = [payload for each in host.cluster.launcher.containers for payload in each.sent]
    assert sent == [b"0", b"1"]


async def test_a_retry_runs_the_failed_and_cancelled_inputs_and_no_others(busy, store):
    host, function_id, _ = busy
    container = host.cluster.launcher.containers[0]
    host.answers = False
    payloads = [b"good", b"bad", b"large" * 100_000, b"cancelled"]
    call_id = await host.durable.spawn(function_id, payloads, is_map=True)
    container.answer()
    container.answer()
    container.raise_error()
    container.raise_error()
    await host.durable.cancel(call_id, "enough")
    host.answers = True
    container.answer()
    assert await store.calls.runs(call_id) == [("succeeded", 1), ("failed", 2), ("queued", 1)]
    container.sent.clear()
    row = await store.calls.find(call_id)
    await host.durable.retry(row, row.app_id, function_id)
    async with asyncio.timeout(60):
        assert await host.results(call_id) == list(enumerate(payloads))
    await host.durable.retry(row, row.app_id, function_id)  # A repeated request changes nothing.
    assert (await store.calls.find(call_id)).ended_at_us
    assert container.sent == payloads[1:]


async def test_a_spawn_that_is_repeated_to_a_new_leader_after_its_end_does_not_run_again(store):
    app_id, functions = await publish(store)
    call_id = new_id("fc")
    for _ in range(2):
        host = Host(store, Blobs())
        host.run_app(app_id, functions)
        async with host.running():
            await host.durable.spawn(functions["report"], [b"1"], call_id=call_id)
            assert await host.results(call_id) == [(0, b"1")]
            await host.results(await host.durable.spawn(functions["report"], [b"2"]))
    assert host.cluster.scheduler.statistics().inputs_done == 1
