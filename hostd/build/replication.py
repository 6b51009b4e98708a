"""Gives built images their copies, in the background for work that does not wait for them.

A job or ``hostctl run`` may use an image that only the building host has. Every other use waits
here for the copies. If this daemon stops first, the leader's repair makes them.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection
from enum import Enum, auto
from typing import Protocol

from hostd.errors import Error
from hostd.ids import ImageId
from hostd.log import get_logger

log = get_logger(__name__)


class Availability(Enum):
    """Whether the lab can read all of an image."""

    WHOLE = auto()
    AWAY = auto()
    """No holder that answers has some part of it, but another holder may come back."""
    LOST = auto()


class LabImages(Protocol):
    """The copies of images on all hosts."""

    async def replicate(self, image: ImageId) -> bool:
        """Copy an image to other hosts, and return whether it has got all its copies."""

    async def availability(self, image: ImageId) -> Availability:
        """Search the lab for an image's content, without fetching its files."""

    def set_copying(self, image: ImageId, *, is_copying: bool) -> None:
        """Record whether this host has an image whose copies are still being made."""


class Replication:
    """The images of this host's builds that are being copied. Use it from the event loop."""

    def __init__(self, lab: LabImages | None) -> None:
        self._lab = lab
        self._tasks: dict[ImageId, asyncio.Task[bool]] = {}

    @property
    def copying(self) -> Collection[ImageId]:
        """The images that work may use already, although their copies are not complete."""
        return self._tasks.keys()

    def begin(self, image: ImageId, group: asyncio.TaskGroup) -> None:
        """Start to copy an image, unless that is under way."""
        if self._lab is not None and image not in self._tasks:
            self._lab.set_copying(image, is_copying=True)
            self._tasks[image] = group.create_task(self._copy(self._lab, image))

    async def _copy(self, lab: LabImages, image: ImageId) -> bool:
        try:
            return await lab.replicate(image)
        except (Error, OSError) as error:
            log.warning("the copies of an image are left to the repair", image=image, why=error)
        except Exception:  # A bug here must not end the builds of the same group.
            log.exception("copying an image failed by a bug", image=image)
        finally:
            del self._tasks[image]
            lab.set_copying(image, is_copying=False)
        return False

    async def wait(self, image: ImageId) -> None:
        """Return when no copies of an image are being made in the background."""
        if (task := self._tasks.get(image)) is not None:
            await asyncio.wait([task])

    async def replicate(self, image: ImageId) -> bool:
        """Return whether an image has all its copies, after making those that it lacks."""
        await self.wait(image)
        return self._lab is None or await self._lab.replicate(image)

    async def availability(self, image: ImageId) -> Availability:
        """Return whether the lab can read all of an image."""
        return Availability.WHOLE if self._lab is None else await self._lab.availability(image)
