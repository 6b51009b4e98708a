"""Opens a shell: an allocation, and a container with the command on its host."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

from hostd.control.registration import known_image, layers_of
from hostd.control.services import Services
from hostd.model import ShellRequest
from hostd.runtime.placed import Requester
from hostd.runtime.shells import Session, ShellOrder


@asynccontextmanager
async def shell_session(
    services: Services, wanted: ShellRequest, requester: Requester, on_wait: Callable[[str], None]
) -> AsyncIterator[Session]:
    """The shell's command; its container ends with the block."""
    image = await known_image(services, wanted.image_id)
    layers = await layers_of(services, image, tuple(wanted.source))
    config = services.images.manifest(image).config
    async with services.placer.shell(requester, wanted, image, on_wait) as placed:
        order = ShellOrder(held=placed.held, request=wanted, layers=layers, config=config)
        async with services.shells.open(order, placed) as session:
            yield session
