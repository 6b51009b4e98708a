"""New containers of a function that imports scikit-learn, with ``enable_memory_snapshot=True``.

The unit is ``python -c "import sklearn.linear_model"`` in a running container of the same image.
Times are from the SDK's call to its answer; each input gets a new container.
"""

from __future__ import annotations

import argparse
import statistics
import time
from functools import partial

from benchmarks.cold_start import wait_quiet
from benchmarks.forked_functions import app, forked, ordinary, plain_import_s, staying
from benchmarks.measure import daemon, ratio, report, summary, timed
from hostd.runtime.cgroup import CgroupTree
from hostd.runtime.naming import Names
from tests.daemon_process import DaemonProcess


def memory_mb(process: DaemonProcess, count: int) -> int:
    """Of so many containers that work at once and their template: PSS, and page tables."""
    calls = [staying.spawn(number) for number in range(count)]
    while staying.get_current_stats().num_running_inputs < count:
        time.sleep(0.1)
    kib = 0
    for pid in CgroupTree.read().everything(Names.of(process.run_dir).cgroup).processes():
        for name, field in (("smaps_rollup", "Pss:"), ("status", "VmPTE:")):
            with open(f"/proc/{pid}/{name}") as file:
                kib += sum(int(line.split()[1]) for line in file if line.startswith(field))
    for call in calls:
        call.cancel()
    return round(kib * 1024 / 1e6)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--containers", type=int, default=100)
    parser.add_argument("--rounds", type=int, default=1)
    parser.add_argument("--oci", default="auto", help="runc, crun or a path")
    options = parser.parse_args()
    inputs = list(range(options.containers))

    def all_of_them() -> None:
        assert list(forked.map(inputs)) == inputs

    units, one, many, first, plain = [], [], [], [], []
    with daemon(**{"runtime.oci": options.oci, "runtime.template_idle_s": 3}) as process:
        for _ in range(options.rounds):
            with app.run():  # Each run has a template of its own.
                units += [plain_import_s.remote() for _ in range(3)][1:]
                first.append(timed(all_of_them))
                time.sleep(1)  # For the last ones to be removed.
                many.append(timed(all_of_them))
                time.sleep(1)
                for _ in range(7):
                    time.sleep(0.1)
                    one.append(timed(partial(forked.remote, 0)))
                plain.append(timed(partial(ordinary.remote, 0)))
        wait_quiet(process.client())
        time.sleep(4)  # For the last template to end.
        with app.run():
            memory = memory_mb(process, options.containers)
    unit = statistics.median(units)
    figures: dict[str, object] = {"oci": options.oci, "plain_import": summary(units, unit="s")}
    rows = {"one": one, "one_ordinary": plain, "all": many, "all_and_their_template": first}
    for name, times in rows.items():
        figures[name] = {
            **summary(times, unit="s"),
            "vs_import": ratio(statistics.median(times), unit),
        }
    bars = {"one": "<= 0.1 imports", "all": "<= 4 imports", "memory_mb": "<= 1000"}
    report("forked_starts", {**figures, "memory_mb": memory, "bars": bars})


if __name__ == "__main__":
    main()
