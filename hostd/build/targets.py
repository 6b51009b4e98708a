"""Chooses the architecture for which a recipe is built, in a lab that has several."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field, replace

import msgspec

from hostd.build.eventlog import EventLog
from hostd.build.graph import OtherArchitecture, make_image
from hostd.build.stage import Shop
from hostd.clock import Clock
from hostd.errors import Error, NoCapacityError
from hostd.model import architectures


@dataclass(frozen=True, slots=True)
class Targets:
    """The architectures that a build can choose from."""

    able: tuple[str, ...] = field(default_factory=lambda: (architectures.own(),))
    """Hosts of these can take the work that the image is for. The first is preferred."""
    known: frozenset[str] = frozenset()
    """All architectures of the lab and its pools."""
    usable: frozenset[str] = frozenset()
    """If the work is known, only images for these are of use. Cordoned and rented hosts count."""


async def choose(shop: Shop, targets: Targets, clock: Clock) -> str:
    """Return the first architecture whose image exists, or else the first that can be built.

    A recipe that starts from a finished image has that image's architecture.

    Raises:
        NoCapacityError: no host of that image's architecture can take the work.
    """
    able = targets.able
    if shop.request.ssh:  # Only the host of the build reaches the user's SSH agent.
        able = tuple(sorted(able, key=lambda each: each != architectures.own()))
    request = msgspec.structs.replace(shop.request, force=False)
    standings: dict[str, tuple[bool, bool]] = {}
    other: OtherArchitecture | None = None
    for each in able:
        trial = replace(
            shop,
            request=request,
            events=EventLog(clock),
            architecture=each,
            refused_architectures=targets.known - {each},
            is_lookup=True,
            has_foreign_files=False,
            _taking=asyncio.Lock(),
        )
        try:
            await make_image(trial)
        except OtherArchitecture as found:
            other = found
        except Error as error:  # The build itself reports an error that every architecture has.
            if error.fields.get("needs_build") or error.fields.get("needs_files"):
                standings[each] = not trial.has_foreign_files, False
        else:
            if not trial.has_foreign_files:
                return each
            standings[each] = False, True
    if standings or other is None:
        return max(standings, key=standings.__getitem__, default=able[0])
    if targets.usable and other.architecture not in targets.usable:
        raise NoCapacityError(
            f"image {other.image} is for {other.architecture}, but only hosts with"
            f" {' or '.join(sorted(targets.usable))} can take this work",
            hint="start from debian_slim or from a registry's image that exists for both, or ask"
            " for other hosts; hostctl host list shows their architectures",
        )
    return other.architecture
