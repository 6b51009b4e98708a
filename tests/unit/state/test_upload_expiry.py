"""The records of uploads are deleted when they are no longer needed, and not before."""

import hashlib

import hostd
from hostd.control.storage import upload_expiry
from hostd.control.storage.holdings import UPLOADS_KEPT_US
from hostd.model import ImageConfig
from hostd.sdk.client import Client
from hostd.store import RecordUploads, Upload
from tests.unit.state.test_deleted_volumes import put
from tests.unit.store.test_store_content import A, blob, image


def name_of(data):
    return f"sha256:{hashlib.sha256(data).hexdigest()}"


def upload(host, *contents):
    """Upload the contents, and return the blob of each."""
    volume = hostd.Volume.from_name("v", create_if_missing=True)
    for data in contents:
        put(volume, name_of(data)[7:], data)
    return recorded(host, *contents)


def recorded(host, *contents):
    found = host.do(host.parts.store.images.uploads(map(name_of, contents)))
    return {data: found[name_of(data)] for data in contents if name_of(data) in found}


def expire(host):
    return host.do(host.control.upload_expiry.expire_once())


def test_records_of_large_files_go_only_with_their_content(own, monkeypatch):
    monkeypatch.setattr(upload_expiry, "SMALL_BYTES", 1_000)
    monkeypatch.setattr(upload_expiry, "PAGE_ROWS", 3)
    kept, lost = ([bytes([n]) * size for n in range(5)] for size in (2_000, 3_000))
    blobs = upload(own, *kept, *lost)
    for data in lost:
        own.parts.cas.delete(blobs[data])
    assert expire(own) == 0
    own.clock.ahead_us = UPLOADS_KEPT_US + 60_000_000
    assert expire(own) == len(lost)
    assert list(recorded(own, *kept, *lost)) == kept
    asked = {"digests": [name_of(data) for data in (*kept, *lost)]}
    missing = Client.shared().request("POST", "/api/v1/blobs/missing", asked)["missing"]
    assert sorted(missing) == sorted(map(name_of, lost))


def is_missing(data):
    asked = {"digests": [name_of(data)]}
    return bool(Client.shared().request("POST", "/api/v1/blobs/missing", asked)["missing"])


def test_a_small_file_outlasts_its_record_and_can_be_sent_again(own):
    data = b"small" * 500
    blobs = upload(own, data)
    own.clock.ahead_us = UPLOADS_KEPT_US + 60_000_000
    assert own.do(own.control.upload_expiry.expire_once(with_small=False)) == 0
    assert expire(own) == 1
    assert b"".join(hostd.Volume.from_name("v").read_file(name_of(data)[7:])) == data
    assert is_missing(data)
    assert upload(own, data) == blobs


def test_a_record_stays_for_a_week_after_a_client_has_relied_on_it(own):
    data = b"asked" * 500
    upload(own, data)
    own.clock.ahead_us = UPLOADS_KEPT_US
    assert not is_missing(data)
    own.clock.ahead_us = 2 * UPLOADS_KEPT_US - 3_600_000_000
    assert expire(own) == 0
    own.clock.ahead_us = 3 * UPLOADS_KEPT_US
    assert expire(own) == 1


def test_a_record_that_the_state_names_outlasts_the_absence_of_its_blob(own):
    data = b"named" * 500
    blobs = upload(own, data)
    config = ImageConfig(labels={"code": name_of(data)})  # As an app's definition names its code.
    own.do(own.parts.store.propose(image(A, blob("1"), config)))
    own.parts.cas.delete(blobs[data])
    own.clock.ahead_us = UPLOADS_KEPT_US + 60_000_000
    assert expire(own) == 0
    assert recorded(own, data) == blobs


def test_a_file_that_is_sent_again_during_the_search_keeps_its_record(own, monkeypatch):
    data = b"again" * 500
    blobs = upload(own, data)
    own.clock.ahead_us = UPLOADS_KEPT_US + 60_000_000

    async def absent_then_sent(_wanted):
        again = (Upload(name_of(data), blobs[data]),)
        await own.parts.store.propose(RecordUploads(uploads=again, at_us=own.clock.wall_us()))
        return set()

    monkeypatch.setitem(vars(own.control.upload_expiry), "locate", absent_then_sent)
    assert expire(own) == 0
    assert recorded(own, data) == blobs
