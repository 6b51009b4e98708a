"""What the state says of content: traces of starts, and every name that must not be collected."""

from __future__ import annotations

import pickle
import threading
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from hostd.clock import SystemClock
from hostd.ids import Digest, ImageId
from hostd.model import ImageConfig
from hostd.model.jobs import JobProgram, JobTerms
from hostd.store import (
    RecordImage,
    RecordLayer,
    RecordTrace,
    RecordUploads,
    Store,
    Upload,
    mentions,
)
from hostd.store.calls import ChangeCalls, NewCall, NewInputs, Payload
from hostd.store.traces import TRACES_PER_IMAGE_MAX
from hostd.store.work.jobs import AddJob, JobStatus

A, B, C = (ImageId("im-" + letter * 26) for letter in "abc")


def blob(digit: str) -> Digest:
    return Digest("blake3:" + digit * 64)


@pytest.fixture
async def store(tmp_path: Path) -> AsyncIterator[Store]:
    opened = await Store.open(tmp_path / "state.db", clock=SystemClock(), ballast_bytes=0)
    yield opened
    await opened.close()


def image(name: ImageId, index: Digest, config: ImageConfig) -> RecordImage:
    return RecordImage(
        id=name,
        index=index,
        index_bytes=1,
        entries=1,
        size_bytes=1,
        blobs=1,
        config=config,
        at_us=1,
    )


async def test_latest_trace_of_each_function_is_kept_up_to_a_limit(store: Store) -> None:
    for at_us, reads in enumerate([(1, 2), (3, 4, 5)], 1):
        await store.propose(RecordTrace(image_id=A, function="f", reads=reads, at_us=at_us))
    assert [(row.function, row.reads) for row in await store.traces.of(A)] == [("f", (3, 4, 5))]
    for number in range(TRACES_PER_IMAGE_MAX + 3):
        await store.propose(
            RecordTrace(image_id=A, function=f"g{number}", reads=(1,), at_us=10 + number)
        )
    kept = [row.function for row in await store.traces.of(A)]
    assert len(kept) == TRACES_PER_IMAGE_MAX
    assert kept[0] == f"g{TRACES_PER_IMAGE_MAX + 2}"


async def test_whatever_any_table_names_is_mentioned(store: Store) -> None:
    # The label stands for a domain that does not exist yet and keeps names inside JSON.
    config = ImageConfig(labels={"weights": f"see {blob('2')} and sha256:{'9' * 64} on {B}"})
    await store.propose(image(A, blob("1"), config))
    await store.propose(RecordLayer(key="step", image_id=C, at_us=1))
    uploads = (Upload("sha256:" + "9" * 64, blob("3")), Upload("sha256:" + "8" * 64, blob("4")))
    await store.propose(RecordUploads(uploads=uploads, at_us=10))
    await store.propose(RecordUploads(uploads=(Upload("sha256:" + "7" * 64, blob("5")),), at_us=30))
    found = await store.mentions.all(uploads_since_us=20)
    assert found.images == {A, B}
    assert found.cached_images == {C}
    assert {name for name in found.blobs if name.startswith("blake3:")} == set(map(blob, "1235"))


async def test_a_stored_wheel_counts_for_a_time_after_its_last_use(store: Store) -> None:
    for key, kept, at_us in (("wheel-a", A, 1), ("wheel-b", B, 1), ("wheel-b", B, 9), ("c", C, 1)):
        await store.propose(RecordLayer(key=key, image_id=kept, at_us=at_us))
    found = await store.mentions.all(uploads_since_us=0, wheels_since_us=5)
    assert found.cached_images == {B, C}
    assert (await store.mentions.all(uploads_since_us=0)).cached_images == {C}


async def test_the_text_of_the_state_is_not_searched_on_the_loop(store, monkeypatch):
    """A leader whose loop stands still for seconds loses its place."""
    threads, search = set(), mentions._names_of
    monkeypatch.setattr(
        mentions, "_names_of", lambda rows: threads.add(threading.get_ident()) or search(rows)
    )
    call = NewCall("fc-1", "ap-1", "fu-1", "f")
    inputs = NewInputs("fc-1", 0, (Payload(A.encode()),))
    await store.propose(ChangeCalls(at_us=1, calls=(call,), inputs=(inputs,)))
    assert (await store.mentions.all(uploads_since_us=0)).images == {A}
    assert threads
    assert threading.get_ident() not in threads


@pytest.mark.parametrize(
    "payload", [f"ValueError: {A}".encode() + b"\x80\x05", pickle.dumps({"snapshot": A})]
)
async def test_names_are_found_in_payloads_that_are_not_text(store: Store, payload: bytes) -> None:
    inputs = NewInputs("fc-1", 0, (Payload(payload),))
    call = NewCall("fc-1", "ap-1", "fu-1", "f")
    await store.propose(ChangeCalls(at_us=1, calls=(call,), inputs=(inputs,)))
    assert (await store.mentions.all(uploads_since_us=0)).images == {A}


@pytest.mark.parametrize(("name", "env"), [(f"s{B}012345", {}), (B, {}), ("j", {"image_id": B})])
async def test_an_id_in_a_users_text_is_only_a_guess(store, name, env):
    fixed = {"at_us": 1, "id": "fc-1", "owner": "ada", "environment": "main", "terms": JobTerms()}
    await store.propose(
        AddJob(name=name, program=JobProgram(env=env), layers=(A,), status=JobStatus(), **fixed)
    )
    found = await store.mentions.all(uploads_since_us=0)
    assert found.images == {A, B}
    assert found.guessed_images == {B}


def test_a_record_refers_to_its_images_and_not_to_those_in_its_variables():
    record = f'{{"layers": ["{A}"], "env": {{"IMAGE": "{B}"}}, "workdir": "/s{C}"}}'
    assert mentions._references_of([(record.encode(),)]) == {A}


async def test_short_jobs_do_not_displace_the_trace_of_a_large_import(store: Store) -> None:
    large = tuple(range(4_000))
    await store.propose(RecordTrace(image_id=A, function="train", reads=large, at_us=1))
    for name in "abcd":
        await store.propose(RecordTrace(image_id=A, function=name, reads=(1, 2), at_us=2))
    assert (A, large) in await store.traces.related(B, "f", any_name=True)


async def test_related_traces_have_the_same_name_unless_any_will_do(store: Store) -> None:
    for at_us, name in enumerate("fg", 1):
        await store.propose(RecordTrace(image_id=A, function=name, reads=(at_us,), at_us=at_us))
    assert await store.traces.related(B, "f", any_name=False) == [(A, (1,))]
    assert await store.traces.related(B, "f", any_name=True) == [(A, (1,)), (A, (2,))]
    assert await store.traces.related(A, "f", any_name=True) == [(A, (2,))]
