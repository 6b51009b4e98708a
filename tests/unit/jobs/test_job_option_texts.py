"""The texts of --array, --dependency and --signal."""

import pytest

from hostd.errors import InvalidError
from hostd.jobs.options import index_text, parse_array, parse_dependency, parse_signal, signal_text


@pytest.mark.parametrize(
    ("text", "indexes", "at_once"),
    [
        ("0-99%8", "0-99", 8),
        ("7", "7", 1),
        ("16-18,0, 6,17", "0,6,16-18", 5),
        ("0-15:4", "0,4,8,12", 4),
        ("1-100000", "1-100000", 100_000),
    ],
)
def test_arrays(text, indexes, at_once):
    array = parse_array(text)
    assert (index_text(array.indexes), array.at_once) == (indexes, at_once)
    assert array.has(array.indexes[-1])
    assert not array.has(array.indexes[-1] + 1)


@pytest.mark.parametrize(
    ("text", "whole"),
    [
        ("afterok:fc-a:fc-b_3,AfterAny:c", "afterok:fc-a,afterok:fc-b_3,afterany:c"),
        ("fc-a", "afterany:fc-a"),
        ("after:fc-a+10?singleton", "after:fc-a+10?singleton"),
        ("afterok:my_job_2", "afterok:my_job_2"),
    ],
)
def test_dependencies(text, whole):
    assert str(parse_dependency(text)) == whole


@pytest.mark.parametrize(
    ("text", "whole"),
    [("USR1@120", "USR1@120"), ("b:sigusr2", "B:USR2@60"), ("10@5s", "USR1@5"), ("", "")],
)
def test_signals(text, whole):
    assert signal_text(parse_signal(text)) == whole


@pytest.mark.parametrize(
    ("parse", "texts"),
    [
        (parse_array, ["5-1", "1-", "a", "0-9%", "0-9%0", "0-9:0", "-1", "1,,2", "0-100000", "²"]),
        (
            parse_dependency,
            ["afterok", "afterok:", "ok:a", "after:a,b?c", "afterok:a+5", "singleton:a", ","],
        ),
        (parse_signal, ["USR3", "KILL@5", "USR1@", "@5", "USR1@-1", "0"]),
    ],
)
def test_malformed_texts_are_refused_with_their_option(parse, texts):
    for text in texts:
        with pytest.raises(InvalidError, match=f"^--{parse.__name__.removeprefix('parse_')} "):
            parse(text)
