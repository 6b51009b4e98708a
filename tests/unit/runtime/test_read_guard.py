"""What the read guard writes to a container's log. tests/cluster/test_data_away.py has real reads."""

import asyncio
import os
import time
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from hostd.errors import StorageFullError
from hostd.fs.fetching.away import HolderAwayError
from hostd.fs.fetching.waiting_reads import WaitingRead, WaitingReads
from hostd.runtime import read_guard

pytestmark = pytest.mark.anyio


async def test_a_job_is_told_once_of_each_cause_for_which_its_read_waits(monkeypatch):
    monkeypatch.setattr(read_guard, "CHECK_EVERY_S", 0.01)
    notes = asyncio.Queue()
    container = Mock(is_running=True, killed_at_s=None, note=notes.put_nowait)
    container.cgroup.processes.return_value = [os.getpid()]
    job = Mock(container=container, held=SimpleNamespace(kind="job"))
    allocations = Mock(unclosed={"job": job}, attachments=None)
    allocations.fs.images_of.return_value = set()
    waiting = allocations.fs.reader.fetcher.waiting = WaitingReads(600)
    allocations.fs.reader.fetcher.oversized = {}
    away = HolderAwayError.of("the file", ["host gpu2"])
    read = WaitingRead("0" * 64, os.getpid(), away, since_s=time.monotonic() - 60)
    waiting.reads.add(read)

    guard = read_guard.ReadGuard(allocations, Mock(), lambda: 600)
    async with asyncio.timeout(60), asyncio.TaskGroup() as tasks:
        watching = tasks.create_task(guard.run())
        assert "host gpu2" in await notes.get()
        checks = allocations.fs.images_of.call_count
        while allocations.fs.images_of.call_count < checks + 2:  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        read.error = StorageFullError("the disk is full")
        assert "the host's disk is full" in await notes.get()
        watching.cancel()


async def test_only_work_that_mounts_an_oversized_volume_is_told_and_only_once():
    reader, other = (Mock(root_names=lambda name=name: [name]) for name in ("im-data", "im-other"))
    allocations = Mock(unclosed={"reader": reader, "other": other}, attachments=None)
    allocations.fs.images_of = set
    allocations.fs.reader.fetcher.oversized = {"im-data": "9 GiB are missing"}
    guard = read_guard.ReadGuard(allocations, Mock(), lambda: 600)
    for _ in range(2):
        guard._warn_of_oversized_volumes()
    (note,) = reader.container.note.call_args_list
    assert note.args[0].startswith("a volume does not fit this host: 9 GiB are missing")
    other.container.note.assert_not_called()
