"""What is too large is refused before it is sent, and what breaks off is resumed."""

import hashlib
import http.client
import io
import itertools
import os
from contextlib import closing

import pytest

import hostd
from hostd.control.objects.values import Uploads
from hostd.errors import (
    BlobMissingError,
    ConflictError,
    ConnectionError,
    PermissionDeniedError,
    ResourceExhaustedError,
)
from hostd.fs.streaming.reader import ContentReader
from hostd.ids import new_id
from hostd.sdk.client import Client
from hostd.sdk.output import PlainOutput
from hostd.sdk.transfer.resuming import resumed_chunks
from hostd.sdk.volume_upload import put_directory
from tests.state_host import TOKEN

DATA = os.urandom(5_000)


@pytest.fixture
def volume(host):
    put(made := hostd.Volume.from_name(new_id("vo"), create_if_missing=True), "file", DATA)
    return made


def put(volume, path, data):
    with volume.batch_upload(force=True) as batch:
        batch.put_file(io.BytesIO(data), path)


def put_sparse(volume, directory, *sizes):
    for number, size in enumerate(sizes):
        with (directory / str(number)).open("wb") as file:
            file.truncate(size)
    put_directory(volume, str(directory), "/", force=False, observer=PlainOutput(), warn=print)


def test_a_file_over_the_limit_is_named_before_it_is_read(volume, tmp_path):
    with pytest.raises(ResourceExhaustedError, match=r"/1 is too large.* 5 TiB.* 4 TiB"):
        put_sparse(volume, tmp_path, 10, 5 << 40)


def test_the_host_refuses_such_a_file_by_its_length(host):
    path, zeros = f"/api/v1/blobs/sha256:{'0' * 64}", itertools.repeat(bytes(2**18))
    with pytest.raises(ResourceExhaustedError, match="over the limit"):
        Client.shared().upload(path, zeros, 5 << 40, method="PUT")


def test_what_a_volume_holds_counts_before_anything_is_sent(host, volume, tmp_path, monkeypatch):
    monkeypatch.setattr("hostd.control.objects.upload_hosts.VOLUME_BYTES_MAX", 100 << 20)
    before = set(host.parts.cas)
    with pytest.raises(ResourceExhaustedError, match="limit of a volume is 100 MiB"):
        put_sparse(volume, tmp_path, 50 << 20, 50 << 20)
    assert set(host.parts.cas) == before


def test_a_volume_at_its_limit_lets_files_be_replaced_but_not_added(volume, monkeypatch):
    monkeypatch.setattr("hostd.control.objects.volumes.VOLUME_BYTES_MAX", len(DATA))
    put(volume, "file", DATA[::-1])
    with pytest.raises(ResourceExhaustedError, match="TiB at most"):
        put(volume, "other", b"x")


def test_only_an_admin_restores_blobs(host):
    admin, name = Client.shared(), new_id("us")[:20]
    admin.request("POST", "/api/v1/users", {"name": name, "role": "operator"})
    token = admin.request("POST", "/api/v1/tokens", {"user": name})["token"]
    with pytest.raises(PermissionDeniedError):
        Client(url=host.url, token=token).upload("/api/v1/blobs?restore=1", iter([]), 0)


def test_a_file_whose_copying_was_interrupted_is_not_sent_again(host, monkeypatch):
    data, client = os.urandom(5_000), Client.shared()
    name = f"sha256:{hashlib.sha256(data).hexdigest()}"

    async def interrupt(*_, **__):
        raise ConnectionError("the leader was lost")

    with monkeypatch.context() as patch, pytest.raises(ConnectionError):
        patch.setattr(Uploads, "_acknowledge", interrupt)
        client.upload(f"/api/v1/blobs/{name}?offset=0", iter([data]), 5_000, method="PUT")
    assert client.request("GET", f"/api/v1/blobs/{name}/unfinished") == {"size_bytes": 5_000}
    stored = client.upload(f"/api/v1/blobs/{name}?offset=5000", iter([]), 0, method="PUT")
    assert client.get_blob(stored["digest"]) == data


@pytest.mark.parametrize(
    ("headers", "status", "part"),
    [
        ({"Range": "bytes=10-19"}, 206, slice(10, 20)),
        ({"Range": "bytes=4990-9999"}, 206, slice(4_990, None)),
        ({"Range": "bytes=-7"}, 206, slice(-7, None)),
        ({"Range": "bytes=5000-"}, 416, slice(0)),
        ({"Range": "bytes=1-2,5-6"}, 200, slice(None)),
        ({"Range": "bytes=10-", "If-Range": '"another"'}, 200, slice(None)),
    ],
)
def test_a_browser_gets_the_range_that_it_asks_for(host, volume, headers, status, part):
    with closing(http.client.HTTPConnection(host.url.removeprefix("http://"))) as browser:
        signed = {"Authorization": f"Bearer {TOKEN}", **headers}
        browser.request("GET", volume._path("content?path=file"), headers=signed)
        answer = browser.getresponse()
        assert answer.status == status
        assert answer.read() == DATA[part]


@pytest.fixture
def unsteady_holder(monkeypatch):
    """Each answer breaks off after 2,000 bytes."""

    async def file(_reader, _node, start, end):
        yield DATA[start : start + 2_000]
        if start + 2_000 < end:
            raise BlobMissingError("its holder is gone")

    monkeypatch.setattr(ContentReader, "file", file)


def test_a_download_that_breaks_off_is_resumed(volume, unsteady_holder):
    assert b"".join(resumed_chunks(Client.shared(), volume._path("content?path=file"))) == DATA


def test_two_files_are_never_joined_by_resuming(volume, unsteady_holder):
    chunks = resumed_chunks(Client.shared(), volume._path("content?path=file"))
    next(chunks)
    put(volume, "file", DATA[::-1])
    with pytest.raises(ConflictError, match="replaced"):
        list(chunks)


def test_a_stream_that_breaks_off_is_no_short_file(volume, unsteady_holder):
    with pytest.raises(ConnectionError):
        list(Client.shared().chunks("GET", volume._path("content?path=file")))
