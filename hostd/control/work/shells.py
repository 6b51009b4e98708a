"""Opens a shell: an allocation, and a container with the command on its host."""

from __future__ import annotations

import asyncio
import builtins
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

from hostd.agent.functions.job_spec import short_time
from hostd.agent.shells import Session, ShellOrder
from hostd.control.apps.registration import known_image, layers_of
from hostd.control.services import Services
from hostd.errors import InvalidError, TimeoutError
from hostd.model import ShellRequest
from hostd.runtime.placed import Requester


@asynccontextmanager
async def shell_session(
    services: Services, wanted: ShellRequest, requester: Requester, on_wait: Callable[[str], None]
) -> AsyncIterator[Session]:
    """The shell's command; its container ends with the block.

    Raises:
        TimeoutError: it has reached its time limit.
    """
    ceiling_s = services.config.limits.job_hours_max * 3_600
    if ceiling_s and (wanted.time_s or 0) > ceiling_s:
        raise InvalidError(
            f"--time is more than this cluster allows, {short_time(ceiling_s)}",
            hint="the administrator sets limits.job_hours_max",
        )
    image = await known_image(services, wanted.image_id)
    layers = await layers_of(services, image, tuple(wanted.source))
    config = services.images.manifest(image).config
    async with services.placer.shell(requester, wanted, image, on_wait) as placed:
        order = ShellOrder(held=placed.held, request=wanted, layers=layers, config=config)
        services.guests.give_shell(placed, order)
        async with services.shells.open(order, placed) as session:
            limit = asyncio.timeout(wanted.time_s)
            try:
                async with limit:
                    yield session
            except builtins.TimeoutError:
                if not limit.expired():
                    raise
                text = f"the shell reached its time limit, --time {short_time(wanted.time_s or 0)}"
                raise TimeoutError(text) from None
