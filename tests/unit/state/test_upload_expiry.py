"""The records of uploads are deleted when their content is gone, and not before."""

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


def test_only_old_records_without_content_are_deleted(own, monkeypatch):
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
