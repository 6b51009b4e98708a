"""Logs of containers on the disk: kept, read, followed, bounded."""

from __future__ import annotations

import asyncio
import os
import threading
import time
from collections.abc import AsyncIterator, Callable, Iterator
from pathlib import Path

import pytest

from hostd.errors import ConflictError, NotFoundError
from hostd.ids import new_id
from hostd.model import LogLine
from hostd.model.workspaces import CONTAINER_PREFIX, GPU_RUN_PREFIX
from hostd.runtime.logs import logread, logstore
from hostd.runtime.logs.logread import Cursor
from hostd.runtime.logs.logstore import GATHER_S, LogStore
from hostd.runtime.logs.segments import SegmentedLog
from tests.fakes.virtual_clock import VirtualClock

APP, OTHER_APP = "ap-00000001", "ap-00000002"
ONE, TWO = "ct-00000001", "ct-00000002"
CALL, OTHER_CALL = "fc-00000001", "fc-00000002"
NOW_US = VirtualClock().wall_us()

Opener = Callable[..., LogStore]


@pytest.fixture
async def opened(tmp_path: Path) -> AsyncIterator[Opener]:
    """Opens stores on one directory; closes them in the end."""
    stores: list[LogStore] = []

    def open_store(
        *, bytes_max: int = 10_000_000, total_bytes_max: int = 10**9, age_max_us: int | None = None
    ) -> LogStore:
        store = LogStore(
            tmp_path / "logs",
            bytes_max=bytes_max,
            total_bytes_max=total_bytes_max,
            clock=VirtualClock(),
            age_max_us=age_max_us,
        )
        stores.append(store)
        return store

    yield open_store
    for store in stores:
        store.close()


@pytest.fixture
def times() -> Iterator[int]:
    return iter(range(NOW_US, NOW_US + 10**9))


def line(text: str, at_us: int, *, source: str = ONE, call: str | None = None) -> LogLine:
    return LogLine(at_us=at_us, container_id=source, stream="stdout", text=text, call_id=call)


async def texts(store: LogStore, ident: str, *, tail: int = 100, follow: bool = False) -> list[str]:
    return [each.text async for each in store.read(ident, tail=tail, follow=follow)]


