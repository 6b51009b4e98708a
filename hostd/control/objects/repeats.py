"""Requests that a client repeats because it lost their answer (see ``store/once.py``)."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import wraps
from typing import Concatenate, Protocol, get_type_hints

import msgspec

from hostd.clock import Clock
from hostd.errors import Error
from hostd.store import Store


class _Area(Protocol):
    """A class with repeatable methods has the store and a clock."""

    @property
    def store(self) -> Store: ...

    @property
    def clock(self) -> Clock: ...


def repeatable[A: _Area, **P, T](
    change: Callable[Concatenate[A, str, P], Awaitable[T]],
) -> Callable[Concatenate[A, str, P], Awaitable[T]]:
    """Give a repeated request the answer to its first attempt that took effect.

    The method ``change`` first takes the request's id, which may be empty. It passes that id to one
    ``store.propose_once``, and returns the answer that is kept there.
    """
    kind = get_type_hints(change)["return"]

    @wraps(change)
    async def once(area: A, request_id: str, /, *args: P.args, **kwargs: P.kwargs) -> T:
        async def kept() -> bytes | None:
            now_us = area.clock.wall_us()
            return await area.store.answers.find(request_id, now_us) if request_id else None

        if (answer := await kept()) is None:
            try:
                return await change(area, request_id, *args, **kwargs)
            except Error:
                # An earlier attempt may have reached the log while this one was prepared.
                if (answer := await kept()) is None:
                    raise
        decoded: T = msgspec.json.decode(answer, type=kind)
        return decoded

    return once
