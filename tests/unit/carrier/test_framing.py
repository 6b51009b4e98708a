"""A body comes out of its framing whole, however the connection has split it."""

import pickle

import pytest
from hypothesis import given
from hypothesis import strategies as st

from hostd.carrier.bodies import LINE_BYTES_MAX, ChunkedBody, SizedBody


@given(
    chunks=st.lists(st.binary(min_size=1, max_size=40), max_size=6),
    extension=st.sampled_from([b"", b";name=value", b" "]),
    trailers=st.sampled_from([b"", b"Checksum: 1\r\nOther: 2\r\n"]),
    step=st.integers(1, 60),
)
def test_chunks_are_decoded_and_may_change_process_at_any_byte(chunks, extension, trailers, step):
    wire = b"".join(b"%X%b\r\n%b\r\n" % (len(each), extension, each) for each in chunks)
    wire += b"0\r\n" + trailers + b"\r\n"
    body, decoded = ChunkedBody(), b""
    for at in range(0, len(wire), step):
        assert not body.is_whole
        decoded += body.decode(wire[at : at + step])
        body = pickle.loads(pickle.dumps(body))
    assert body.is_whole
    assert decoded == b"".join(chunks)


@pytest.mark.parametrize(
    "wire",
    [b"-1\r\n", b"0x2\r\n", b"1_0\r\n", b"\r\n", b"1\r\nab\r\n", b"1" * (LINE_BYTES_MAX + 1)],
    ids=["negative", "prefix", "underscore", "empty", "long chunk", "long line"],
)
def test_wrong_framing_is_refused(wire):
    with pytest.raises(ValueError, match="chunk"):
        ChunkedBody().decode(wire)


def test_nothing_after_the_end_of_a_body_passes():
    assert SizedBody(2).decode(b"abHTTP/1.1 200 OK") == b"ab"
    assert ChunkedBody().decode(b"2\r\nab\r\n0\r\n\r\n2\r\ncd\r\n") == b"ab"
