"""Laws of the state machine over any commands: determinism, idempotence, refusals write nothing."""

from __future__ import annotations

import sqlite3
import tempfile
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from hostd.ids import Digest, ImageId
from hostd.model import DictEntry, ImageConfig, Value
from hostd.store import (
    Change,
    ClearDict,
    ClearQueue,
    CommitVolume,
    CreateObject,
    DeleteImage,
    DeleteObject,
    DropExpiredObjects,
    DropExpiredPartitions,
    DropLayers,
    ForgetUploads,
    KeepObjects,
    NameImage,
    PopEntry,
    PutEntries,
    PutItems,
    RecordImage,
    RecordLayer,
    RecordSandbox,
    RecordUploads,
    RenameObject,
    ReturnItems,
    TagSandbox,
    TakeItems,
    UnnameImage,
    Upload,
    WriteSecret,
    domains,
    schema,
)
from hostd.store.change import Reject
from hostd.store.disk import Disk
from tests.support.databases import in_memory

pytestmark = pytest.mark.slow

at_us = st.integers(0, 2**50)
image_ids = st.sampled_from([ImageId("im-" + letter * 26) for letter in "abc"])
texts = st.text(max_size=8)
names = st.sampled_from(["web", "train", "ä"])
digests = st.sampled_from([Digest("blake3:" + d * 64) for d in "012"])
counts = st.integers(0, 2**40)
configs = st.builds(
    ImageConfig, env=st.dictionaries(texts, texts, max_size=2), cmd=st.tuples(texts)
)
dict_ids, queue_ids = st.sampled_from(["di-1", "di-2"]), st.sampled_from(["qu-1", "qu-2"])
volume_ids = st.sampled_from(["vo-1", "vo-2"])
object_ids = volume_ids | dict_ids | queue_ids | st.sampled_from(["se-1", "se-2"])
requests = st.text("ab", min_size=2, max_size=3)
keys = st.binary(min_size=1, max_size=1)
values = st.builds(Value, data=st.binary(max_size=3), blob=st.none() | digests)
partitions = st.sampled_from(["", "p"])
about_objects: st.SearchStrategy[Change] = st.one_of(
    *(
        st.builds(
            CreateObject,
            at_us=at_us,
            id=ids,
            object_kind=st.just(kind),
            environment=st.just("main"),
            name=names,
            expires_at_us=st.just(0) | at_us,
            must_be_new=st.booleans(),
        )
        for kind, ids in (("dict", dict_ids), ("queue", queue_ids), ("volume", volume_ids))
    ),
    st.builds(
        CommitVolume,
        at_us=at_us,
        volume_id=volume_ids,
        version=st.integers(1, 4),
        image_id=image_ids,
        entries=counts,
        size_bytes=counts,
        writer=st.sampled_from(["", "ct-1"]),
        is_draft=st.booleans(),
    ),
    st.builds(
        WriteSecret,
        at_us=at_us,
        id=st.sampled_from(["se-1", "se-2"]),
        environment=st.just("main"),
        name=names,
        keys=st.tuples(texts),
        sealed=st.binary(max_size=3),
        revision=requests,
        must_be_new=st.booleans(),
        based_on=st.none() | requests,
        is_shared=st.booleans(),
    ),
    st.builds(RenameObject, at_us=at_us, id=object_ids, name=names),
    st.builds(DeleteObject, at_us=at_us, id=object_ids),
    st.builds(KeepObjects, at_us=at_us, ids=st.tuples(object_ids), expires_at_us=at_us),
    st.builds(
        PutEntries,
        at_us=at_us,
        dict_id=dict_ids,
        entries=st.lists(st.builds(DictEntry, key=keys, value=values), max_size=3).map(tuple),
        only_absent=st.booleans(),
        request_id=requests,
    ),
    st.builds(PopEntry, at_us=at_us, dict_id=dict_ids, key=keys, request_id=requests),
    st.builds(ClearDict, at_us=at_us, dict_id=dict_ids),
    st.builds(
        PutItems,
        at_us=at_us,
        queue_id=queue_ids,
        partition=partitions,
        items=st.lists(values, min_size=1, max_size=3).map(tuple),
        ttl_us=st.none() | counts,
        request_id=requests,
    ),
    st.builds(
        TakeItems,
        at_us=at_us,
        queue_id=queue_ids,
        partition=partitions,
        count=st.integers(1, 3),
        request_id=requests,
    ),
    st.builds(
        ReturnItems, at_us=at_us, queue_id=queue_ids, partition=partitions, request_id=requests
    ),
    st.builds(ClearQueue, at_us=at_us, queue_id=queue_ids, partition=st.none() | partitions),
    *(st.builds(kind, at_us=at_us) for kind in (DropExpiredObjects, DropExpiredPartitions)),
)
sandbox_ids = st.sampled_from(["sb-1", "sb-2", "sb-3"])
tags = st.dictionaries(texts, texts, max_size=2)
any_command: st.SearchStrategy[Change] = st.one_of(
    about_objects,
    st.builds(
        RecordImage,
        at_us=at_us,
        id=image_ids,
        index=digests,
        index_bytes=counts,
        entries=counts,
        size_bytes=counts,
        blobs=counts,
        config=configs,
        history=st.tuples(texts),
        python=st.none() | texts,
    ),
    st.builds(NameImage, at_us=at_us, name=names, image_id=image_ids),
    st.builds(UnnameImage, at_us=at_us, name=names),
    st.builds(DeleteImage, at_us=at_us, image_id=image_ids),
    st.builds(RecordLayer, at_us=at_us, key=texts, image_id=image_ids),
    st.builds(DropLayers, at_us=at_us, image_id=image_ids),
    st.builds(
        RecordUploads,
        at_us=at_us,
        uploads=st.lists(st.builds(Upload, texts, digests, counts), max_size=3).map(tuple),
    ),
    st.builds(
        RecordSandbox,
        at_us=at_us,
        id=sandbox_ids,
        app=names,
        name=st.none() | names,
        tags=tags,
        image_id=image_ids,
        isolation=texts,
        host_id=names,
    ),
    st.builds(TagSandbox, at_us=at_us, id=sandbox_ids, tags=tags),
    st.builds(ForgetUploads, at_us=at_us, digests=st.lists(digests, max_size=2).map(tuple)),
)


