"""When a rank counts as training alone."""

import pytest

from hostd.jobs.gangs.exchange import ALONE_S, Exchange


def after(packets, *, pause_s=ALONE_S / 4, is_stepping=True):
    exchange = Exchange()
    for step, count in enumerate(packets):
        exchange.note(step * is_stepping, count, step * pause_s)
    return exchange


def test_steps_without_traffic_after_a_rendezvous_are_alone():
    assert after([0, 90, 90, 90, 90, 90, 90]).is_alone(has_ended=False)


def test_a_short_run_is_judged_only_at_its_end():
    exchange = after([9, 9, 9])
    assert not exchange.is_alone(has_ended=False)
    assert exchange.is_alone(has_ended=True)


@pytest.mark.parametrize(
    "packets",
    [range(9), [0] * 9 + [50], [1, 2, 3, 4] + [4] * 9],
    ids=["training together", "after preparing data alone", "evaluating alone later"],
)
def test_ranks_that_exchange_data_are_not_alone(packets):
    assert not after(packets).is_alone(has_ended=True)


def test_a_rank_that_waits_is_not_alone():
    assert not after([9] * 9, is_stepping=False).is_alone(has_ended=True)
