"""The pauses of the exponential back-off."""

from hostd.shared.backoff import backoff_s


def test_the_pause_doubles_from_the_first_failure_up_to_its_limit() -> None:
    assert [backoff_s(failures, 0.25, 1.5) for failures in range(6)] == [0, 0.25, 0.5, 1, 1.5, 1.5]


def test_any_number_of_failures_gives_the_limit() -> None:
    assert backoff_s(10**6, 1, 30, factor=10) == 30
