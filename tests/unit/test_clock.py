"""The time scale of test daemons."""

import pytest

from hostd.clock import TIME_SCALE_VARIABLE, scaled


def test_waits_are_whole_unless_a_scale_is_set(monkeypatch):
    monkeypatch.delenv(TIME_SCALE_VARIABLE, raising=False)
    assert scaled(10) == 10
    monkeypatch.setenv(TIME_SCALE_VARIABLE, "0.25")
    assert scaled(10) == 2.5


@pytest.mark.parametrize("text", ["", "fast", "0", "-1", "2", "nan"])
def test_a_scale_that_shortens_nothing_is_refused(monkeypatch, text):
    monkeypatch.setenv(TIME_SCALE_VARIABLE, text)
    with pytest.raises(ValueError, match=TIME_SCALE_VARIABLE):
        scaled(10)
