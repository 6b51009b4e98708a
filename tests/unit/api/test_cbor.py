"""CBOR at the border: what it may hold, and where bytes come back."""

import cbor2
import msgspec
import pytest

from hostd.api import cbor
from hostd.errors import InvalidError
from hostd.model import JSONResult, Schema
from hostd.sdk.hints import schema_of


def doubled(times: int) -> list:
    value: list = []
    for _ in range(times):
        value = [value, value]
    return value


@pytest.mark.parametrize(
    "data",
    [
        pytest.param(cbor2.dumps({"args": ["text"]})[:-1], id="cut off"),
        pytest.param(b"\x81" * 100_000 + b"\0", id="deep"),
        pytest.param(b"\x5b" + b"\x7f" * 8, id="length of exabytes"),
        pytest.param(cbor2.dumps(doubled(20), value_sharing=True), id="references"),
        pytest.param(cbor2.dumps({"args": [float("nan")]}), id="nan"),
        pytest.param(cbor2.dumps(cbor2.CBORTag(9_999, 1)), id="unknown tag"),
        pytest.param(cbor2.dumps({(1, 2): 3}), id="array as key"),
    ],
)
def test_what_json_cannot_hold_is_refused(data):
    with pytest.raises(InvalidError, match="request"):
        cbor.as_json(data)


@pytest.mark.parametrize(
    ("hint", "result", "expected"),
    [
        (bytes, "AAE=", b"\0\1"),
        (str, "AAE=", "AAE="),
        (str | bytes, "AAE=", "AAE="),
        (bytes, "no base64", "no base64"),
        (list[bytes | None], ["AAE=", None], [b"\0\1", None]),
        (dict[str, tuple[str, bytes]], {"a": ["AAE=", "AAE="]}, {"a": ["AAE=", b"\0\1"]}),
    ],
)
def test_bytes_come_back_where_the_hint_has_them(hint, result, expected):
    outcome = JSONResult(id="fc-1", function="f", state="succeeded", result=result)
    reply = cbor.encode(outcome, msgspec.convert(schema_of(hint), Schema))
    assert cbor2.loads(reply)["result"] == expected
