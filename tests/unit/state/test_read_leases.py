"""Listings, reads and fsspec keep to one version, for as long as its lease is renewed."""

import asyncio
import pickle

import pytest
from fsspec.callbacks import Callback

import hostd
from hostd.control.storage import leases
from hostd.errors import InvalidError, NotFoundError, ResourceExhaustedError
from hostd.sdk import volumes
from hostd.sdk.filesystem import VolumeFileSystem
from hostd.store import Housekeeper
from hostd.store.files.read_leases import RenewReadLease
from tests.support.volume_history import commit_often, put

MINUTE_US = 60_000_000


@pytest.fixture
def volume(own, monkeypatch):
    monkeypatch.setattr(volumes, "CHUNK_BYTES", 2)
    made = hostd.Volume.from_name("data", create_if_missing=True)
    put(made, {"d/a": b"old-old-old", "d/b": b"old"})
    return made


def ask(volume, method, operation):
    return volume._client.request(method, volume._path(operation))


def replace_all(volume):
    volume.remove_file("d", recursive=True)
    put(volume, {"d/a": b"NEW-NEW-NEW-NEW", "d/c": b"NEW"})
    ask(volume, "POST", "prune")


def pass_minutes(host, count):
    host.clock.ahead_us += count * MINUTE_US
    host.do(Housekeeper(host.parts.store, host.clock).sweep())


def row_count(host, table):
    return len(host.do(host.parts.store._reader.rows(f"SELECT 1 FROM {table}")))


def test_a_cursor_goes_on_in_its_version(volume):
    cursor = ask(volume, "GET", "files?path=d&limit=1")["next_cursor"]
    replace_all(volume)
    rest = ask(volume, "GET", f"files?path=d&cursor={cursor}")["items"]
    assert [each["path"] for each in rest] == ["d/b"]


@pytest.mark.parametrize("cursor", ["x.61", "1.6", "-1.61", "1.2.61", "9" * 30 + ".61"])
def test_a_cursor_that_no_reply_had_is_refused(volume, cursor):
    with pytest.raises(InvalidError, match="cursor"):
        ask(volume, "GET", f"files?cursor={cursor}")


def test_each_read_renews_the_lease_and_a_long_pause_ends_it(own, volume):
    pieces = volume.read_file("d/a")
    read = next(pieces)
    replace_all(volume)
    for _ in range(3):
        pass_minutes(own, 59)
        read += next(pieces)
    assert read == b"old-old-"
    pass_minutes(own, 71)
    with pytest.raises(NotFoundError, match="has no version 1"):
        next(pieces)


def test_a_long_answer_renews_its_lease(own, monkeypatch):
    monkeypatch.setattr(leases, "RENEW_EVERY_S", 0.01)
    find = own.parts.store.read_leases.find

    async def send():
        first = await find("vo-1", "1")
        own.clock.ahead_us += 30 * MINUTE_US
        for _ in range(2_000):
            await asyncio.sleep(0.01)
            if (await find("vo-1", "1")).expires_at_us >= first.expires_at_us + 30 * MINUTE_US:
                return "renewed"

    assert own.do(own.control.leases.during(leases.Lease("vo-1", "1", ""), send)) == "renewed"


def test_a_read_that_takes_one_request_takes_no_lease(own, volume, monkeypatch):
    monkeypatch.setattr(volumes, "CHUNK_BYTES", 4)
    assert list(volume.read_file("d/b")) == [b"old"]
    volume.listdir("d")
    assert row_count(own, "read_leases") == 0


def test_without_a_lease_a_reader_keeps_its_version_or_warns(own, volume, monkeypatch):
    propose = own.parts.store.propose

    async def refuse_leases(command, **options):
        if isinstance(command, RenewReadLease):
            raise ResourceExhaustedError("the disk is full")
        return await propose(command, **options)

    monkeypatch.setattr(own.parts.store, "propose", refuse_leases)
    pieces = volume.read_file("d/a")
    next(pieces)
    put(volume, {"d/a": b"MID-MID"})
    assert next(pieces) == b"d-"
    replace_all(volume)
    with pytest.warns(UserWarning, match="may mix versions"):
        assert next(pieces) == b"NE"


@pytest.mark.slow
def test_versions_that_no_job_has_read_keep_no_content_and_leave_no_rows(own, volume):
    store = own.parts.store
    commit_often(volume)
    assert len(own.do(store.mentions.all(uploads_since_us=0)).images) == 100
    assert row_count(own, "retired_versions") == 6
    pass_minutes(own, 61)
    assert row_count(own, "retired_versions") == 0


def test_an_open_file_and_its_pickle_keep_their_version(volume):
    files = VolumeFileSystem()
    with files.open("data/d/a", cache_type="none") as file:
        replace_all(volume)
        with pickle.loads(pickle.dumps(file)) as copy:
            assert copy.read() == b"old-old-old"
        assert file.read() == b"old-old-old"
    assert files.cat("data/d/c") == b"NEW"


def test_a_recursive_get_is_of_one_version(volume, tmp_path):
    class Replacing(Callback):
        def set_size(self, size):
            replace_all(volume)

    VolumeFileSystem().get("data/d", str(tmp_path / "d"), recursive=True, callback=Replacing())
    found = {each.name: each.read_text() for each in (tmp_path / "d").iterdir()}
    assert found == {"a": "old-old-old", "b": "old"}


def test_fsspec_reads_through_links(volume, tmp_path):
    links = {"d/last": "a", "d/here": "."}
    volume.put([{"path": k, "kind": "symlink", "target": v} for k, v in links.items()], force=False)
    files = VolumeFileSystem()
    assert files.size("data/d/last") == 11
    assert files.cat_file("data/d/here/last", -3) == b"old"
    assert files.isdir("data/d/here")
    files.get("data/d", str(tmp_path / "d"), recursive=True)
    assert (tmp_path / "d/last").read_text() == "old-old-old"
