"""The click types of flags that take a duration or a size. ``hostd.shared.units`` parses them.

``hostctl --help`` loads this module, so the parsers are imported only when a value is converted.
"""

from __future__ import annotations

import click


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
