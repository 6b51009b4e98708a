"""Makes the due time of a scheduled function's run. Stored arguments name this module."""

from __future__ import annotations

from datetime import datetime


def in_zone(text: str, zone: str) -> datetime:
    """Return a time in its schedule's zone, so that "a day earlier" follows daylight saving time.

    In an image without the database of time zones, the time keeps its fixed offset.
    """
    moment = datetime.fromisoformat(text)
    if zone == "UTC":
        return moment
    try:
        from zoneinfo import ZoneInfo

        return moment.astimezone(ZoneInfo(zone))
    except (ImportError, KeyError):
        return moment