def database() -> sqlite3.Connection:
    db = in_memory(isolation_level=None)
    schema.migrate(db, identity="test")
    return db


def content(db: sqlite3.Connection, *, log: bool = False) -> list[str]:
    lines = [line for line in db.iterdump() if log or '"log"' not in line]
    return [line for line in lines if '"meta"' not in line]


def play(db: sqlite3.Connection, entries: list[Change]) -> None:
    for index, entry in enumerate(entries, 1):
        before = content(db)
        try:
            domains.apply(db, index, entry)
        except Reject:
            assert content(db) == before, "a refusal wrote"


@given(any_command)
def test_command_survives_its_encoding(command: Change) -> None:
    assert domains.decode(domains.encode(command)) == command


@settings(max_examples=60, deadline=None)
@given(st.lists(any_command, max_size=12))
def test_same_log_makes_same_state_and_refusals_write_nothing(entries: list[Change]) -> None:
    one, two = database(), database()
    play(one, entries)
    play(two, entries)
    assert content(one) == content(two)
    dangling = "SELECT count(*) FROM image_names WHERE image_id NOT IN (SELECT id FROM images)"
    assert one.execute(dangling).fetchone() == (0,)
    for table, column in (
        ("dict_entries", "dict_id"),
        ("queue_items", "queue_id"),
        ("secrets", "secret_id"),
    ):
        orphans = f"SELECT count(*) FROM {table} WHERE {column} NOT IN (SELECT id FROM objects)"
        assert one.execute(orphans).fetchone() == (0,)
    lengths = "SELECT sum(next - first) - (SELECT count(*) FROM queue_items) FROM queue_partitions"
    assert one.execute(lengths).fetchone()[0] in (None, 0)
    one.close()
    two.close()


@settings(max_examples=60, deadline=None)
@given(st.lists(any_command, max_size=8), any_command)
def test_applying_a_command_twice_leaves_what_once_left(
    entries: list[Change], last: Change
) -> None:
    db = database()
    play(db, [*entries, last])
    once = content(db)
    play(db, [last])
    assert content(db) == once
    db.close()


@settings(max_examples=25, deadline=None)
@given(st.lists(any_command, min_size=1, max_size=12), st.data())
def test_batching_and_restarts_do_not_change_log_or_state(
    entries: list[Change], data: st.DataObject
) -> None:
    with tempfile.TemporaryDirectory(prefix="hostd-store-") as folder:
        whole, parts = Path(folder, "whole.db"), Path(folder, "parts.db")
        encoded = [(entry, domains.encode(entry)) for entry in entries]
        disk = Disk(whole, ballast_bytes=0)
        disk.open()
        disk.commit(encoded)
        disk.close()
        while encoded:
            count = data.draw(st.integers(1, len(encoded)))
            disk = Disk(parts, ballast_bytes=0)
            disk.open()
            disk.commit(encoded[:count])
            disk.close()
            encoded = encoded[count:]
        dumps = []
        for path in (whole, parts):
            db = sqlite3.connect(path)
            dumps.append(content(db, log=True))
            db.close()
        assert dumps[0] == dumps[1]
