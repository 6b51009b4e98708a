"""Rate limits of web endpoints."""

from hostd.api.gateway.rate_limit import RateLimits


def test_a_second_of_requests_may_come_at_once_and_refused_ones_do_not_count() -> None:
    limits = RateLimits()
    assert [limits.take("a", 2, now_us=0) for _ in range(4)] == [0, 0, 0.5, 0.5]
    assert [limits.take("b", 0.1, now_us=0) for _ in range(2)] == [0, 10]
    assert [limits.take("a", 2, now_us=500_000) for _ in range(2)] == [0, 0.5]
    assert [limits.take("a", 2, now_us=10**9) for _ in range(3)] == [0, 0, 0.5]
