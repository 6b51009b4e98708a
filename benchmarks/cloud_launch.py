"""hostd's own share of a launch: from the instance's sshd to the first command of a job.

The lab and the instance are those of ``tests/cloud_world``. ``sent`` has a stock image, which is sent
the bundle; ``baked`` has the image that ``hostctl cloud bake`` makes. ``job`` is the time from the
beginning of ``connect`` on, with the files that the command needs fetched from the lab.

    python -m benchmarks.cloud_launch --rounds 3
"""

from __future__ import annotations

import argparse
import statistics
import tempfile
from itertools import pairwise
from pathlib import Path
from typing import Any

from benchmarks.measure import report
from tests.bundle import write_bundle
from tests.cloud_world.world import POOL, World
from tests.daemon_process import CACHE


def one_launch(world: World, *, is_baked: bool) -> dict[str, float]:
    """Seconds of each step, and of all."""
    job = world.submit("--cloud", "only", "--", "date", "+%s.%N")
    assert world.wait_job(job)["state"] == "succeeded"
    ran_at = float(world.hostctl("logs", job).split()[0])
    launch = world.wait_gone()[-1]
    steps = [(each["name"], each["at_us"] / 1e6) for each in launch["steps"][1:]]
    assert ("send" not in dict(steps)) == is_baked, steps
    begun_at = world.instances[launch["id"]].sshd_at
    moments = [("login", begun_at), *steps[:-1], ("job", steps[-1][1]), ("", ran_at)]
    seconds = {name: end - begin for (name, begin), (_, end) in pairwise(moments)}
    return {"total": ran_at - begun_at, **seconds}


def medians(world: World, rounds: int, *, is_baked: bool) -> dict[str, float]:
    runs = [one_launch(world, is_baked=is_baked) for _ in range(rounds)]
    return {f"{name}_s": round(statistics.median(run[name] for run in runs), 2) for name in runs[0]}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=3)
    rounds = parser.parse_args().rounds
    figures: dict[str, Any] = {}
    with tempfile.TemporaryDirectory(dir=CACHE) as bundles:
        write_bundle(Path(bundles))
        with World("aws", bundles=Path(bundles), on_disk=True) as world:
            world.add_pool("--max", "1", "--budget-day", "5", "--idle", "1s")
            figures["sent"] = medians(world, rounds, is_baked=False)
            world.hostctl("cloud", "bake", POOL)
            figures["baked"] = medians(world, rounds, is_baked=True)
    report("cloud_launch", {**figures, "wanted": {"sent": "<= 25 s", "baked": "<= 10 s"}})


if __name__ == "__main__":
    main()
