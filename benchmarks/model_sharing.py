"""How a served model uses several engines, and how long a colleague waits behind a batch.

These figures are a part of ``model_serving``. The engine is the tests' stand-in for vLLM. It sleeps
for its tokens, so that each engine is its own limit, as it would be on a GPU of its own.
"""

from __future__ import annotations

import asyncio
import random
import statistics
import time
from contextlib import ExitStack
from typing import Any

from benchmarks.measure import ratio
from tests.cluster.lab import wait_for
from tests.daemon_process import DaemonProcess, free_port, shared_data_dir
from tests.fakes.queueing_engine import TOKEN_S
from tests.support.model_load import Asker, idle_engines, put_engine, serve_engine
from tests.unix_accounts import Person, person

BATCH, TOKENS = 16, 100
"""An engine works on so many requests at once, and each answer of the batch has so many tokens."""
ANSWER_S = TOKENS * TOKEN_S
CLIENTS, BACKLOG = 256, 1_500
ROUNDS, QUESTIONS = 8, 12


def start_engines(who: Person, count: int) -> str:
    fixed = ("--min-containers", count, "--max-containers", count)
    model: str = serve_engine(who, "--gpus", 0, *fixed, BATCH=BATCH, LOAD_S=2)
    wait_for("the engines", lambda: idle_engines(who, model) == count)
    return model


async def answers_per_s(asker: Asker, model: str, engines: int) -> float:
    """Return the rate over whole rounds of batches, after the first two."""

    async def time_of(count: int) -> float:
        async with asyncio.timeout(600):
            while len(answers) < count:  # noqa: ASYNC110 - the clients only append to a list
                await asyncio.sleep(0.005)
        return time.perf_counter()

    async with asker.batch(model, CLIENTS, tokens=TOKENS) as answers:
        begun_s = await time_of(2 * BATCH * engines)
        return ROUNDS * BATCH * engines / (await time_of((2 + ROUNDS) * BATCH * engines) - begun_s)


async def waits_s(owner: Asker, colleague: Asker, model: str) -> list[float]:
    """Return the times of a colleague's questions for one token, asked at random moments."""
    waits = []
    async with owner.batch(model, BACKLOG, tokens=TOKENS):
        await asyncio.sleep(2 * ANSWER_S)
        for _ in range(QUESTIONS):
            await asyncio.sleep(random.uniform(0, ANSWER_S))
            begun_s = time.perf_counter()
            await colleague.chat(model, "hello")
            waits.append(time.perf_counter() - begun_s)
    return waits


def figures() -> dict[str, Any]:
    """Measure both on a daemon of their own."""
    with ExitStack() as stack:
        ports = {f"{name}.listen": f"127.0.0.1:{free_port()}" for name in ("api", "web")}
        daemon = stack.enter_context(DaemonProcess(shared_data_dir(), **ports))
        ada, bob = (stack.enter_context(person(daemon, name)) for name in ("ada", "bob"))
        put_engine(ada)
        of_ada, of_bob = Asker.of(ada), Asker.of(bob)
        models = {count: start_engines(ada, count) for count in (1, 4)}
        waits = asyncio.run(waits_s(of_ada, of_bob, models[1]))
        one, four = (asyncio.run(answers_per_s(of_ada, models[n], n)) for n in (1, 4))
        for model in models.values():
            ada.run("model", "stop", model).check_returncode()
    return {
        "answers_per_s": {
            "four_engines": round(four, 1),
            "one_engine": round(one, 1),
            "limit_of_one": BATCH / ANSWER_S,
            "times": ratio(four, one),
        },
        "wait_behind_1500": {
            "median_s": round(statistics.median(waits), 2),
            "longest_s": round(max(waits), 2),
            "one_answer_s": ANSWER_S,
            "longest_times": ratio(max(waits), ANSWER_S),
        },
    }
