"""Where the events of a user's jobs are sent."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta

from hostd.model.base import Record, Reply


class NotifyTargets(Record, frozen=True, kw_only=True):
    """Texts as those of ``hostctl submit --notify``."""

    targets: Annotated[list[Annotated[str, Meta(max_length=4_096)]], Meta(max_length=20)] = []


class Undelivered(Reply, frozen=True, kw_only=True):
    """Notifications that a target has not taken."""

    job_id: str
    """Of the first of them."""
    count: int
    target: str
    """Of a URL only its host."""
    reason: str
    at_us: int
    """When they were given up, or are tried again."""
    is_given_up: bool


class NotifySettings(Reply, frozen=True, kw_only=True):
    """The default of the user who asks, and what has not reached them."""

    targets: list[str]
    failures: list[Undelivered]


class NotifyTrial(Reply, frozen=True, kw_only=True):
    """What became of a test message."""

    target: str
    failure: str
    """Empty: it was taken."""
