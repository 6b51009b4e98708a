"""The click types of flags that take a duration or a size. ``hostd.shared.units`` parses them.

``hostctl --help`` loads this module, so the parsers are imported only when a value is converted.
"""

from __future__ import annotations

import time

import click

from hostd.errors import InvalidError


class Duration(click.ParamType):  # type: ignore[type-arg]  # Older clicks are not generic.
    """A duration between ``least`` and ``most``.

    The bounds, a bare number and the value that the command receives are all in ``unit``, which
    is a number of seconds. With ``is_whole``, that value is rounded up to an integer. The word
    ``off`` stands for 0, and ``is_positive`` refuses 0.
    """

    name = "time"

    def __init__(
        self,
        unit: int = 1,
        *,
        least: float = 0,
        most: float = float("inf"),
        is_positive: bool = False,
        is_whole: bool = False,
        off: str | None = None,
    ) -> None:
        self.unit, self.least, self.most = unit, least, most
        self.is_positive, self.is_whole, self.off = is_positive, is_whole, off

    def convert(
        self, value: object, param: click.Parameter | None, ctx: click.Context | None
    ) -> float:
        """Return the duration, or fail with a usage error that names the flag."""
        from hostd.shared import units

        amount = 0 if value == self.off else units.parse_duration(str(value), self.unit)
        if amount is None:
            self.fail(f"{value!r:.80} is no time such as {units.DURATION_EXAMPLES}", param, ctx)
        if self.is_positive and not amount:
            self.fail("it must be more than 0", param, ctx)
        if amount < self.least:
            self.fail(
                f"{value!r:.80} is less than {units.spell_limit(self.least * self.unit)}",
                param,
                ctx,
            )
        if amount > self.most:
            longest = units.spell_duration(self.most * self.unit)
            self.fail(f"{value!r:.80} is more than {longest}", param, ctx)
        return units.round_up(amount) if self.is_whole else amount


class Size(click.ParamType):  # type: ignore[type-arg]  # Older clicks are not generic.
    """A size, which the command receives rounded up to a whole ``unit``.

    A bare number is in ``unit`` too.
    """

    name = "size"

    def __init__(self, unit: int) -> None:
        self.unit = unit

    def convert(
        self, value: object, param: click.Parameter | None, ctx: click.Context | None
    ) -> int:
        """Return the size, or fail with a usage error that names the flag."""
        from hostd.shared import units

        amount = units.parse_size(str(value), self.unit)
        if amount is None:
            self.fail(f"{value!r:.80} is no size such as {units.SIZE_EXAMPLES}", param, ctx)
        return units.round_up(amount)


def time_range_us(since: str | None, until: str | None) -> tuple[int | None, int | None]:
    """Return the times that ``--since`` and ``--until`` stand for; None for one that is not given.

    Raises:
        InvalidError: one is no time, or there is no time between them.
    """
    from hostd.shared.units import parse_past_moment, spell_moment

    now_s = time.time_ns() / 1e9

    def moment_us(flag: str, text: str | None) -> int | None:
        if text is None:
            return None
        if (at_s := parse_past_moment(text, now_s)) is None:
            raise InvalidError(
                f"{flag} is {text!r:.80}, which is no time",
                hint="give a duration such as 2h, or a time such as yesterday, 08:00, 2027-01-31"
                " or 2027-01-31T08:00",
            )
        return max(round(at_s * 1e6), 1)  # The API takes 0 for a time that is not given.

    since_us, until_us = moment_us("--since", since), moment_us("--until", until)
    if since_us is not None and since_us == until_us:
        raise InvalidError(
            f"--since and --until are both {spell_moment(since_us / 1e6)}, so the range is empty",
            hint="a date means the beginning of that day, so give --until the next one",
        )
    if since_us is not None and until_us is not None and since_us > until_us:
        raise InvalidError(
            f"--since is {spell_moment(since_us / 1e6)}, which is after --until,"
            f" {spell_moment(until_us / 1e6)}"
        )
    return since_us, until_us
