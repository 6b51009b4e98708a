"""An attempt's results are read to their end, or say that they are not."""

import threading
import time
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from hostd.jobs.results import collector as module
from hostd.jobs.results.collector import UNFINISHED, Collector, HostResults
from hostd.runtime.logs import logread
from hostd.runtime.logs.logstore import LogStore, log_line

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
    return Collector(
        HostResults(Mock(secure=AsyncMock()), logs, None),
        SimpleNamespace(program=SimpleNamespace(mounts=())),
        SimpleNamespace(container_id=CONTAINER),
        SimpleNamespace(upper=tmp_path / "upper", images=()),
        SimpleNamespace(directory="/work", output="/output", home="", dropped=()),
    )


async def reported_at_the_end(collector):
    await collector.read_rest(has_succeeded=True)
    await collector.save()
    _, results = collector._host.saving.reports.results.call_args.args
    return {each.name: each.last[1] for each in results.curves}, [e for _, e in results.notes]


async def test_a_score_after_many_pages_of_the_log_is_read(collector, logs, monkeypatch):
    monkeypatch.setattr(logread, "PAGE_BYTES", 4_096)
    texts = [b"epoch 1 accuracy 0.41", *[b"a heron"] * 500, b"epoch 2 accuracy 0.93"]
    for at_us, text in enumerate(texts, 1):
        logs.append(log_line(CONTAINER, "stdout", text, at_us), "ap-1")
    assert await reported_at_the_end(collector) == ({"accuracy": 0.93}, [])


async def test_the_end_waits_for_a_reader_that_computes(collector, tmp_path, monkeypatch):
    may_end, looks = threading.Event(), []

    def rising_processor_time(_):
        looks.append(time.monotonic())
        if len(looks) > 6:
            may_end.set()
        return len(looks)

    monkeypatch.setattr(module, "READ_EVERY_S", 0.01)
    monkeypatch.setattr(module._ThreadStep, "_processor_s", rising_processor_time)
    collector._file_step = module._ThreadStep(lambda: may_end.wait(60))
    (tmp_path / "upper/work/results.json").write_text('{"accuracy": 0.875}')
    assert await reported_at_the_end(collector) == ({"accuracy": 0.875}, [])


async def test_a_reader_that_hangs_leaves_a_warning(collector, monkeypatch):
    may_end = threading.Event()
    monkeypatch.setattr(module, "READ_EVERY_S", 0.01)
    collector._file_step = module._ThreadStep(lambda: may_end.wait(60))
    assert await reported_at_the_end(collector) == ({}, [UNFINISHED])
    may_end.set()
    await collector._file_step.ended


async def test_a_reader_that_fails_leaves_a_warning(collector, monkeypatch):
    monkeypatch.setattr(module.Reading, "read_files", Mock(side_effect=OSError("a stale handle")))
    assert await reported_at_the_end(collector) == ({}, [UNFINISHED])
