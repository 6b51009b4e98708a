"""Keeps work on hosts whose processors can run its image, and says for which to build one. Pure."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable
from dataclasses import replace

from hostd.errors import NoCapacityError, ResourceExhaustedError
from hostd.model.architectures import X86_64
from hostd.scheduler import feasible
from hostd.scheduler.ledger import Host
from hostd.scheduler.request import LAB, AllocationRequest

IMAGES_MAX = 100_000
"""More than the different images that the queue can hold, so that none is read over and over."""
HOSTS_NAMED_MAX = 3


class ArchitectureFit:
    """Remembers the architecture of each image, and applies it to requests."""

    def __init__(self) -> None:
        self.images: dict[str, str] = {}
        """An empty text stands for an image without programs, or one that could not be read."""
        self.on_unread: Callable[[str], None] | None = None
        """Asks for an image to be read. ``Allocator.set_architecture`` must follow."""
        self.native: frozenset[str] = frozenset()
        """The architectures of the hosts, and of the machines that pools could launch."""
        self._emulated: frozenset[str] = frozenset()

    def note_hosts(self, hosts: Collection[Host]) -> bool:
        """Take all hosts, and return whether the queue must be fitted anew."""
        before = self.native, self._emulated
        self.native = frozenset(each.architecture for each in hosts if each.architecture)
        self._emulated = frozenset(name for each in hosts for name in each.emulates)
        return before != (self.native, self._emulated)

    def remember(self, image: str, architecture: str) -> bool:
        """Take what was read from an image, and return whether that can move its work."""
        before, self.images[image] = self.images.get(image), architecture
        if len(self.images) > IMAGES_MAX:
            del self.images[next(iter(self.images))]
        return before != architecture and (len(self.native) > 1 or bool(self.needed_by(image)))

    def needed_by(self, image: str) -> str:
        """Return the architecture to which an image limits its work, or "" if any host will do.

        Emulation is slow and has no GPUs, so it counts only while no host has the architecture.
        """
        architecture = self.images.get(image, "")
        if architecture in self.native:
            return architecture if len(self.native) > 1 else ""
        return "" if architecture in self._emulated else architecture

    def fitted(self, request: AllocationRequest) -> AllocationRequest:
        """Return the request with the architecture that its image needs."""
        if (needed := self.needed_by(request.image)) == request.constraints.architecture:
            return request
        return replace(request, constraints=request.constraints._replace(architecture=needed))

    def why_unread(self, request: AllocationRequest) -> str:
        """Have a request's image read if the hosts differ, and return a sentence until then."""
        if len(self.native) < 2 or self.on_unread is None:
            return ""
        if not request.image or request.image in self.images:
            return ""
        self.on_unread(request.image)
        return "hostd is reading for which processor its image is made"


def in_words(request: AllocationRequest, hosts: Iterable[Host]) -> str:
    """Say which hosts a fitted request avoids. The text is empty if it avoids none."""
    needed = request.constraints.architecture
    if not needed:
        return ""
    anywhere, shape = request.constraints._replace(architecture=""), request.shape
    places = dict.fromkeys(
        f"{each.name} ({each.architecture})"
        for each in hosts
        if each.architecture not in ("", needed)
        and feasible.matches(anywhere, each)
        and feasible.fits(shape, each.capacity)
    )
    named = list(places)[:HOSTS_NAMED_MAX]
    named += [f"{len(places) - len(named)} more"] if len(places) > len(named) else []
    return f"its image is for {needed}, so it cannot run on {' or '.join(named)}" if named else ""


def check_possible(request: AllocationRequest, hosts: Collection[Host]) -> None:
    """Refuse a fitted request that only hosts of another architecture could take."""
    if request.constraints.architecture and not _is_possible(request, hosts):
        raise NoCapacityError(
            f"no host can take {request.title}: {in_words(request, hosts)}",
            hint="hostd makes an image for the hosts that the work needs if you give it the recipe"
            " or the registry's name, rather than a finished image",
        )


def able(request: AllocationRequest, hosts: Iterable[Host], *, with_all: bool = False) -> list[str]:
    """Return the architectures whose hosts could take a request, the preferred one first.

    Rented hosts count only if the lab has none, and closed hosts only if no open one suits, unless
    ``with_all`` is set. The architecture with the most cores comes first, so the order does not
    depend on who leads.
    """
    shape = request.shape
    suitable = defaultdict[str, list[Host]](list)
    buildable = set[str]()
    for each in hosts:
        if each.site == LAB:
            buildable.add(each.architecture)
        if feasible.matches(request.constraints, each) and feasible.fits(shape, each.capacity):
            suitable[each.architecture].append(each)
    standings = {
        name: max((each.site == LAB, not each.closed) for each in group)
        for name, group in suitable.items()
        if name and _is_possible(request, group)
    }

    def rank(name: str) -> tuple[bool, float, bool]:
        cores = sum(each.capacity.cpu for each in suitable[name] if each.site == LAB)
        return name in buildable, cores, name == X86_64

    best = max(standings.values(), default=None)
    chosen = (name for name in standings if with_all or standings[name] == best)
    return sorted(chosen, key=rank, reverse=True)


def _is_possible(request: AllocationRequest, hosts: Collection[Host]) -> bool:
    try:
        feasible.check_possible(request, hosts)
    except NoCapacityError, ResourceExhaustedError:
        return False
    return True
