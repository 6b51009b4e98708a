"""Backups, and the end of a lost majority."""

from __future__ import annotations

import asyncio
import os
import threading
from pathlib import Path

import pytest

from hostd.clock import SystemClock
from hostd.errors import InternalError, NotFoundError
from hostd.ids import ImageId
from hostd.store import RecordLayer, Store, recovery, snapshot
from hostd.store.raft import Membership

IMAGE = ImageId("im-" + "a" * 26)


async def opened(path: Path) -> Store:
    return await Store.open(path, clock=SystemClock(), ballast_bytes=0)


async def write(store: Store, key: str) -> None:
    await store.propose(RecordLayer(at_us=1, key=key, image_id=IMAGE))


async def test_backup_brings_back_the_state_of_its_moment(tmp_path: Path) -> None:
    path, backup = tmp_path / "state.db", tmp_path / "backup"
    store = await opened(path)
    await write(store, "before")
    copy = snapshot.copy_state(path, backup)
    assert copy.index == store.statistics().applied
    await write(store, "after")
    identity = store.identity
    await store.close()
    recovery.restore(backup, path)
    store = await opened(path)
    assert await store.images.layer("before") == IMAGE
    assert await store.images.layer("after") is None
    assert store.identity != identity
    await write(store, "again")
    await store.close()


async def test_staged_backup_is_used_once(tmp_path: Path) -> None:
    path = tmp_path / "state.db"
    store = await opened(path)
    await store.close()
    assert recovery.restore_staged(path) is None
    snapshot.copy_state(path, tmp_path / "state.db.to-restore")
    assert recovery.restore_staged(path) is not None
    assert recovery.restore_staged(path) is None


async def test_damaged_backup_is_refused_and_changes_nothing(tmp_path: Path) -> None:
    path, backup = tmp_path / "state.db", tmp_path / "backup"
    store = await opened(path)
    for number in range(200):
        await write(store, f"{number}")
    await store.close()
    snapshot.copy_state(path, backup)
    damaged = bytearray(backup.read_bytes())
    damaged[len(damaged) // 2 :] = bytes(len(damaged) - len(damaged) // 2)
    backup.write_bytes(damaged)
    before = path.read_bytes()
    with pytest.raises(InternalError, match="damaged|no copy"):
        recovery.restore(backup, path)
    assert path.read_bytes() == before


async def test_survivor_of_a_lost_majority_goes_on_alone(tmp_path: Path) -> None:
    path = tmp_path / "state.db"
    store = await opened(path)
    await write(store, "kept")
    view = store.cluster
    # Two voters now, and the other one never answers.
    with pytest.raises(TimeoutError):
        await store.change_members(
            view.membership_index, Membership((view.member, "gone")), timeout_s=0.05
        )
    with pytest.raises(TimeoutError):
        await store.propose(RecordLayer(at_us=1, key="lost?", image_id=IMAGE), timeout_s=0.05)
    assert store.statistics().queued == 0  # Whoever gave up takes no place in the queue.
    await store.close()
    assert recovery.survey(path).membership.voters == (view.member, "gone")
    assert recovery.recover(path).epoch == 1
    store = await opened(path)
    await write(store, "new")
    assert await store.images.layer("kept") == IMAGE
    assert store.cluster.membership.voters == (view.member,)
    await store.close()


def test_nothing_is_recovered_where_nothing_is(tmp_path: Path) -> None:
    with pytest.raises(NotFoundError):
        recovery.recover(tmp_path / "state.db")


async def test_a_copy_in_steps_has_one_moment_while_commits_go_on(tmp_path, monkeypatch):
    path, backup = tmp_path / "state.db", tmp_path / "backup"
    store, loop, written = await opened(path), asyncio.get_running_loop(), []
    applied = store.statistics().applied

    def commit_instead(_fd):
        written.append(f"during-{len(written)}")
        assert len(written) < 100, "the copy starts again after each commit"
        asyncio.run_coroutine_threadsafe(write(store, written[-1]), loop).result()

    monkeypatch.setattr(snapshot, "PAGES_BETWEEN_SYNCS", 50)
    monkeypatch.setattr(os, "fdatasync", commit_instead)
    await asyncio.to_thread(snapshot.copy_state, path, backup)
    await store.close()
    assert len(written) > 1
    assert recovery.verify(backup).index == applied


async def test_a_copy_and_its_check_end_when_they_are_cancelled(tmp_path, monkeypatch):
    path, backup, cancelled = tmp_path / "state.db", tmp_path / "backup", threading.Event()
    store = await opened(path)
    snapshot.copy_state(path, backup)
    cancelled.set()
    monkeypatch.setattr(recovery, "STEPS_BETWEEN_CHECKS", 10)
    with pytest.raises(InterruptedError):
        recovery.verify(backup, cancelled)
    with pytest.raises(InterruptedError):
        snapshot.copy_state(path, backup, cancelled)
    await store.close()


async def test_a_thread_learns_that_its_caller_is_cancelled():
    loop, events = asyncio.get_running_loop(), asyncio.Queue()

    def work(cancelled):
        loop.call_soon_threadsafe(events.put_nowait, cancelled)
        cancelled.wait(60)

    caller = loop.create_task(snapshot.until_cancelled(work))
    event = await events.get()
    caller.cancel()
    await asyncio.wait([caller])
    assert event.is_set()
