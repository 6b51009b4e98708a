"""Functions with large values, and with inputs that fail."""

import asyncio
import itertools
import os
import time

import hostd

app = hostd.App("flowing")
MIB = 2**20
runs = itertools.count()


def wait_for_key(state, key):
    while not state.get(key):
        time.sleep(0.05)


@app.function(max_containers=1)
def size_of(data, state):
    wait_for_key(state, "loaded")
    return len(data)


@app.function(max_containers=1)
def render(seed):
    return os.environ["HOSTD_CONTAINER_ID"], next(runs), bytes(2 * MIB)


@app.function(max_containers=1)
@hostd.concurrent(max_inputs=4)
def render_after(seed, state):
    if seed == 0:
        wait_for_key(state, "first may end")
    return seed, bytes(2 * MIB)


@app.function(max_containers=1)
def render_all(count):
    return sum(len(image) for _, _, image in render.map(range(count)))


@app.cls(max_containers=1)
class Camera:
    @hostd.method()
    def frames(self, count):
        for number in range(count):
            yield number, bytes(MIB)

    @hostd.method()
    async def frames_awaited(self, count):
        for number in range(count):
            await asyncio.sleep(0)
            yield number, bytes(MIB)

    @hostd.method()
    def label(self, number):
        return -number


@app.cls(max_containers=1)
@hostd.concurrent(max_inputs=4)
class SharedCamera:
    @hostd.method()
    def frames(self, count):
        for number in range(count):
            yield number, bytes(MIB)

    @hostd.method()
    async def frames_awaited(self, count):
        for number in range(count):
            yield number, bytes(MIB)

    @hostd.method()
    def label(self, number):
        return -number


@app.function(max_containers=1)
@hostd.concurrent(max_inputs=3)
async def measure(name, state):
    """``slow`` ends only once ``late`` was cancelled, and ``bad`` fails once ``late`` runs."""
    awaited = {"slow": "late was cancelled", "bad": "late runs", "late": "mended"}.get(name)
    await state.put.aio(f"{name} runs", await state.get.aio(f"{name} runs", 0) + 1)
    try:
        while awaited and not await state.get.aio(awaited):  # noqa: ASYNC110
            await asyncio.sleep(0.05)
    except asyncio.CancelledError:
        await state.put.aio(f"{name} was cancelled", True)
        raise
    if name == "bad" and not await state.get.aio("mended"):
        raise ValueError("cannot identify image file", 7)
    return name.upper()


@app.function(max_containers=1)
def double(number, state=None):
    if state is not None and number == 1:
        wait_for_key(state, "client has gone")
    return 2 * number


@app.local_entrypoint()
def doubled(name: str):
    state = hostd.Dict.from_name(name)
    for value in double.map(range(5), kwargs={"state": state}):
        state["client has"] = value


@app.local_entrypoint()
def measured(name: str):
    state = hostd.Dict.from_name(name)
    for value in measure.map(["good", "slow", "bad", "late"], kwargs={"state": state}):
        print(value)
