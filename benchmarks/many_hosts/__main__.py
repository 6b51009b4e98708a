"""What a large lab costs, with real daemons that share this machine's cores.

python -m benchmarks.many_hosts [STEP…] [--hosts 20] [--against RELEASE]

    idle    Nothing happens.
    kills   The leader of an idle lab is killed again and again.
    faults  Each host runs a training. The leader is killed, and then all hosts lose power.
    busy    400 trainings run, first alone and then with ten front pages open.
    aged    The lab has a million files, logs as after three days, and a host that is off.

Trust the processor times. A wall time says little where the machine was fully busy.
"""

from __future__ import annotations

import argparse
import statistics
import sys
import time
from collections.abc import Callable
from typing import Any

import psutil

from benchmarks.failover import one_failover
from benchmarks.many_hosts.front_pages import front_pages
from benchmarks.measure import ratio, report, timed
from tests.cluster.lab import wait_for
from tests.releases import COMMITS
from tests.support.job_logs import log_of
from tests.support.large_lab import DEADLINE_S, GPUS, LargeLab, pid_of, side_by_side

Figures = dict[str, Any]
SETTLE_S = 15
PAGES = 10
KILLS = 11
LINES_IN_THREE_DAYS = 3 * 86_400 // 2
"""A training prints a line every two seconds."""
FILES_PER_JOB = 100_000
WRITE_FILES = """awk '{ printf "%1100d", $1 >$1; close($1) }'"""
"""Each file is just large enough to need a blob."""


def costs(lab: LargeLab, seconds: float) -> Figures:
    """Watch the daemons, and return their shares of one core and their memory."""
    leader = lab.leader()
    daemons = {host: psutil.Process(pid_of(host)) for host in lab.hosts if host.is_running}
    for each in daemons.values():
        each.cpu_percent()
    machine_percent = psutil.cpu_percent(seconds)
    percent = {host: each.cpu_percent() for host, each in daemons.items()}
    memory = {host: each.memory_info().rss >> 20 for host, each in daemons.items()}
    return {
        "leader_percent": percent.pop(leader),
        "follower_percent": statistics.median(percent.values()),
        "leader_mib": memory.pop(leader),
        "follower_mib": statistics.median(memory.values()),
        "machine_percent": machine_percent,
    }


def seconds_until(**milestones: Callable[[], object]) -> Figures:
    """Call each function in turn, and return how long after the first call each has returned."""
    began_s, figures = time.monotonic(), {}
    for name, reach in milestones.items():
        reach()
        figures[f"{name}_s"] = round(time.monotonic() - began_s, 1)
        print(name, "after", figures[f"{name}_s"], "s", file=sys.stderr)
    return figures


def write(lab: LargeLab) -> None:
    wait_for("a write", lambda: lab.api("POST", "/host-tokens", {}), deadline_s=DEADLINE_S)


def run_job(lab: LargeLab, script: str = "true", **fields: Any) -> None:
    path = f"/jobs/{lab.submit(script, **fields)}?wait_s=20"
    wait_for("the job's end", lambda: lab.api("GET", path)["ended_at_us"], deadline_s=DEADLINE_S)
    job = lab.api("GET", path)
    assert job["state"] == "succeeded", job["reason"]


def idle(lab: LargeLab, options: argparse.Namespace) -> Figures:
    lab.wait_for_copies()
    time.sleep(SETTLE_S)
    return costs(lab, options.seconds)


def kills(lab: LargeLab, _: argparse.Namespace) -> Figures:
    gaps_s = [one_failover(lab) for _ in range(KILLS)]
    return {"failover_median_s": round(statistics.median(gaps_s), 2)}


def faults(lab: LargeLab, _: argparse.Namespace) -> Figures:
    count = len(lab.hosts)
    figures = seconds_until(all_trainings_run=lambda: lab.start_trainings(count, gpus=GPUS))
    leader, trainers = lab.leader(), lab.trainers()
    leader.kill9()
    figures |= seconds_until(
        write_after_kill=lambda: write(lab), job_after_kill=lambda: run_job(lab)
    )
    leader.start()
    lab.wait_whole()
    figures["trainings_that_went_on"] = len(trainers & lab.trainers())
    lab.cut_power()
    assert not lab.trainers()
    figures |= seconds_until(
        daemons_after_power=lambda: side_by_side(lambda n: lab.host(n).start(), lab.numbers, count),
        write_after_power=lambda: write(lab),
        trainings_after_power=lambda: lab.wait_trainers(count),
        copies_after_power=lab.wait_for_copies,
    )
    lab.end_trainings()
    return figures


