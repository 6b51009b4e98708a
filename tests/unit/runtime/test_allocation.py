"""The host's table of allocations, and the order in which an allocation is undone."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

import pytest

from hostd.errors import ContainerStartError, ResourceExhaustedError
from hostd.model.allocations import HeldAllocation
from hostd.runtime.allocation import Allocations
from hostd.runtime.gpu.gpus import HostGPUs
from tests.fakes.nvidia_host import add_gpus, gpu_uuid

UNUSED: Any = None


@pytest.fixture
def host(tmp_path: Path) -> Allocations:
    add_gpus(tmp_path, ["Tesla T4", "Tesla T4"])
    return Allocations(fs=UNUSED, runtime=UNUSED, gpus=HostGPUs(tmp_path))


def held(name: str, *gpus: int) -> HeldAllocation:
    return HeldAllocation(id=name, kind="sandbox", gpus=tuple(map(gpu_uuid, gpus)))


async def test_a_gpu_goes_to_its_holders_one_after_the_other(host: Allocations) -> None:
    first, second, third = map(host.hold, [held("a", 0), held("b", 0, 1), held("c", 1)])
    await host.wait_gpus(first.held, None)
    both = asyncio.create_task(host.wait_gpus(second.held, None))
    with pytest.raises(ResourceExhaustedError, match="still in use"):
        await host.wait_gpus(third.held, 0.01)
    assert not both.done()
    first.release()
    await asyncio.wait_for(both, 10)
    await second.close()
    await host.wait_gpus(third.held, 10)
    assert host.held() == [third.held]


async def test_a_gpu_that_the_host_lacks_is_an_error(host: Allocations) -> None:
    with pytest.raises(ContainerStartError, match=f"no GPU {gpu_uuid(7)}"):
        await host.wait_gpus(host.hold(held("a", 7)).held, None)


async def test_close_undoes_all_in_reverse_despite_a_failure_and_a_cancellation(
    host: Allocations,
) -> None:
    done: list[str] = []
    host.on_released = lambda entry: done.append(f"released {entry.id}")
    begun, may_end = asyncio.Event(), asyncio.Event()

    async def commit() -> None:
        begun.set()
        await may_end.wait()
        done.append("commit")

    allocation = host.hold(held("a"))
    allocation.stack.callback(done.append, "unmount")
    allocation.stack.push_async_callback(commit)
    allocation.stack.callback(Path("/nonexistent").rmdir)
    closing = asyncio.create_task(allocation.close())
    await begun.wait()
    closing.cancel()
    await asyncio.sleep(0)
    may_end.set()
    with pytest.raises(asyncio.CancelledError):
        await closing
    allocation.release()
    assert done == ["commit", "unmount", "released a"]
