"""An attempt's results are read to their end, or say that they are not."""

import asyncio
import gc
import sys
import threading
import time
import weakref
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from hostd.jobs.results import collector as module
from hostd.jobs.results import reading, step_runner
from hostd.jobs.results.collector import Collector, HostResults
from hostd.jobs.results.stored import FILES, LOG
from hostd.pool.processes import Pool
from hostd.runtime.logs import logread
from hostd.runtime.logs.logstore import LogStore, log_line
from hostd.store.files.attempt_results import NO_RESULTS
from tests.cluster.lab import wait_for
from tests.support.pool_use import record_kinds

CONTAINER = "ct-00000001"


@pytest.fixture
async def logs(tmp_path):
    made = LogStore(tmp_path / "logs", bytes_max=2**30)
    yield made
    made.close()


@pytest.fixture
def collector(tmp_path, logs, monkeypatch):
    monkeypatch.setattr(module, "batch_outputs", lambda *_: [])
    monkeypatch.setattr(module.stored, "save", lambda _, results: results)
    (tmp_path / "upper/work").mkdir(parents=True)
    return new_collector(tmp_path, logs)


def new_collector(tmp_path, logs):
    return Collector(
        HostResults(Mock(secure=AsyncMock()), logs, None),
        SimpleNamespace(program=SimpleNamespace(mounts=(), score="", command=()), owner=""),
        SimpleNamespace(container_id=CONTAINER, host_id="h-1"),
        SimpleNamespace(upper=tmp_path / "upper", images=()),
        SimpleNamespace(directory="/work", output="/output", home="", dropped=()),
    )


async def reported_at_the_end(collector):
    await collector.read_rest(has_succeeded=True)
    await collector.save()
    results = reported(collector)
    return {each.name: each.last[1] for each in results.curves}, results.read_from


def reported(collector):
    call = collector._host.saving.reports.results.call_args
    return call and call.args[1]


def print_losses(logs, count):
    for step in range(1, count + 1):
        logs.append(
            log_line(CONTAINER, "stdout", b"step %d loss %d.5" % (step, step), step), "ap-1"
        )


async def test_a_score_after_many_pages_of_the_log_is_read(collector, logs, monkeypatch):
    monkeypatch.setattr(logread, "PAGE_BYTES", 4_096)
    texts = [b"epoch 1 accuracy 0.41", *[b"a heron"] * 500, b"epoch 2 accuracy 0.93"]
    for at_us, text in enumerate(texts, 1):
        logs.append(log_line(CONTAINER, "stdout", text, at_us), "ap-1")
    assert await reported_at_the_end(collector) == ({"accuracy": 0.93}, [LOG, FILES])


async def test_the_end_waits_for_a_reader_that_computes(collector, tmp_path, monkeypatch):
    may_end, looks = threading.Event(), []

    def rising_processor_time(_):
        looks.append(time.monotonic())
        if len(looks) > 6:
            may_end.set()
        return len(looks)

    monkeypatch.setattr(module, "READ_EVERY_S", 0.01)
    monkeypatch.setattr(module._ThreadStep, "_processor_s", rising_processor_time)
    collector._start(lambda: may_end.wait(60))
    (tmp_path / "upper/work/results.json").write_text('{"accuracy": 0.875}')
    assert await reported_at_the_end(collector) == ({"accuracy": 0.875}, [LOG, FILES])


async def test_a_reader_that_hangs_does_not_report_that_there_are_no_metrics(
    collector, monkeypatch
):
    may_end = threading.Event()
    monkeypatch.setattr(module, "READ_EVERY_S", 0.01)
    step = collector._start(lambda: may_end.wait(60))
    await collector.read_rest(has_succeeded=True)
    await collector.save()
    may_end.set()
    await step.ended
    assert reported(collector) is None


async def test_an_attempt_without_metrics_stores_no_image(collector):
    await collector.read_rest(has_succeeded=True)
    await collector.save()
    assert reported(collector) == NO_RESULTS


async def test_a_reader_that_fails_leaves_the_files_for_later(collector, logs, monkeypatch):
    monkeypatch.setattr(module.Reading, "read_files", Mock(side_effect=OSError("a stale handle")))
    print_losses(logs, 1)
    assert await reported_at_the_end(collector) == ({"loss": 1.5}, [LOG])


async def test_a_log_that_takes_too_long_is_left_for_later(collector, logs, monkeypatch):
    monkeypatch.setattr(module, "LAST_READ_S", 0)
    print_losses(logs, 3)
    assert await reported_at_the_end(collector) == ({"loss": 3.5}, [FILES])


async def test_a_search_that_takes_too_long_is_left_for_later(collector, logs, monkeypatch):
    monkeypatch.setattr(reading, "LAST_SEARCH_S", 0)
    print_losses(logs, 1)
    assert await reported_at_the_end(collector) == ({"loss": 1.5}, [LOG])


@pytest.mark.parametrize(("lines", "expected"), [(10, set()), (5_000, {"reading metrics"})])
async def test_only_a_busy_reader_uses_the_pool(collector, logs, monkeypatch, lines, expected):
    kinds = record_kinds(monkeypatch)
    print_losses(logs, lines)
    await reported_at_the_end(collector)
    assert reported(collector).curves[0].count == lines
    assert kinds == expected


async def test_no_point_counts_twice_after_the_pool_has_lost_a_step(collector, logs, monkeypatch):
    print_losses(logs, 5_000)
    with monkeypatch.context() as broken:
        broken.setattr(step_runner, "POOL", Pool(1, idle_s=0.1))
        broken.setattr(sys, "executable", "/bin/false")
        assert not await collector._read(is_last=False)
    await reported_at_the_end(collector)
    assert reported(collector).curves[0].count == 5_000


async def test_the_curves_of_an_ended_attempt_are_freed_without_a_collection(
    collector, tmp_path, logs
):
    ended = new_collector(tmp_path, logs)
    print_losses(logs, 3)
    await ended.read_rest(has_succeeded=True)
    ended.close()
    reference = weakref.ref(ended._reading)
    gc.disable()
    try:
        del ended
        await asyncio.to_thread(wait_for, "its reading is freed", lambda: reference() is None)
    finally:
        gc.enable()
