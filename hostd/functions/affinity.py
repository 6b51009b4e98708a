"""Sticky sessions: requests that name the same session go to the same container. Pure.

As far as that costs nobody a wait: when the session's container is full, the request goes to
another one and the session stays where it was. It moves when its container ends.

The session of a served model is a conversation, whose prefix an engine has cached. It moves as soon
as that engine is much busier than another one, which then has the longer prefix.
"""

from __future__ import annotations

from collections import OrderedDict
from typing import TYPE_CHECKING

from hostd.ids import ContainerId

if TYPE_CHECKING:
    from hostd.functions.container import Container

SESSIONS_MAX = 10_000
"""Of one function; the one that was silent longest is forgotten."""


class Affinity:
    """The sessions of one pool."""

    def __init__(self) -> None:
        self._homes: OrderedDict[str, ContainerId] = OrderedDict()

    def choose(self, session: str, free: Container) -> Container:
        """Who takes a request of the session; ``free`` would without one."""
        pool = free.pool
        if (named := pool.containers.get(ContainerId(session))) is not None:
            # hostd asks for this very container. A client's session is a hash, and names none.
            has_room = named.is_ready and len(named.in_flight) < pool.manner.inputs_max
            return named if has_room else free
        home = pool.containers.get(self._homes.pop(session, free.id))
        if (
            home is None
            or not home.is_ready
            or (pool.balancer is not None and not pool.balancer.keeps_conversation(home, free))
        ):
            home = free
        self._homes[session] = home.id
        if len(self._homes) > SESSIONS_MAX:
            self._homes.popitem(last=False)
        return home if len(home.in_flight) < pool.manner.inputs_max else free

    def is_home(self, session: str, container: Container) -> bool:
        """Return whether the requests of a session go to this container."""
        return self._homes.get(session) == container.id
