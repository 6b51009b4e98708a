"""A map whose inputs only compute, beside ``multiprocessing.Pool`` on the same cores.

The function declares no ``cpu=`` and no limit, so the autoscaler has to find out how many
containers help. Each round starts a new app and a new pool, and the two take turns. The pool runs
inside a container of the same image, because two builds of Python compute at different speeds.
"""

from __future__ import annotations

import argparse
import json
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path

from benchmarks.measure import daemon, ratio, report

TIMEOUT_S = 600
PROGRAM = """
import json, multiprocessing, socket, sys, time, hostd
app = hostd.App("computing-map")
def work(steps):
    sum(number * number for number in range(steps))
    return socket.gethostname()
@app.function()
def compute(steps): return work(steps)
@app.function()
def in_a_pool(inputs):
    begin = time.perf_counter()
    with multiprocessing.get_context("fork").Pool() as pool:
        pool.map(work, inputs, chunksize=1)
    return time.perf_counter() - begin
if __name__ == "__main__":
    inputs = [int(sys.argv[2])] * int(sys.argv[1])
    with app.run():
        pool_s = in_a_pool.remote(inputs)
        begin = time.perf_counter()
        containers = len(set(compute.map(inputs)))
        map_s = time.perf_counter() - begin
    print(json.dumps({"map_s": map_s, "pool_s": pool_s, "containers": containers}))
"""


def main() -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("-n", type=int, default=60, help="inputs")
    parser.add_argument("--steps", type=int, default=5_000_000, help="of the loop of each input")
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    with daemon() as process, tempfile.TemporaryDirectory() as folder:
        program = Path(folder, "computing.py")
        program.write_text(PROGRAM)
        command = [sys.executable, str(program), str(options.n), str(options.steps)]
        rounds = [
            json.loads(subprocess.check_output(command, env=process.environ, timeout=TIMEOUT_S))
            for _ in range(options.rounds)
        ]
    figures = {key: round(statistics.median(each[key] for each in rounds), 2) for key in rounds[0]}
    figures["map_vs_pool"] = ratio(figures["map_s"], figures["pool_s"])
    report("computing_map", {**figures, "bars": {"map_vs_pool": "<= 1.2"}})


if __name__ == "__main__":
    main()