def busy(lab: LargeLab, options: argparse.Namespace) -> Figures:
    with_gpus = min(options.jobs, GPUS * len(lab.hosts))
    lab.start_trainings(with_gpus, gpus=1)
    lab.start_trainings(options.jobs - with_gpus, gpus=0)
    time.sleep(SETTLE_S)
    figures = {f"without_pages_{key}": each for key, each in costs(lab, options.seconds).items()}
    with front_pages(lab.leader().socket, PAGES) as answers:
        figures |= costs(lab, options.seconds)
    figures["answers_per_page_and_s"] = round(answers.total() / PAGES / options.seconds, 1)
    figures["refreshes_of_each_page"] = answers["/gpus"] // PAGES
    lab.end_trainings()
    return figures


def aged(lab: LargeLab, options: argparse.Namespace) -> Figures:
    def latencies() -> Figures:
        requests = {"job_list": lambda: lab.api("GET", "/jobs"), "job": lambda: run_job(lab)}
        times = {name: [timed(each) for _ in range(5)] for name, each in requests.items()}
        return {f"{name}_ms": round(1_000 * statistics.median(e)) for name, e in times.items()}

    figures = {f"new_{key}": each for key, each in latencies().items()}
    for first in range(0, options.files, FILES_PER_JOB):
        last = min(first + FILES_PER_JOB, options.files)
        run_job(lab, f"seq {first + 1} {last} | {WRITE_FILES}")
    line = "Epoch 3: 41%|####      | 369000/900000 [12:01<17:20, loss=0.25]"
    history = f"yes '{line}' | head -n {LINES_IN_THREE_DAYS}"
    jobs = lab.start_trainings(len(lab.hosts), gpus=GPUS, before=history)
    lab.wait_for_copies()
    with lab.switched_off(lab.numbers[-1], is_power_cut=False):
        write(lab)
        time.sleep(SETTLE_S)
        figures |= costs(lab, options.seconds) | latencies()
        kept = [sum(each == line for each in log_of(lab.host(2), job)) for job in jobs]
        figures["lines_lost"] = LINES_IN_THREE_DAYS * len(jobs) - sum(kept)
    lab.wait_whole()
    lab.end_trainings()
    return figures


STEPS = {each.__name__: each for each in (idle, kills, faults, busy, aged)}


def measure(options: argparse.Namespace, release: str = "") -> dict[str, Figures]:
    figures = {}
    with LargeLab(options.hosts, release) as lab:
        for name in options.steps:
            figures[name] = STEPS[name](lab, options)
            print(release or "here", name, figures[name], file=sys.stderr)
    return figures


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("steps", nargs="*", metavar="STEP", default=["idle", "faults"])
    parser.add_argument("--hosts", type=int, default=20)
    parser.add_argument("--against", choices=COMMITS, help="run the same with this release")
    parser.add_argument("--seconds", type=float, default=60, help="of each measurement")
    parser.add_argument("--jobs", type=int, default=400, help="of the step busy")
    parser.add_argument("--files", type=int, default=1_000_000, help="of the step aged")
    options = parser.parse_args()
    if unknown := set(options.steps) - STEPS.keys():
        parser.error(f"{min(unknown)} is not among the steps, which are {', '.join(STEPS)}")
    if not 3 <= options.hosts <= 250:
        parser.error("--hosts must be from 3 to 250")
    here = measure(options)
    figures: Figures = {"hosts": options.hosts, "here": here}
    if options.against:
        there = figures[options.against] = measure(options, options.against)
        figures["times_the_release"] = {
            step: {key: ratio(here[step][key], each) for key, each in found.items() if each}
            for step, found in there.items()
        }
    report("many_hosts", figures)


if __name__ == "__main__":
    main()
