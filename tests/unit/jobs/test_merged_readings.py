"""A second reading adds to what a host has read, and loses none of it."""

from hostd.control.results.merging import merged_curves
from hostd.jobs.results.reading import Reading
from hostd.runtime.logs.logread import Cursor
from hostd.runtime.logs.logstore import log_line


def curves_of(points):
    reading = Reading([])
    texts = (b"step %d loss %f" % each for each in points)
    reading.read_lines([log_line("ct", "stdout", text, 0) for text in texts], Cursor())
    return reading.results.curves


POINTS = [(1, 0.9), (2, 0.1), (3, 0.5), (4, 0.4)]


def test_a_whole_log_gives_the_curve_of_one_reading():
    whole = curves_of(POINTS)
    assert merged_curves(curves_of(POINTS[:2]), whole, is_lost=False) == whole


def test_the_best_value_in_the_dropped_middle_of_a_log_stays():
    saved = curves_of([POINTS[0], POINTS[3]])
    assert merged_curves(curves_of(POINTS[:3]), saved, is_lost=False) == curves_of(POINTS)


def test_the_older_save_of_a_lost_attempt_replaces_nothing():
    whole = curves_of(POINTS)
    assert merged_curves(whole, curves_of(POINTS[:2]), is_lost=True) == whole


def test_a_source_that_is_no_longer_saved_keeps_its_curves():
    whole = curves_of(POINTS)
    assert merged_curves(whole, [], is_lost=False) == whole
