"""Where sandboxes run, and what becomes of them when their host is lost or emptied.

A sandbox belongs to one host from its start to its end. That host has its life in hand and writes
its end into the state; the leader chooses the host, and ends the records of those that nobody can
reach for long. A host that comes back later ends what the state says has ended.
"""

from __future__ import annotations

import asyncio
import contextlib
import sys
from collections import Counter
from collections.abc import AsyncIterator, Container, Mapping, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING

from hostd.clock import scaled
from hostd.errors import Error, NoCapacityError, ResourceExhaustedError, TimeoutError
from hostd.ids import ContainerId, HostId, ImageId
from hostd.scheduler.capacity import NOTHING, Resources
from hostd.scheduler.gpus import choose_first, described
from hostd.scheduler.placement import HostView, place
from hostd.store import EMPTIED, EndSandbox, ExpireImages

if TYPE_CHECKING:
    from hostd.clock import Clock
    from hostd.functions.cluster_launcher import ClusterLauncher
    from hostd.functions.service import Scheduler
    from hostd.model import GPU
    from hostd.peer import Cluster
    from hostd.store import Store

LOOK_EVERY_S = scaled(2.0)
LOST_S = 300.0
"""A host may be away for so long before its sandboxes count as ended."""
TERMINATED = 137
GPU_WAIT_S = 120.0
"""A sandbox waits so long for GPUs; its client for 300 s in all."""
GPU_LOOK_S = 0.1


@contextlib.asynccontextmanager
async def place_sandbox(
    launcher: ClusterLauncher,
    scheduler: Scheduler,
    *,
    image: ImageId,
    hosts: Mapping[HostId, int],
    gpu: Sequence[str],
) -> AsyncIterator[tuple[HostId, list[str]]]:
    """The host and the GPUs of a sandbox that starts inside the block. Idle containers make way.

    Args:
        hosts: those that may have it, and how many sandboxes each runs.
        gpu: wishes, as a function has them.

    Raises:
        NoCapacityError: none of the hosts has such GPUs.
        ResourceExhaustedError: they are in use for longer than GPU_WAIT_S.
    """
    for _ in range(round(GPU_WAIT_S / GPU_LOOK_S)):
        views = [
            replace(view, containers=view.containers + hosts[view.id])
            for view in launcher.views
            if view.id in hosts
        ]
        _check_possible(gpu, views)
        spare = scheduler.spare_containers() if gpu else set()
        idle = {each: by for each, by in launcher.gpu_holders.items() if by in spare}
        found = _choose(image, gpu, views) or _choose(image, gpu, [_freed(v, idle) for v in views])
        if found is not None:
            host_id, gpus = found
            # No await since the choice. The host itself waits until the last holders have ended.
            with launcher.reserved(host_id, gpus):
                for holder in {idle[each.id] for each in gpus if each.id in idle}:
                    scheduler.stop_container(ContainerId(holder), "idle, and its GPU is needed")
                yield host_id, [each.id for each in gpus]
            return
        await asyncio.sleep(GPU_LOOK_S)
    raise ResourceExhaustedError(
        f"gpu={' or '.join(gpu)} was not free within {GPU_WAIT_S:g} s",
        hint="hostctl gpu shows who has them",
    )


def _choose(
    image: ImageId, gpu: Sequence[str], views: Sequence[HostView]
) -> tuple[HostId, tuple[GPU, ...]] | None:
    if len(views) == 1 and not gpu:
        return views[0].id, ()  # Also a leader that is cordoned, if only it can be reached.
    chosen = place(NOTHING, image, views, containers_max=sys.maxsize, gpu=gpu)
    return None if chosen is None else (chosen.id, choose_first(gpu, chosen.room.gpus))


def _freed(view: HostView, idle: Container[str]) -> HostView:
    """A host without its idle holders of GPUs. One that is promised twice has its heir already."""
    promises = Counter(view.promised.gpus)
    gpus = tuple(gpu for gpu, count in promises.items() if count == 1 and gpu.id in idle)
    return replace(view, promised=view.promised.minus(Resources(gpus=gpus)))


def _check_possible(gpu: Sequence[str], views: Sequence[HostView]) -> None:
    if gpu and not any(choose_first(gpu, view.capacity.gpus) for view in views):
        there = described([each for view in views for each in view.capacity.gpus])
        raise NoCapacityError(
            f"no host that can take the sandbox has gpu={' or '.join(gpu)} (there is {there})",
            hint="hostctl gpu shows all; one with ports stays with the leader while web.listen is"
            " the loopback",
        )


async def keep_sandboxes(store: Store, cluster: Cluster, clock: Clock) -> None:
    """End those of lost and emptied hosts and expire snapshots, for ever. Runs on the leader."""
    loop = asyncio.get_running_loop()
    seen_at: dict[HostId, float] = {}
    while True:
        now = loop.time()
        here = {cluster.host_id, *(cluster.peers.connected if cluster.peers is not None else ())}
        seen_at.update(dict.fromkeys(here, now))
        for row in await store.sandboxes.all(ended=False):
            host = cluster.hosts.get(row.host_id)
            reason = ""
            if host is None:
                reason = "its host was removed from the cluster"
            elif host.state in EMPTIED and clock.wall_us() >= host.drain_until_us:
                reason = "its host is drained"
            elif now - seen_at.setdefault(row.host_id, now) > LOST_S:
                reason = f"its host was away for {LOST_S:.0f} s"
            if reason:
                end = EndSandbox(
                    at_us=clock.wall_us(), id=row.id, returncode=TERMINATED, reason=reason
                )
                with contextlib.suppress(TimeoutError):  # Then at the next look.
                    await store.propose(end)
        if await store.images.any_expired(clock.wall_us()):
            with contextlib.suppress(Error):  # No majority or no space: at the next look.
                await store.propose(ExpireImages(at_us=clock.wall_us()))
        await asyncio.sleep(LOOK_EVERY_S)