async def test_a_range_of_time_reads_only_the_logs_that_reach_into_it(
    opened: Opener, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = opened()
    for night in range(30):
        for second in range(3):
            at_us = NOW_US + night * 100 + second
            store.append(line(f"{night}.{second}", at_us, source=f"ct-{night:08}"), APP)
    store.close()
    store, read = opened(), list[str]()

    async def between(first: int, last: int) -> list[str]:
        lines = store.read(APP, tail=100, since_us=NOW_US + first, until_us=NOW_US + last)
        return [each.text async for each in lines]

    assert await between(502, 600) == ["5.2", "6.0"]
    parts = SegmentedLog.parts
    monkeypatch.setattr(
        SegmentedLog, "parts", lambda log, size: read.append(log.path.stem) or parts(log, size)
    )
    assert await between(701, 799) == ["7.1", "7.2"]
    assert read == ["ct-00000007"]


async def test_a_call_that_begins_and_ends_while_its_run_is_looked_up_is_in_the_log(
    opened: Opener,
) -> None:
    store = opened()
    with store.watch_calls() as tree:
        store.note_nested(OTHER_CALL, OTHER_CALL, CALL)
        store.note_nested("fc-stranger", "fc-stranger", "fc-elsewhere")
        store.append(line("nested", NOW_US, call=OTHER_CALL), APP)
        store.append(line("of another run", NOW_US + 1, call="fc-stranger"), APP)
        tree.complete([CALL])
        assert [each.text async for each in store.read(CALL, tail=9, tree=tree)] == ["nested"]


async def test_lines_are_read_at_once_and_whole(opened: Opener) -> None:
    store = opened()
    whole = LogLine(
        at_us=NOW_US, container_id=ONE, stream="stderr", text="ä\n\x00", call_id=CALL, input=3
    )
    store.append(whole, APP)
    assert [each async for each in store.read(ONE, tail=10)] == [whole]


async def test_tail_gives_the_last_lines_in_their_order(
    opened: Opener, times: Iterator[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(logread, "BLOCK_BYTES", 100)
    store = opened()
    for n in range(50):
        store.append(line(f"{n} " + "x" * (n * 7), next(times)), APP)
    found = await texts(store, ONE, tail=5)
    assert [each.split()[0] for each in found] == ["45", "46", "47", "48", "49"]
    assert len(await texts(store, ONE, tail=1_000)) == 50
    assert await texts(store, ONE, tail=0) == []


async def test_earlier_pages_join_without_a_gap(
    opened: Opener, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Lines of one moment (a burst) lie on both sides of the border: the second page has all."""
    monkeypatch.setattr(logread, "BLOCK_BYTES", 300)
    store = opened()
    for n in range(200):
        store.append(line(str(n), NOW_US + n // 7), APP)
    newest = [each async for each in store.read(ONE, tail=50)]
    moment = newest[0].at_us
    page = [each async for each in store.read(ONE, tail=50, until_us=moment)]
    known = sum(each.at_us == moment for each in newest)
    joined = [*page[: len(page) - known], *newest]
    assert [each.text for each in joined] == [str(n) for n in range(200 - len(joined), 200)]
    assert len(joined) > 90


async def test_a_text_is_found_in_the_whole_log(opened: Opener, times: Iterator[int]) -> None:
    store = opened()
    for n in range(300):
        store.append(line(f"Loss {n}" if n % 100 == 0 else "other", next(times)), APP)
    found = [each.text async for each in store.read(ONE, tail=2, text="loss")]
    assert found == ["Loss 100", "Loss 200"]


async def test_app_merges_its_containers_by_time(opened: Opener, times: Iterator[int]) -> None:
    store = opened()
    for n in range(6):
        store.append(line(str(n), next(times), source=(ONE, TWO)[n % 2]), APP)
    store.append(line("other", next(times), source="ct-00000003"), OTHER_APP)
    assert await texts(store, APP) == ["0", "1", "2", "3", "4", "5"]
    assert await texts(store, APP, tail=3) == ["3", "4", "5"]


async def test_call_has_its_own_lines_only(opened: Opener, times: Iterator[int]) -> None:
    store = opened()
    store.append(line(f"names {CALL} in its text", next(times), call=OTHER_CALL), APP)
    for source in (ONE, TWO):
        store.append(line("before", next(times), source=source), APP)
        store.append(line(f"of {source}", next(times), source=source, call=CALL), APP)
    assert await texts(store, CALL) == [f"of {ONE}", f"of {TWO}"]


async def test_lines_survive_a_restart(opened: Opener, times: Iterator[int]) -> None:
    first = opened()
    first.append(line("a", next(times), call=CALL), APP)
    first.close()
    second = opened()
    assert await texts(second, ONE) == ["a"]
    assert await texts(second, CALL) == ["a"]
    assert await texts(second, APP, follow=True) == ["a"]


@pytest.mark.parametrize("prefix", [CONTAINER_PREFIX, GPU_RUN_PREFIX])
async def test_the_containers_of_workspaces_have_logs_that_last(opened, prefix):
    container = new_id(prefix)
    first = opened()
    first.append(line("it stops soon", NOW_US, source=container), container)
    first.close()
    second = opened()
    assert await texts(second, container) == ["it stops soon"]
    with pytest.raises(NotFoundError):  # The API lets everybody ask for this beginning.
        await texts(second, "ct-")


async def test_unknown_ids_are_not_found_and_never_become_paths(opened: Opener) -> None:
    store = opened()
    for ident in ("ct-99999999", "", "ct-", "../../etc/passwd", "ap-0000"):
        with pytest.raises(NotFoundError):
            await texts(store, ident)
    store.append(line("x", NOW_US, source="../evil"), APP)
    store.append(line("x", NOW_US), "../evil")
    assert store.statistics().containers == 0


async def test_prefixes_must_be_unique(opened: Opener, times: Iterator[int]) -> None:
    store = opened()
    store.append(line("a", next(times), source="ct-aaaaaaaa"), APP)
    store.append(line("b", next(times), source="ct-aaaabbbb"), APP)
    assert await texts(store, "ct-aaaaa") == ["a"]
    with pytest.raises(ConflictError, match="several"):
        await texts(store, "ct-aaaa")


async def test_ended_object_without_lines_has_an_empty_log(opened: Opener) -> None:
    store = opened()
    store.begin(ONE, APP)
    store.begin(CALL, APP)
    for ident in (ONE, CALL):
        store.end(ident)
        assert await texts(store, ident, follow=True) == []


# --- following ---


async def follow(
    store: LogStore, ident: str, tail: int = 100
) -> tuple[list[str], asyncio.Task[None]]:
    found: list[str] = []

    async def collect() -> None:
        async for each in store.read(ident, tail=tail, follow=True):
            found.append(each.text)  # noqa: PERF401 - the test looks while it grows

    task = asyncio.get_running_loop().create_task(collect())
    for _ in range(200):
        await asyncio.sleep(0.005)
        if found or task.done():
            break
    return found, task


async def test_follower_gets_each_line_once_until_the_container_ends(
    opened: Opener, times: Iterator[int]
) -> None:
    store = opened()
    store.begin(ONE, APP)
    store.append(line("old", next(times)), APP)
    found, task = await follow(store, ONE)
    for n in range(3):
        store.append(line(f"new {n}", next(times)), APP)
    store.append(line("elsewhere", next(times), source=TWO), APP)
    store.end(ONE)
    async with asyncio.timeout(5):
        await task
    assert found == ["old", "new 0", "new 1", "new 2"]
    assert store.statistics().followers == 0


@pytest.mark.parametrize("ident", [APP, CALL])
async def test_apps_and_calls_are_followed_to_their_end(
    opened: Opener, times: Iterator[int], ident: str
) -> None:
    store = opened()
    store.begin(APP, APP)
    store.begin(CALL, APP)
    store.append(line("old", next(times), call=CALL), APP)
    found, task = await follow(store, ident)
    store.append(line("new", next(times), source=TWO, call=CALL), APP)
    store.end(ident)
    async with asyncio.timeout(5):
        await task
    assert found == ["old", "new"]


async def test_lines_written_while_the_tail_is_read_come_once(
    opened: Opener, times: Iterator[int]
) -> None:
    store = opened()
    store.begin(ONE, APP)
    written = 0
    async with asyncio.timeout(10):
        for _ in range(20):
            reader = store.read(ONE, tail=100_000, follow=True)
            for _ in range(20):
                store.append(line(str(written), next(times)), APP)
                written += 1
            seen = [await anext(reader)]
            while len(seen) < written:
                if len(seen) % 7 == 0:
                    store.append(line(str(written), next(times)), APP)
                    written += 1
                seen.append(await anext(reader))
            assert [int(each.text) for each in seen] == list(range(written))
            await reader.aclose()


async def test_reader_that_leaves_is_forgotten(opened: Opener, times: Iterator[int]) -> None:
    store = opened()
    store.begin(ONE, APP)
    store.append(line("x", next(times)), APP)
    _, task = await follow(store, ONE)
    task.cancel()
    await asyncio.gather(task, return_exceptions=True)
    assert store.statistics().followers == 0


async def test_slow_follower_is_told_what_it_missed(
    opened: Opener, times: Iterator[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(logstore, "FOLLOWER_LINES_MAX", 5)
    store = opened()
    store.begin(ONE, APP)
    store.append(line("old", next(times)), APP)
    found, task = await follow(store, ONE)
    for n in range(20):
        store.append(line(str(n), next(times)), APP)
    store.end(ONE)
    async with asyncio.timeout(5):
        await task
    lost = "15 lines were lost: the reader was too slow"
    assert found == ["old", lost, "15", "16", "17", "18", "19"]


async def test_close_ends_followers(opened: Opener, times: Iterator[int]) -> None:
    store = opened()
    store.begin(ONE, APP)
    store.append(line("old", next(times)), APP)
    _, task = await follow(store, ONE)
    store.close()
    async with asyncio.timeout(5):
        await task


# --- bounds ---


def count_with_gaps(found, *, first=1):
    """Check that each numbered line is there or is counted by a note, and return their number."""
    expected = first
    for text in found:
        number = int(text.removeprefix("truncated: ").split()[0])
        if " lines " in text:
            expected += number
        else:
            assert number == expected
            expected += 1
    return expected - first


async def test_log_beyond_its_size_keeps_its_beginning_and_its_end_and_says_so(
    opened: Opener, times: Iterator[int]
) -> None:
    store = opened(bytes_max=2_000)
    store.begin(ONE, APP)
    written = [f"{n} " + "x" * 100 for n in range(100)]
    for text in written:
        store.append(line(text, next(times), call=CALL), APP)
    live = await texts(store, ONE)
    assert count_with_gaps(live, first=0) == 100
    assert live[:6] == written[:6]
    assert live[-2:] == written[-2:]
    assert len(live) < 20
    assert await texts(store, CALL) == live
    assert await texts(store, CALL, tail=1) == written[-1:]
    store.end(ONE)
    ended = await texts(store, ONE)
    assert ended == live
    store.close()
    assert await texts(opened(), ONE) == live


async def test_oldest_ended_logs_go_when_all_are_too_large(
    opened: Opener, times: Iterator[int], tmp_path: Path
) -> None:
    store = opened(total_bytes_max=10_000)
    for n in range(10):
        source = f"ct-0000000{n}"
        store.begin(source, APP)
        for _ in range(10):
            store.append(line("x" * 100, next(times), source=source), APP)
        store.end(source)
        await texts(store, source)
    assert len(list((tmp_path / "logs" / APP).iterdir())) < 10
    assert store.statistics().bytes <= 10_000 + 2_500
    with pytest.raises(NotFoundError):
        await texts(store, "ct-00000000")
    assert len(await texts(store, "ct-00000009")) == 10


async def test_live_logs_share_the_space_when_it_is_all_theirs(
    opened: Opener, times: Iterator[int]
) -> None:
    store = opened(total_bytes_max=20_000)
    for source in (ONE, TWO):
        store.begin(source, APP)
    for _ in range(400):
        for source in (ONE, TWO):
            store.append(line("x" * 100, next(times), source=source), APP)
    await texts(store, APP)
    assert store.statistics().bytes < 26_000
    assert store.statistics().dropped > 0


async def test_old_logs_go_at_the_next_start_only_on_a_guest(
    opened: Opener, times: Iterator[int], tmp_path: Path
) -> None:
    store = opened()
    for source in (ONE, TWO):
        store.append(line("x", next(times), source=source, call=CALL), APP)
    store.close()
    old_s = (NOW_US - logstore.GUEST_AGE_MAX_US) / 1e6 - 60
    os.utime(tmp_path / "logs" / APP / f"{ONE}.jsonl", (old_s, old_s))
    fresh_s = NOW_US / 1e6
    os.utime(tmp_path / "logs" / APP / f"{TWO}.jsonl", (fresh_s, fresh_s))
    assert await texts(opened(), ONE) == ["x"]
    again = opened(age_max_us=logstore.GUEST_AGE_MAX_US)
    with pytest.raises(NotFoundError):
        await texts(again, ONE)
    assert await texts(again, CALL) == ["x"]
    assert not (tmp_path / "logs" / APP / f"{ONE}.jsonl").exists()


async def test_memory_of_waiting_lines_is_bounded(
    opened: Opener, times: Iterator[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(logstore, "WAITING_BYTES_MAX", 5_000)
    monkeypatch.setattr(logstore, "SMALL_WAITING_BYTES", 1_000)
    store = opened()
    store.begin(ONE, APP)
    for _ in range(200):
        store.append(line("x" * 100, next(times)), APP)
    found = await texts(store, ONE, tail=1_000)
    assert found[-1] == f"{201 - len(found)} lines are lost here: the host's disk was too slow"
    assert len(found) < 40
    store.append(line("the disk has caught up", next(times)), APP)
    assert await texts(store, ONE, tail=1_000) == [*found, "the disk has caught up"]


async def test_lines_that_cannot_be_written_are_lost_and_later_ones_are_not(
    opened: Opener, times: Iterator[int], tmp_path: Path
) -> None:
    store = opened()
    (tmp_path / "logs" / APP).write_text("a file where the directory should be")
    store.append(line("lost", next(times)), APP)
    store.append(line("lost too", next(times)), APP)
    note = "2 lines are lost here: the host's disk refused them (File exists)"
    assert await texts(store, ONE) == [note]
    (tmp_path / "logs" / APP).unlink()
    store.append(line("kept", next(times)), APP)
    assert await texts(store, ONE) == [note, "kept"]
    assert [each.text for each in (await store.read_on(ONE, Cursor()))[0]] == [note, "kept"]


async def test_torn_line_is_skipped(opened: Opener, times: Iterator[int], tmp_path: Path) -> None:
    first = opened()
    first.append(line("whole", next(times)), APP)
    first.close()
    with (tmp_path / "logs" / APP / f"{ONE}.jsonl").open("a") as file:
        file.write('{"at_us":17,"contai')
    assert await texts(opened(), ONE) == ["whole"]


async def test_appending_costs_the_loop_little(opened: Opener, times: Iterator[int]) -> None:
    store = opened(bytes_max=10**9)
    store.begin(ONE, APP)
    begin = time.thread_time()
    for _ in range(20_000):
        store.append(line("x" * 80, next(times), call=CALL), APP)
    # A sanity bound, not a benchmark: 100 us a line would stall the daemon.
    assert (time.thread_time() - begin) / 20_000 < 100e-6
    assert len(await texts(store, ONE, tail=100_000)) == 20_000


async def test_a_closed_store_hands_nothing_to_its_ended_thread(tmp_path):
    happened = []
    loop = asyncio.get_running_loop()
    handler = loop.get_exception_handler()
    loop.set_exception_handler(lambda _, context: happened.append(context))
    store = LogStore(tmp_path, bytes_max=2**20)
    store.close()
    store.when_written(lambda: happened.append("written"))
    await asyncio.sleep(2 * GATHER_S)  # The loop runs its timers in their order.
    loop.set_exception_handler(handler)
    assert happened == []


@pytest.mark.parametrize(("keep_free_bytes", "is_whole"), [(0, True), (2**62, False)])
async def test_lasting_work_has_only_its_own_limit_while_the_disk_has_room(
    opened, times, keep_free_bytes, is_whole
):
    store = opened(total_bytes_max=20_000)
    store.keep_free_bytes = keep_free_bytes
    store.begin(ONE, APP, is_lasting=True)
    store.begin(TWO, APP)
    await texts(store, ONE)
    for _ in range(400):
        for source in (ONE, TWO):
            store.append(line("x" * 100, next(times), source=source), APP)
    assert (len(await texts(store, ONE, tail=1_000)) == 400) == is_whole
    assert store.kept_bytes_of(TWO) < 21_000


async def test_a_running_job_does_not_push_out_the_logs_of_ended_functions(opened, times):
    store = opened(total_bytes_max=20_000)
    store.append(line("kept", next(times), source=TWO), APP)
    store.end(TWO)
    store.begin(ONE, APP, is_lasting=True)
    for _ in range(400):
        store.append(line("x" * 100, next(times)), APP)
    store.prune()
    assert await texts(store, TWO) == ["kept"]
    store.end(ONE)
    store.prune()
    assert store.statistics().bytes <= 20_000


def print_numbers(store, numbers):
    for number in numbers:
        store.append(line(str(number), NOW_US + number), APP)


async def test_a_rotating_log_keeps_its_size_and_its_one_gap_through_kills(opened, tmp_path):
    for first in range(1, 3_001, 500):
        store = opened(bytes_max=40_000)  # The store before it is not closed.
        print_numbers(store, range(first, first + 500))
        found = await texts(store, ONE, tail=10_000)
        assert count_with_gaps(found) == first + 499
    assert sum(text.startswith("truncated") for text in found) == 1
    assert sum(each.stat().st_size for each in (tmp_path / "logs" / APP).iterdir()) < 51_000


@pytest.mark.parametrize("by_time", [False, True])
async def test_a_reader_that_keeps_up_gets_every_line_of_a_rotating_log(opened, by_time):
    store, cursor, found = opened(bytes_max=80_000), Cursor(), []
    for first in range(1, 2_001, 50):
        print_numbers(store, range(first, first + 50))
        while store.has_more(ONE, cursor):
            lines, cursor = await store.read_on(ONE, Cursor(0, cursor.at_us) if by_time else cursor)
            found += [int(each.text) for each in lines]
    assert found == list(range(1, 2_001))


async def test_a_reader_that_comes_late_is_told_of_the_gap(opened):
    store, cursor, found = opened(bytes_max=40_000), Cursor(), []
    print_numbers(store, range(1, 2_001))
    while store.has_more(ONE, cursor):
        lines, cursor = await store.read_on(ONE, cursor)
        found += [each.text for each in lines]
    assert count_with_gaps(found) == 2_000


async def test_a_cancelled_reader_costs_no_line(opened):
    """A change of leader cancels requests, whose lines may still wait for the writing thread."""
    store, disk = opened(), threading.Event()
    store._thread.submit(disk.wait, 60)
    print_numbers(store, [1])
    reader = asyncio.ensure_future(texts(store, ONE))
    await asyncio.sleep(0)
    reader.cancel()
    await asyncio.wait([reader])
    disk.set()
    assert await texts(store, ONE) == ["1"]


@pytest.mark.parametrize("name", [ONE, "sb-00000001"])
async def test_lasting_work_waits_for_a_slow_disk_and_loses_nothing(opened, monkeypatch, name):
    for bound in ("WAITING_BYTES_MAX", "SMALL_WAITING_BYTES", "CREDIT_BYTES"):
        monkeypatch.setattr(logstore, bound, 1_000)
    store = opened()
    store.begin(name, APP, is_lasting=True)
    for number in range(100):
        store.append(line("x", NOW_US + number, source=name), APP)
    assert store.is_behind(name)
    assert await texts(store, name) == ["x"] * 100
    assert not store.is_behind(name)
