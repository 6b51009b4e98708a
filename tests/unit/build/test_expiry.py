"""Which cached steps and images may go, and when unsaved files and package caches do."""

import asyncio
import itertools
import os
from types import SimpleNamespace

import pytest

from hostd.build import caches
from hostd.build.expiry import BEGINS_KEY, NO_IMAGE, BuildCache, kept_key, parent_key, use_key
from hostd.clock import SystemClock
from hostd.config import Config
from hostd.control.images import image_expiry
from hostd.runtime.saving.set_aside import check_unsaved, expire_unsaved
from tests.state_host import with_parts

DAY_US = 86_400 * 10**6


def chain(*images, at=1):
    rows = [(f"step {each}", each, at) for each in images]
    return rows + [(parent_key(b), a, at) for a, b in itertools.pairwise(images)]


def unused(rows, recorded=(), needed=()):
    return BuildCache(rows).unused(recorded=recorded, needed=needed, before_us=10)


def test_steps_stay_for_as_long_as_an_image_that_they_lead_to():
    rows = chain("base", "a", "b", "c") + chain("a", "d")
    assert unused(rows, ["c", "d"], ["base"]) == {"a", "b", "c", "d"}
    assert unused(rows, ["c", "d"], ["c"]) == {"d"}
    assert unused([*rows, (use_key("d", "ada"), "d", 10)], ["c", "d"]) == {"b", "c"}


def test_what_no_step_has_made_and_what_is_also_a_snapshot_never_goes():
    assert unused(chain("imported", "a"), ["imported", "a"]) == {"a"}
    assert unused([*chain("base", "a"), (kept_key("a"), "a", 1)], ["a"]) == set()


def test_a_step_belongs_to_whoever_uses_its_image():
    rows = [*chain("a", "b"), (use_key("b", "ada"), "b", 5), (use_key("b", ""), "b", 6)]
    assert BuildCache(rows).owners() == {"a": "ada", "b": "ada"}


@pytest.mark.anyio
@pytest.mark.parametrize(
    ("days", "recorded_since", "expected"),
    [(30, 0, {"old"}), (30, 80, set()), (30, None, set()), (0, 0, set())],
)
async def test_images_expire_only_by_uses_that_were_recorded(
    monkeypatch, days, recorded_since, expected
):
    rows = [("one", "old", 60 * DAY_US), ("two", "recent", 70 * DAY_US)]
    rows += [] if recorded_since is None else [(BEGINS_KEY, NO_IMAGE, recorded_since * DAY_US)]
    proposed = []

    async def answer(value=None):
        return value

    store = SimpleNamespace(
        images=SimpleNamespace(layers=lambda: answer(rows), all=lambda: answer([])),
        job_expiry=SimpleNamespace(commands=lambda *_, **__: answer([])),
        propose=lambda command: answer(proposed.append(command)),
    )
    expiry = with_parts(
        image_expiry.ImageExpiry,
        store=store,
        clock=SimpleNamespace(wall_us=lambda: 100 * DAY_US),
        kept_days=lambda: asyncio.sleep(0, days),
        fs=SimpleNamespace(forget_image=answer),
    )
    monkeypatch.setattr(image_expiry.ImageExpiry, "_needed", lambda *_: answer(set()))
    await expiry.expire_once()
    begun = {NO_IMAGE} if recorded_since is None else set()
    assert {each.image_id for each in proposed} == expected | begun


def test_unsaved_files_are_named_by_doctor_for_the_whole_period_and_then_deleted(tmp_path):
    layer, config = tmp_path / "unsaved/ct-1", Config(data_dir=tmp_path)
    layer.mkdir(parents=True)
    os.utime(layer, (0, 0))
    for day in (1_000, 1_030):
        expire_unsaved(tmp_path, now_us=day * DAY_US, days=30)
        assert "ct-1" in check_unsaved(config).found
    expire_unsaved(tmp_path, now_us=2_000 * DAY_US, days=0)
    assert layer.exists()
    expire_unsaved(tmp_path, now_us=1_031 * DAY_US, days=30)
    assert (list(layer.parent.iterdir()), check_unsaved(config).status) == ([], "ok")


@pytest.mark.anyio
async def test_a_package_cache_beyond_the_bound_goes_when_no_step_uses_it(tmp_path, monkeypatch):
    monkeypatch.setattr(caches, "BYTES_MAX", 10_000)
    made, own = caches.Caches(tmp_path), {"uid": os.getuid(), "gid": os.getgid()}
    async with made.use("small", **own) as small, made.use("pip", **own) as large:
        (large / "wheel").write_bytes(os.urandom(20_000))
        await made.sweep_unused(SystemClock())
        assert large.exists()
    await made.sweep_unused(SystemClock())
    assert list(tmp_path.iterdir()) == [small]
