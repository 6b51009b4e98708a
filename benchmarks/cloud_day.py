"""A bursty day replayed through the real scheduler and cloud controller, under a virtual clock.

The day is made up, from a seed. A lab with 4 GPUs has a pool of up to 16 instances with one GPU at
$1 an hour. From 9 to 18 h six people submit single jobs, 12 an hour, and now and then a sweep of 4
to 12; a job takes 8 minutes in the median. The cloud is the one of tests/sim, without faults. A
wait lasts from a job's submission until the scheduler gives it a host.
"""

from __future__ import annotations

import argparse
import math
import random
import statistics
from typing import Any, NamedTuple

from benchmarks.measure import report
from tests.fakes.unlike_hosts import host
from tests.sim.cloud_world import NOON_US, World, pool_of

HOUR_S = 3_600
BOOTSTRAP_S = 10
"""Of an instance of tests/sim, after its sshd answers."""
AT_ONCE_S = 5


class Arrival(NamedTuple):
    """One job."""

    at_s: float
    run_s: float
    owner: str
    name: str


def day(seed: int) -> list[Arrival]:
    """In their order."""
    chance, at_s = random.Random(seed), 9.0 * HOUR_S
    jobs: list[Arrival] = []
    while (at_s := at_s + chance.expovariate(12 / HOUR_S)) < 18 * HOUR_S:
        owner, run_s = f"user{chance.randrange(6)}", chance.lognormvariate(math.log(480), 0.8)
        count = chance.randint(4, 12) if chance.random() < 0.1 else 1
        name = f"work{len(jobs)}"
        jobs += [Arrival(at_s, run_s * chance.uniform(0.8, 1.2), owner, name) for _ in range(count)]
    return jobs


def replay(arrivals: list[Arrival], boot_s: float, spare: int | None) -> tuple[list[float], World]:
    """The waits, and the world at the end; without ``spare`` there is no pool."""

    async def story(world: World) -> None:
        world.boot_s = lambda: boot_s - BOOTSTRAP_S
        if spare is not None:
            world.put(pool_of(types=("gpu",), max=16, spare=spare, budget_day=500.0))
        for each in arrivals:
            await world.wait(each.at_s - 9 * HOUR_S - world.loop.time())
            world.submit(each.run_s, gpus=1, owner=each.owner, name=each.name)
        jobs = world.jobs.values()
        assert await world.wait(48 * HOUR_S, lambda: not any(each.left_s for each in jobs))
        assert await world.wait(HOUR_S, world.is_clean), "an instance is left"

    lab = [host("lab", *["NVIDIA L4"] * 4, cpu=32.0)]
    world = World(lab=lab, tick_s=2.0, begin_us=NOON_US - 3 * HOUR_S * 1_000_000).run(story)
    world.check_money()
    return [each.first_s - each.submitted_s for each in world.jobs.values()], world


def figures(days: int, boot_s: float, spare: int | None) -> dict[str, Any]:
    """Of all jobs of so many days; dollars and launches are those of one day."""
    played = [replay(day(seed), boot_s, spare) for seed in range(days)]
    waits = sorted(wait for each, _ in played for wait in each)
    return {
        "jobs": len(waits) // days,
        "at_once_%": round(100 * sum(each <= AT_ONCE_S for each in waits) / len(waits)),
        "wait_mean_s": round(statistics.mean(waits)),
        "wait_p95_s": round(waits[int(0.95 * (len(waits) - 1))]),
        "launches": round(sum(len(world.region.machines) for _, world in played) / days),
        "dollars": round(
            sum(each for _, world in played for each in world.bill().values()) / days, 2
        ),
    }


def main() -> None:
    """Print the figures without a pool, and with one that keeps 0, 2 and 8 places spare."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--days", type=int, default=1, help="each from another seed")
    parser.add_argument("--boot-s", type=float, default=90, help="from the launch until ready")
    options = parser.parse_args()
    if options.days < 1 or not BOOTSTRAP_S <= options.boot_s <= 300:
        parser.error(f"--days is at least 1, --boot-s from {BOOTSTRAP_S} to 300")
    kinds = {"no_pool": None, "spare_0": 0, "spare_2": 2, "spare_8": 8}
    found = {name: figures(options.days, options.boot_s, spare) for name, spare in kinds.items()}
    report("cloud_day", {"boot_s": options.boot_s, **found})


if __name__ == "__main__":
    main()
