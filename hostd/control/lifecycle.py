"""Where a daemon stands between its start and its stop. ``running.py`` moves it along."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Hashable
from dataclasses import dataclass, field


@dataclass(frozen=True)
class Lifecycle:
    """The phase of this daemon, for the parts that wait for one or ask for a restart."""

    started_at_us: int
    restart: Callable[[], None]
    """Ends the daemon in order, and starts it again in its place."""
    restored: asyncio.Event = field(default_factory=asyncio.Event)
    """Set while this host leads and has all apps."""
    stopping: asyncio.Event = field(default_factory=asyncio.Event)
    """Set from the beginning of a clean stop on."""
    led: dict[Hashable, Callable[[], None]] = field(default_factory=dict)
    """The requests and web calls that this host has as the leader, each with what ends it."""
