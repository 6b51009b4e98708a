"""Joins what a host has read of an attempt with what was read again from saved data. Pure.

Neither side is always the better one: a long log has lost its middle, and the last save of a lost
attempt may be older than its last reading.
"""

from __future__ import annotations

from collections.abc import Sequence
from operator import itemgetter

from msgspec.structs import replace

from hostd.jobs.results.series import recent_count
from hostd.jobs.results.stored import StoredCurve, pack_points


def merged_curves(
    earlier: Sequence[StoredCurve], fresh: Sequence[StoredCurve], *, is_lost: bool
) -> list[StoredCurve]:
    """Return the curves of both readings. The earlier ones come first."""
    curves = {(each.source, each.name): each for each in earlier}
    for each in fresh:
        key = (each.source, each.name)
        curves[key] = _merged(curves[key], each, is_lost=is_lost) if key in curves else each
    return list(curves.values())


def _merged(old: StoredCurve, new: StoredCurve, *, is_lost: bool) -> StoredCurve:
    if is_lost and new.last[0] <= old.last[0] and new.count <= old.count:
        return old
    if not new.axis or new.axis != old.axis:
        return new
    if new.count < old.count and new.last[1] == old.last[1] and new.last[0] <= old.last[0]:
        return old
    if new.kind != "log":  # A file is saved whole, and may have been rewritten.
        return new
    later = [each for each in new.points() if each[0] > old.last[0]]
    lowest = min(filter(None, (new.lowest, old.lowest)), key=itemgetter(1), default=None)
    highest = max(filter(None, (new.highest, old.highest)), key=itemgetter(1), default=None)
    extremes = [each for each in (lowest, highest) if each]
    points = new.points() if new.count >= old.count else old.points() + later
    nan_steps = [each.nan_step for each in (old, new) if each.nan_step is not None]
    recent = [value for _, value in points[-recent_count(len(points)) :]]
    has_gap = new.count < old.count and recent
    return replace(
        new,
        count=max(new.count, old.count + len(later)),
        recent_mean=sum(recent) / len(recent) if has_gap else new.recent_mean,
        parts=new.parts or old.parts,
        lowest=lowest,
        highest=highest,
        nan_step=min(nan_steps, default=None),
        packed=pack_points(sorted(dict.fromkeys(points + extremes), key=itemgetter(0))),
    )
