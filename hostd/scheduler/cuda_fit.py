"""Keeps work away from GPUs on which its image's CUDA cannot run, and warns its owner. Pure.

PyTorch falls back to the processor on such a GPU, so waiting for a suitable one is always better.
But hostd cannot know what a program will use of its image. Work for which the lab has no suitable
GPU is therefore placed as any other, and is never refused.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import replace

from hostd.errors import NoCapacityError, ResourceExhaustedError
from hostd.ids import HostId
from hostd.model import GPU
from hostd.scheduler import feasible
from hostd.scheduler.ledger import Host
from hostd.scheduler.request import LAB, AllocationRequest, Software
from hostd.scheduler.resources import NOTHING
from hostd.shared import cuda
from hostd.shared.cuda import Build, Card
from hostd.shared.gpu_kinds import is_kind, kind_of

BUILDS_MAX = 100_000
"""More than the different images that the queue can hold, so that none is read over and over."""
HOSTS_NAMED_MAX = 3


def card_of(gpu: GPU) -> Card:
    """Return what the rules of CUDA need to know about a GPU."""
    return Card(gpu.model, gpu.driver_version, gpu.cuda_version, gpu.compute_capability)


class CUDAFit:
    """Remembers the CUDA of each image, and applies it to requests."""

    def __init__(self) -> None:
        self.builds: dict[Software, Build | None] = {}
        """None stands for an image without CUDA, or for one that could not be read."""
        self.on_unread: Callable[[Software], None] | None = None
        """Asks for an image to be read. ``Allocator.set_cuda_build`` must follow."""
        self.is_mixed = False
        """The lab's GPUs or drivers may differ. Otherwise no image has a host to prefer."""

    def note_hosts(self, hosts: Collection[Host]) -> None:
        """Take all hosts, after the GPUs of one have changed."""
        lab = [each for each in hosts if not each.site]
        cards = {card_of(gpu) for each in lab for gpu in each.capacity.gpus}
        self.is_mixed = len(cards) + any(each.capacity == NOTHING for each in lab) > 1

    def remember(self, software: Software, build: Build | None) -> None:
        """Take what was read from an image."""
        self.builds[software] = build
        if len(self.builds) > BUILDS_MAX:
            del self.builds[next(iter(self.builds))]

    def fitted(self, request: AllocationRequest, hosts: Iterable[Host]) -> AllocationRequest:
        """Return a request that avoids unsuitable GPUs, or all of them until its image is read."""
        request = _avoiding(request, ())
        if not (self.is_mixed and request.image and _wishes(request)):
            return request
        hosts = list(hosts)
        if request.software not in self.builds and self.on_unread is not None:
            self.on_unread(request.software)
            return _avoiding(request, (each.id for each in _allowed(request, hosts)))
        build = self.builds.get(request.software)
        return (build and _restricted(request, build, hosts)) or request

    def in_words(self, request: AllocationRequest, hosts: Iterable[Host]) -> str:
        """Say which GPUs a waiting request avoids. The text is empty if it avoids none."""
        unfit = request.constraints.unfit
        if (build := self.builds.get(request.software)) is None or not unfit:
            return "hostd is reading which CUDA its image needs" if unfit else ""
        return _cannot_run(request, build, [each for each in hosts if each.id in unfit])

    def notes(self, request: AllocationRequest, hosts: Iterable[Host]) -> list[str]:
        """Return what the owner of a new request should know about the CUDA of its image."""
        build = self.builds.get(request.software)
        known = [each for each in _allowed(request, hosts) if each.capacity != NOTHING]
        cards = {card_of(gpu) for each in known for gpu in _wanted(request, each)}
        if build is None or not cards or request.cloud.cloud == "only":
            return []
        if not build.cuda:
            text = f"its image has {build.title}, which uses no GPU"
        elif not (text := _cannot_run(request, build, known)):
            return []
        elif _restricted(request, build, known) is not None:
            return [f"{text}, so it takes only the other GPUs"]
        elif build.name == cuda.TORCH:
            text += ", so it will fail or compute on the processor"
        has_workspace = request.overlay is not None and bool(request.overlay.layers)
        return [f"warning: {text}; {remedy(build, cards, has_workspace=has_workspace)}"]


