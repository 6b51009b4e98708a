"""A user's storage quota against uploads and commits, on a host without containers."""

import asyncio
import hashlib
import io
import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import msgspec
import pytest

import hostd
from hostd.control.notify.notify_messages import message_of
from hostd.errors import QuotaExceededError
from hostd.sdk.client import Client
from hostd.store.notifications import Event, SetNotifyDefault

MIB = 2**20


@pytest.fixture
def root(own):
    with closing(Client(socket_path=str(own.socket))) as client:
        yield lambda method, path, body=None: client.request(method, f"/api/v1{path}", body)


@pytest.fixture
def ada(own, root):
    root("POST", "/users", {"name": "ada"})
    root("PUT", "/users/ada/storage-quota", {"size_bytes": 5 * MIB})
    with closing(
        Client(url=own.url, token=root("POST", "/tokens", {"user": "ada"})["token"])
    ) as client:
        yield client


def is_taken(client, size):
    data = os.urandom(size)
    try:
        client.upload(
            f"/api/v1/blobs/sha256:{hashlib.sha256(data).hexdigest()}", [data], size, method="PUT"
        )
    except QuotaExceededError:
        return False
    return True


def put(client, volume, data):
    with hostd.Volume.from_name(
        volume, create_if_missing=True, client=client
    ).batch_upload() as batch:
        batch.put_file(io.BytesIO(data), "file")


def counted_mib(client):
    return client.request("GET", "/api/v1/cluster/disk")["users"][0]["charged_bytes"] // MIB


def test_uploads_that_race_do_not_pass_the_quota_together(ada):
    with ThreadPoolExecutor(6) as pool:
        assert sum(pool.map(is_taken, [ada] * 6, [2 * MIB] * 6)) == 2


def test_a_large_upload_hears_its_refusal(ada):
    assert not is_taken(ada, 64 * MIB)


def test_uploads_that_were_abandoned_a_day_ago_give_way(own, ada):
    assert [is_taken(ada, 4 * MIB) for _ in range(2)] == [True, False]
    own.clock.ahead_us += 86_401 * 10**6
    assert is_taken(ada, 4 * MIB)


def test_equal_content_counts_once_whoever_else_has_it(own, ada):
    with closing(Client(socket_path=str(own.socket))) as colleague:
        put(colleague, "first", data := os.urandom(2 * MIB))
    put(ada, "one", data)
    put(ada, "two", data)
    assert counted_mib(ada) == 2


def test_a_batch_over_the_quota_sends_nothing(ada):
    volume = hostd.Volume.from_name("v", create_if_missing=True, client=ada)
    with pytest.raises(QuotaExceededError), volume.batch_upload() as batch:
        [batch.put_file(io.BytesIO(os.urandom(2 * MIB)), name) for name in "abc"]
    assert counted_mib(ada) == 0


def test_large_values_of_a_dict_count(ada):
    values = hostd.Dict.from_name("d", create_if_missing=True, client=ada)
    values["first"] = os.urandom(3 * MIB)
    with pytest.raises(QuotaExceededError):
        values["second"] = os.urandom(3 * MIB)
    values.clear()
    ada.request("DELETE", "/api/v1/unused-uploads")
    assert counted_mib(ada) == 0


def test_a_user_who_is_over_the_quota_is_notified(own, root, ada):
    store = own.parts.store
    own.do(store.propose(SetNotifyDefault(at_us=1, owner="ada", targets=("ada@example.org",))))
    put(ada, "v", os.urandom(2 * MIB))
    root("PUT", "/users/ada/storage-quota", {"size_bytes": MIB})

    async def first_notification():
        measuring = asyncio.create_task(own.control.storage_accounts.run())
        while not (rows := await store._reader.rows("SELECT * FROM notifications")):  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        measuring.cancel()
        return msgspec.json.decode(rows[0][3], type=Event)

    assert "over the quota of 1" in message_of(own.do(first_notification())).text
