"""What the queue knows of the inputs that a function's container is running. Pure."""

from __future__ import annotations

from typing import Final, NamedTuple

from hostd.scheduler.rules import Rules

WORTH_WAITING_S: Final = 30
"""A request waits so long for an input to end, rather than preempt anything."""


class RunningInputs(NamedTuple):
    """The inputs of one busy container. Times are on the wall clock."""

    first_began_us: int
    last_began_us: int
    usual_us: float | None
    """The recent mean time of the function's inputs. None: none has come back yet."""
    timeout_us: int
    has_stream: bool = False
    """One is a generator or a web request. It cannot run again, so a preemption waits for it."""
    is_preempted: bool = False
    """The container has been preempted, and ends after its streams."""

    def usual_end_us(self, now_us: int) -> float | None:
        """Return when they end if they take as long as usual; None if that is unknown or past."""
        if self.usual_us is None or self.first_began_us + self.usual_us < now_us:
            return None
        return self.last_began_us + min(self.usual_us, self.timeout_us)

    def slow_from_us(self, rules: Rules) -> int:
        """Return from when on they count as slow, unless their usual time says otherwise."""
        return self.first_began_us + _worth_waiting_us(rules)

    def is_slow(self, rules: Rules, now_us: int) -> bool:
        """Return whether a request should look for other room before it waits for their end."""
        if (end_us := self.usual_end_us(now_us)) is not None:
            return end_us - now_us > _worth_waiting_us(rules)
        return now_us >= self.slow_from_us(rules)


def _worth_waiting_us(rules: Rules) -> int:
    return round(min(WORTH_WAITING_S, rules.preempt_after_s) * 1e6)
