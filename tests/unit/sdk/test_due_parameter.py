"""Which parameter of a scheduled function gets the due time."""

import functools
from datetime import date, datetime

import pytest

import hostd
from hostd.errors import InvalidError
from hostd.sdk.signatures import due_parameter_fields


def with_connection(function):
    @functools.wraps(function)
    def wrapper(**others):
        return function("connection", **others)

    return wrapper


def plain(): ...
def timed(due: datetime): ...
def optional(limit=5, due: date | None = None): ...
def only_one(day: date, limit=5): ...
def unhinted(when): ...
def other_default(day: date | None = None, due: int = 3): ...
@with_connection
def decorated(db): ...
@with_connection
def decorated_with_due(db, due): ...
def text(day: str): ...
def two(due: datetime, region): ...


def fields_of(raw):
    return due_parameter_fields(hostd.App("a").function(schedule=hostd.Period(days=1))(raw))


@pytest.mark.parametrize(
    ("raw", "name", "is_date"),
    [
        (timed, "due", False),
        (optional, "due", True),
        (only_one, "day", True),
        (unhinted, "when", False),
        (decorated_with_due, "due", False),
    ],
)
def test_the_parameter_is_found(raw, name, is_date):
    assert fields_of(raw) == {"due_parameter": name, "due_as_date": is_date}


@pytest.mark.parametrize("raw", [plain, other_default, decorated])
def test_a_function_that_needs_no_time_gets_none(raw):
    assert fields_of(raw) == {}


@pytest.mark.parametrize(("raw", "name"), [(text, "day"), (two, "region")])
def test_an_argument_that_no_schedule_gives_is_refused(raw, name):
    with pytest.raises(InvalidError, match=f"cannot give it the argument {name}"):
        fields_of(raw)
