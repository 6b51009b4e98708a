"""hostd.Queue against the real API and store."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import queue
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest

import hostd
from hostd.errors import InvalidError
from hostd.sdk.asking import ask
from hostd.sdk.client import Client
from hostd.store.housekeeping import Housekeeper
from hostd.store.queues import ITEMS_MAX, ReturnItems, TakeItems

pytestmark = pytest.mark.usefixtures("host")


@pytest.fixture
def items(request):
    with hostd.Queue.ephemeral() as made:
        yield made


def test_items_come_in_order_and_partitions_are_apart(items):
    items.put("a")
    items.put_many(["b", "c"])
    items.put("x", partition="other")
    assert (items.len(), items.len(partition="other"), items.len(total=True)) == (3, 1, 4)
    assert list(items.iterate()) == ["a", "b", "c"]
    assert (items.get(), items.get_many(5)) == ("a", ["b", "c"])
    assert (items.get(block=False), items.get_many(2, block=False)) == (None, [])
    with pytest.raises(queue.Empty):
        items.get(timeout=0.01)
    items.clear(all=True)
    assert len(items) == items.len(total=True) == 0


def test_waiting_consumers_get_each_item_once(items):
    async def consume():
        got = []
        while (item := await items.get.aio()) is not None:
            got.append(item)
        return got

    async def main():
        consumers = [asyncio.ensure_future(consume()) for _ in range(12)]
        for i in range(0, 60, 3):
            await items.put_many.aio([i, i + 1, i + 2])
        await items.put_many.aio([None] * 12)
        return await asyncio.wait_for(asyncio.gather(*consumers), 30)

    found = Counter(item for got in asyncio.run(main()) for item in got)
    assert found == Counter(range(60))


def test_cancelled_consumer_takes_nothing(items):
    async def main():
        waiting = asyncio.ensure_future(items.get.aio())
        await asyncio.sleep(0.05)
        waiting.cancel()
        await asyncio.wait([waiting])

    asyncio.run(main())
    items.put(1)
    assert items.get(timeout=10) == 1


def test_impatient_consumers_lose_nothing(items):
    """Their tasks are cancelled at any moment: before, while and after an item was taken."""

    async def main():
        await items.put_many.aio(list(range(40)))
        got = []
        for patience in itertools.cycle([0.0005, 0.002, 0.004, 0.008, 5]):
            with contextlib.suppress(TimeoutError, queue.Empty):
                got.append(await asyncio.wait_for(items.get.aio(timeout=0.2), patience))
            if len(got) == 40:
                return got

    assert sorted(asyncio.run(asyncio.wait_for(main(), 60))) == list(range(40))
    assert items.len() == 0


def test_item_that_arrives_as_its_consumer_is_cancelled_goes_back(items):
    async def main():
        before = set(threading.enumerate())
        consumer = asyncio.ensure_future(items.get.aio())
        await asyncio.sleep(0)
        for thread in set(threading.enumerate()) - before:
            if thread.name == "hostd-aio":
                thread.join(30)  # The item waits for the loop now; the cancellation comes after it.
        asyncio.get_running_loop().call_soon(consumer.cancel)
        with pytest.raises(asyncio.CancelledError):
            await consumer

    items.put("precious")
    asyncio.run(main())
    assert items.get(timeout=10) == "precious"


def test_full_partition_refuses_or_waits_for_room(items):
    for _ in range(ITEMS_MAX // 1_000):
        items.put_many([0] * 1_000)
    with pytest.raises(queue.Full, match="5000 items"):
        items.put(1, block=False)
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(items.put, 1, timeout=30)
        assert len(items.get_many(10)) == 10
        waiting.result(30)
    assert items.len() == ITEMS_MAX - 9


def test_lost_answer_is_given_again(items):
    items.put_many([1, 2])
    path = f"/api/v1/queues/{items.object_id}/take"
    wanted = {"count": 1, "request_id": "rq-lost-answer"}
    first = ask(Client.shared(), "POST", path, wanted)
    assert ask(Client.shared(), "POST", path, wanted) == first
    assert items.get() == 2


def test_iterate_waits_for_new_items(items):
    seen, first = [], threading.Event()

    def read():
        for item in items.iterate(item_poll_timeout=0.5):
            seen.append(item)
            first.set()

    items.put(1)
    reader = threading.Thread(target=read)
    reader.start()
    assert first.wait(30)
    items.put(2)
    reader.join(30)
    assert seen == [1, 2]
    assert items.len() == 2


@pytest.mark.parametrize("name", ["", "a" * 65, "ä" * 33, 7])
def test_wrong_partition_names_are_refused(items, name):
    with pytest.raises(InvalidError, match="partition"):
        items.put(1, partition=name)


@pytest.mark.parametrize("timeout", [-1, float("nan"), "5"])
def test_wrong_timeouts_are_refused(items, timeout):
    for call in (items.get, lambda timeout: items.put(1, timeout=timeout)):
        with pytest.raises(InvalidError, match="timeout is"):
            call(timeout=timeout)


def days_pass(own, days):
    own.clock.ahead_us += days * 86_400 * 10**6
    own.do(Housekeeper(own.parts.store, own.clock).sweep())


def test_items_stay_until_they_are_taken_unless_the_caller_has_set_a_limit(own):
    items = hostd.Queue.from_name("q", create_if_missing=True)
    items.put_many([1, 2])
    items.put(3, partition="limited", partition_ttl=30 * 86_400)
    days_pass(own, 29)
    assert (items.get(), items.len(total=True)) == (1, 2)
    days_pass(own, 700)
    assert (items.get(), items.len(total=True)) == (2, 0)


def test_only_empty_partitions_give_their_places_back(own, monkeypatch):
    monkeypatch.setattr("hostd.store.queues.PARTITIONS_MAX", 2)
    items = hostd.Queue.from_name("q", create_if_missing=True)
    for partition in ("emptied", "returned"):
        items.put(1, partition=partition)
    items.get(partition="emptied")
    same = {"queue_id": items.object_id, "partition": "returned", "request_id": "r"}
    for command in (TakeItems, ReturnItems):
        own.do(own.parts.store.propose(command(at_us=own.clock.wall_us(), **same)))
    days_pass(own, 2)
    items.put(1, partition="new")
    assert items.len(total=True) == 2


@pytest.mark.parametrize("ttl", [0, -1, float("nan"), float("inf")])
def test_wrong_partition_lifetimes_are_refused(items, ttl):
    with pytest.raises(InvalidError):
        items.put(1, partition_ttl=ttl)


@pytest.mark.parametrize("count", [0, -1, 1.5, None])
def test_wrong_counts_are_refused(items, count):
    with pytest.raises(InvalidError, match="n_values is"):
        items.get_many(count)
