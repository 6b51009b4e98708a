"""From type hints to a schema, what the host refuses by it, and what the function is given."""

from __future__ import annotations

import enum
import json
import os
from dataclasses import dataclass
from datetime import date
from typing import TYPE_CHECKING, Literal, NotRequired, TypedDict

import msgspec
import pytest

import hostd
from hostd.control.apps.validation import check_arguments
from hostd.errors import InvalidError
from hostd.model import JSONCall, Signature
from hostd.sdk.hints import arguments_of, plain
from hostd.sdk.signatures import signatures_of

if TYPE_CHECKING:
    from decimal import Decimal


class Colour(enum.Enum):
    RED = "red"


@dataclass
class Tree:
    colour: Colour
    below: Tree | None = None


class Page(TypedDict):
    size: tuple[int, float]
    data: NotRequired[bytes]


def work(
    count: int,
    *,
    mode: Literal["fast", 1] = "fast",
    trees: list[Tree] | None = None,
    pages: dict[int, Page] | None = None,
    day: date | Literal["today"] = "today",
    price: Decimal = os.environ["PATH"],
): ...


RECORD = signatures_of(hostd.App().function()(work))[""]
SIGNATURE = msgspec.json.decode(json.dumps(RECORD), type=Signature)


@pytest.mark.parametrize(
    ("args", "kwargs", "text"),
    [
        ([], {}, "count is missing"),
        ([], {"cuont": 1}, "there is no parameter cuont"),
        ([1, 2], {}, "2 positional arguments are 1 too many"),
        ([1], {"count": 1}, "count is given twice"),
        ([True], {}, "count is true, expected integer"),
        ([1], {"mode": True}, 'mode is true, expected "fast" or 1'),
        ([1], {"trees": 1}, "trees is 1, expected array or null"),
        ([1], {"trees": [{}]}, "trees[0].colour is missing"),
        ([1], {"trees": [{"color": "red"}]}, "trees[0] has no field color"),
        ([1], {"pages": {"1": {"size": [1]}}}, "pages.1.size has 1 items, expected at least 2"),
    ],
)
def test_wrong_arguments_are_named_with_their_place(args, kwargs, text):
    with pytest.raises(InvalidError) as caught:
        check_arguments("work", SIGNATURE, JSONCall(args=args, kwargs=kwargs))
    assert caught.value.text == f"work: {text}"


def test_values_become_what_their_hints_say_and_json_again():
    given = {
        "trees": [{"colour": "red", "below": {"colour": "red", "below": None}}],
        "pages": {"1": {"size": [1, 2], "data": "aGk="}, "2": {"size": [3, 4]}},
        "day": "today",
        "price": ["anything"],
    }
    check_arguments("work", SIGNATURE, JSONCall(args=[1], kwargs=given))
    _, made = arguments_of(work, [1], given, is_batched=False)
    assert made["trees"] == [Tree(Colour.RED, Tree(Colour.RED))]
    assert made["pages"][1] == {"size": (1, 2.0), "data": b"hi"}
    assert json.loads(json.dumps(made, default=plain)) == given


def test_defaults_are_told_as_written_and_not_by_their_values():
    assert SIGNATURE.text.endswith("price: Decimal = os.environ['PATH'])")