def remedy(build: Build, cards: Collection[Card], *, has_workspace: bool = False) -> str:
    """Return what makes an image run on these GPUs."""
    ways = []
    if build.name != cuda.TORCH:
        majors = sorted(cuda.DRIVER_FOR_CUDA, reverse=True)
        others = (Build(build.name, (each,)) for each in majors)
        if other := next((b for b in others if not any(cuda.obstacle(b, c) for c in cards)), None):
            ways.append(f"use an image or packages for CUDA {other.cuda[0]}")
    elif other := cuda.torch_for(cards, build.version):
        names = tuple(each.partition("==")[0] for each in build.companions)
        other = other._replace(
            companions=build.companions if other.version == build.version else names
        )
        install = f'"pip install {" ".join(cuda.torch_arguments(other))}"'
        ways.append(
            f"run {install} in its workspace" if has_workspace else f"add --setup {install}"
        )
    upgraded = (each._replace(driver_version="", cuda_version="") for each in cards)
    if build.cuda and not any(cuda.obstacle(build, each) for each in upgraded):
        driver = cuda.newer_driver(build.cuda[0])
        oldest = (each._replace(cuda_version=f"{build.cuda[0]}.0") for each in cards)
        if any(cuda.obstacle(build, each) for each in oldest):  # It must compile the build's PTX.
            driver = f"a driver for CUDA {cuda.dotted(build.cuda)}"
        ways.append(f"ask an admin for {driver}")
    return ", or ".join(ways) or "choose one type with --gpus, and use a build for that type"


def _wishes(request: AllocationRequest) -> tuple[str, ...]:
    """Return the GPUs that a request may use. A workspace borrows those of its host later."""
    return request.demand.gpu or (("ANY:1",) if request.kind == "workspace" else ())


def _wanted(request: AllocationRequest, host: Host) -> list[GPU]:
    kinds = [wish.partition(":")[0] for wish in _wishes(request)]
    return [gpu for gpu in host.capacity.gpus if any(is_kind(gpu.model, each) for each in kinds)]


def _allowed(request: AllocationRequest, hosts: Iterable[Host]) -> list[Host]:
    """Return the lab's hosts that a request may use.

    It never avoids a cloud instance, because the pool would only launch another of the same kind.
    """
    return [e for e in hosts if e.site == LAB and feasible.matches(request.constraints, e)]


def _avoiding(request: AllocationRequest, host_ids: Iterable[HostId]) -> AllocationRequest:
    if (unfit := tuple(host_ids)) == request.constraints.unfit:
        return request
    return replace(request, constraints=request.constraints._replace(unfit=unfit))


def _restricted(
    request: AllocationRequest, build: Build, hosts: Sequence[Host]
) -> AllocationRequest | None:
    """Return the request for suitable GPUs alone, or None if the lab has too few of them."""
    lab = _allowed(request, hosts)

    def suits(gpu: GPU) -> bool:
        return not cuda.obstacle(build, card_of(gpu))

    if any(len(set(map(suits, _wanted(request, each)))) > 1 for each in lab):
        # One host has both sorts, so the request must name the suitable models.
        models = {gpu.model for each in hosts for gpu in _wanted(request, each) if suits(gpu)}
        request = _for_models(request, sorted(models))
    is_fit = all if request.demand.gpu else any
    offered = {each.id: _wanted(request, each) for each in lab}
    unfit = [key for key, gpus in offered.items() if gpus and not is_fit(map(suits, gpus))]
    request = _avoiding(request, unfit)
    if any(each.capacity == NOTHING for each in lab):
        return request  # A new leader may not have heard from the suitable hosts yet.
    try:
        feasible.check_possible(request, [each for each in lab if offered[each.id]])
    except NoCapacityError, ResourceExhaustedError:
        return None
    return request


def _for_models(request: AllocationRequest, models: Sequence[str]) -> AllocationRequest:
    demand = request.demand
    wishes = (
        f"{kind_of(model)}:{count}"
        for kind, _, count in (wish.partition(":") for wish in demand.gpu)
        for model in models
        if is_kind(model, kind)
    )
    asked = demand.gpu_as_asked or demand.gpu
    demand = replace(demand, gpu=tuple(dict.fromkeys(wishes)), gpu_as_asked=asked)
    return replace(request, demand=demand)


def _cannot_run(request: AllocationRequest, build: Build, hosts: Iterable[Host]) -> str:
    found = {
        host.name: why
        for host in hosts
        for gpu in _wanted(request, host)
        if (why := cuda.obstacle(build, card_of(gpu)))
    }
    places = [f"{name} ({why})" for name, why in found.items()][:HOSTS_NAMED_MAX]
    places += [f"{len(found) - len(places)} more"] if len(found) > len(places) else []
    if not places:
        return ""
    return f"its image has {build.title}, which cannot run on {' or '.join(places)}"
