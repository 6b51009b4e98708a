"""Requests that a client repeats because it lost their answer (see ``store/once.py``)."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import wraps
from typing import Concatenate, ParamSpec, TypeVar, get_type_hints

import msgspec

from hostd.control.services import Services
from hostd.errors import Error

P = ParamSpec("P")
T = TypeVar("T")


def repeatable(
    change: Callable[Concatenate[Services, str, P], Awaitable[T]],
) -> Callable[Concatenate[Services, str, P], Awaitable[T]]:
    """Give a repeated request the answer to its first attempt that took effect.

    The second argument of ``change`` is the request's id, or empty. It passes that id to one
    ``store.propose_once``, and returns the answer that is kept there.
    """
    kind = get_type_hints(change)["return"]

    @wraps(change)
    async def once(services: Services, request_id: str, /, *args: P.args, **kwargs: P.kwargs) -> T:
        async def kept() -> bytes | None:
            now_us = services.clock.wall_us()
            return await services.store.answers.find(request_id, now_us) if request_id else None

        if (answer := await kept()) is None:
            try:
                return await change(services, request_id, *args, **kwargs)
            except Error:
                # An earlier attempt may have reached the log while this one was prepared.
                if (answer := await kept()) is None:
                    raise
        decoded: T = msgspec.json.decode(answer, type=kind)
        return decoded

    return once
