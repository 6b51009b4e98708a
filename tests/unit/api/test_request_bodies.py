"""Every route measures a body before it decodes it, and refuses names with a line break."""

import json
import tracemalloc
from contextlib import closing

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from hostd.api import cbor
from hostd.api.bodies import sizes
from hostd.api.routes.stream import split_message
from hostd.api.server import ROUTES
from hostd.errors import Error, InvalidError
from hostd.model.job_files import JobFileSelection
from hostd.sdk.client import Client
from hostd.shared.limits import BODY_LISTS_MAX, BODY_VALUES_MAX
from tests.state_host import TOKEN, StateHost

RECORDS = sorted({each.request for each in ROUTES if each.request}, key=lambda e: e.__name__)
HUGE = "x " * 500_000


@pytest.fixture(scope="module")
def ask(tmp_path_factory):
    with (
        StateHost(tmp_path_factory.mktemp("h")) as host,
        closing(Client(url=host.url, token=TOKEN)) as client,
    ):
        yield lambda method, path, body=None: client.request(method, f"/api/v1{path}", body)


@pytest.mark.parametrize("record", RECORDS)
def test_no_record_takes_a_flood_of_maps(record):
    body = b'{"%b":[%b{}]}' % (record.__struct_fields__[0].encode(), b"{}," * BODY_LISTS_MAX)
    with pytest.raises(InvalidError):
        sizes.check_size(body, record)


def test_a_long_list_is_refused_without_being_built(ask):
    wanted = {"paths": ["ab"] * 2_000_000}
    volume = ask("POST", "/objects", {"kind": "volume", "name": "v", "create": "new"})
    tracemalloc.start()
    try:
        with pytest.raises(InvalidError, match="paths must have a length of at most 100,000"):
            ask("POST", f"/volumes/{volume['id']}/files/batch", wanted)
        peak_bytes = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak_bytes < 6 * len(json.dumps(wanted))  # The client is in this process too.


def test_a_field_cannot_hide_behind_its_repetition():
    with pytest.raises(InvalidError, match="keys and values"):
        sizes.check_size(b'{"paths":[%b""],"paths":[]}' % (b'"",' * 200_000), JobFileSelection)


def test_the_longest_valid_list_reaches_its_handler(ask):
    with pytest.raises(Error, match="vo-absent"):
        ask("POST", "/volumes/vo-absent/files/batch", {"paths": ['a,[{":\\'] * 100_000})


@given(st.lists(st.text('\\",:[{a', max_size=6), min_size=1), st.integers(0, 40))
def test_punctuation_in_texts_is_not_counted_wherever_a_chunk_ends(texts, before_border):
    data = b" " * (sizes._CHUNK_BYTES - before_border) + msgspec.json.encode(texts)
    assert sizes._count(memoryview(data)) == (len(texts) + 1, 1)


def test_cbor_and_the_streams_headers_are_measured_too():
    with pytest.raises(InvalidError, match="lists and maps"):
        cbor.as_json(b"\x9f" + b"\x80" * BODY_LISTS_MAX + b"\xff")
    header = b'{"t":"inputs","call":"c","sizes":[%b0]}' % (b"0," * BODY_VALUES_MAX)
    with pytest.raises(InvalidError, match="keys and values"):
        split_message(len(header).to_bytes(4) + header)


@pytest.mark.parametrize(
    ("path", "body"),
    [("/tokens", {"user": HUGE}), ("/users", {HUGE: 1}), ("/users", {"name": "a", "role": HUGE})],
)
def test_an_error_does_not_repeat_a_huge_input(ask, path, body):
    with pytest.raises(Error, match="more characters") as raised:
        ask("POST", path, body)
    assert len(str(raised.value)) < 1_000


@pytest.mark.parametrize(
    ("method", "path", "body"),
    [
        ("POST", "/workspaces", {"name": "a\n", "image_id": "x"}),
        ("POST", "/users", {"name": "ada\n"}),
        ("POST", "/invitations", {"people": [{"name": "ada\n"}]}),
        ("POST", "/environments", {"name": "a\n"}),
        ("POST", "/objects", {"kind": "volume", "name": "a\n", "create": "new"}),
        ("PUT", "/secrets", {"name": "a", "env": {"KEY\n": "1"}}),
        ("POST", "/blobs/missing", {"digests": [f"blake3:{'0' * 64}\n"]}),
    ],
)
def test_a_name_does_not_end_with_a_line_break(ask, method, path, body):
    with pytest.raises(InvalidError, match="must not end with a line break"):
        ask(method, path, body)


def test_a_value_may_end_with_a_line_break(ask):
    assert ask("PUT", "/secrets", {"name": "pem", "env": {"KEY": "1\n"}})["name"] == "pem"
