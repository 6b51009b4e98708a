"""A runner retires after a sticky CUDA error, or when its code asks for that."""

from __future__ import annotations

import pytest

import hostd
from hostd.agent.functions.events import DECLINED, GPU_BROKEN
from hostd.errors import InvalidError
from hostd.runner.gpu_errors import is_sticky
from tests.unit.runner.conftest import RunnerProcess

STOPS = """
    import os, hostd
    os.environ["HOSTD_IS_REMOTE"] = "1"
    def f(how):
        if "stop" in how:
            hostd.stop_fetching_inputs()
        if "assert" in how:
            raise RuntimeError("CUDA error: device-side assert triggered")
        return how
"""
NEIGHBOURS = """
    import asyncio
    begun = 0
    async def f(text):
        global begun
        begun += 1
        while begun < 3:
            await asyncio.sleep(0.001)
        raise RuntimeError(text)
"""


@pytest.mark.parametrize("options", [{}, {"inputs_max": 2}, {"is_batched": True}], ids=str)
@pytest.mark.parametrize(("how", "status"), [("stop", "ok"), ("assert", "raised")])
async def test_it_says_that_it_retires_and_declines_the_next_input(
    runner: RunnerProcess, options: dict[str, object], how: str, status: str
) -> None:
    await runner.load(STOPS, **options)
    found = []
    for each in ("plain", how, "plain"):
        runner.send(each)
        _, said, fields, timings = await runner.output()
        found.append((said, timings.is_retiring, fields[0] == DECLINED))
    assert found == [("ok", False, False), (status, True, False), ("failed", True, True)]


async def test_a_runner_that_retires_while_it_loads_takes_one_input(runner: RunnerProcess) -> None:
    await runner.load(STOPS + "    hostd.stop_fetching_inputs()")
    assert await runner.call("plain") == "plain"


async def test_one_cuda_error_fails_only_the_first_input_that_raises_it(
    runner: RunnerProcess,
) -> None:
    await runner.load(NEIGHBOURS, inputs_max=3)
    for _ in range(3):
        runner.send("CUDA error: an illegal memory access was encountered")
    outputs = [await runner.output() for _ in range(3)]
    assert [fields[0] == GPU_BROKEN for _, _, fields, _ in outputs] == [False, True, True]


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("CUDA error: unspecified launch failure", True),
        ("Triton Error [CUDA]: misaligned address", True),
        ("cudaErrorIllegalAddress", True),
        ("INTERNAL: Failed to synchronize: CUDA_ERROR_ILLEGAL_ADDRESS", True),
        ("CUDA error: CUBLAS_STATUS_EXECUTION_FAILED when calling cublasSgemm", True),
        ("CUDA out of memory. Tried to allocate 2.00 GiB", False),
        ("CUDA error: invalid device ordinal", False),
        ("illegal instruction in line 3 of the recipe", False),
    ],
)
def test_sticky_errors_are_recognised_also_as_a_cause(text: str, expected: bool) -> None:
    wrapper = ValueError("the model has failed")
    wrapper.__cause__ = RuntimeError(text)
    assert is_sticky(wrapper) == expected


def test_outside_a_container_it_is_refused() -> None:
    with pytest.raises(InvalidError, match="only in a function's container"):
        hostd.stop_fetching_inputs()
