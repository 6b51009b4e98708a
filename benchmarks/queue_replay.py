"""A lab's jobs replayed through the real allocator and ``plan()``, under a virtual clock.

LAB.csv has a header and the columns id, submit_s, duration_s, gpus, user, sweep and limit_s. A job
of up to 8 GPUs needs one host, a larger one whole hosts. Starts cost nothing. A preempted job goes
on from its last checkpoint and loses another minute. A job's wait is all its time that was no useful
work; a *first* job is one of up to 8 GPUs whose user had nothing running or queued.
Of every 25th job that has to wait, the forecast at its submission is judged: ``learned_%`` of them
are within a factor of 2, or 10 minutes, of the true wait.

With --resuming-every N, only every Nth sweep is resumable, and the other jobs start over. With
--samples, the file is a raw trace with the columns submission_time, duration and num_gpu, from
which so many labs are drawn; the last line has their means.
"""

from __future__ import annotations

import argparse
import csv
import itertools
import json
import random
import statistics
from collections import Counter
from dataclasses import dataclass, replace
from pathlib import Path

from hostd.ids import HostId
from hostd.model import GPU
from hostd.scheduler.forecast import Future
from hostd.scheduler.ledger import Host
from hostd.scheduler.loop import Allocator
from hostd.scheduler.plan import Start
from hostd.scheduler.request import AllocationRequest, Demand
from hostd.scheduler.resources import Resources
from hostd.scheduler.rules import Rules
from tests.fakes.virtual_clock import VirtualClock, VirtualTimers

HOUR_S = 3_600
GPUS_PER_HOST = 8
PROTECTED_S = 600
"""``limits.preempt_after_s``."""
RESTART_S = 60
SLOWDOWN_FLOOR_S = 600
LOAD = 0.75
USERS = 20
SWEEP_GAP_S = 300
LIMITS_H = (1, 2, 4, 8, 12, 24, 48, 72, 168, 336, 720, 1_440)
JUDGED_EVERY = 25
FORECAST_PASSES_MAX = 200
"""In place of the daemon's bound on processor time, so that each run gives the same."""


@dataclass(frozen=True, slots=True)
class Job:
    """A row of the file."""

    id: int
    submit_s: int
    duration_s: int
    gpus: int
    user: int
    sweep: int
    limit_s: int

    @property
    def hosts(self) -> int:
        """How many it needs."""
        return -(-self.gpus // GPUS_PER_HOST)


class Replay:
    """One run; also the allocator's clock."""

    def __init__(
        self, jobs: list[Job], hosts: int, checkpoint_s: float, resuming_every: int = 1
    ) -> None:
        self.jobs = {str(job.id): job for job in jobs}
        self.total = hosts * GPUS_PER_HOST
        self.checkpoint_s = checkpoint_s
        self.resuming_every = resuming_every
        self.judges_forecasts = True
        self.now_s = 0
        self.allocator = Allocator(self, VirtualTimers(VirtualClock()))
        rules = replace(
            self.allocator.rules, preempts=checkpoint_s > 0, preempt_after_s=PROTECTED_S
        )
        self.allocator.set_rules(rules)
        self.allocator.on_preempt = lambda key, _: self.preempted.append(key.partition(".")[0])
        for name in (f"host{number}" for number in range(hosts)):
            gpus = (GPU(id=f"{name}/{n}", model="GPU", minor=n) for n in range(GPUS_PER_HOST))
            capacity = Resources(cpu=64, memory_mib=512_000, gpus=tuple(gpus), containers=500)
            self.allocator.set_host(Host(id=HostId(name), name=name, capacity=capacity))
        self.begun: dict[str, int] = {}
        self.left = {key: job.duration_s for key, job in self.jobs.items()}
        self.waits: dict[Job, int] = {}
        self.firsts: list[Job] = []
        self.present: Counter[int] = Counter()
        self.preempted: list[str] = []
        self.first_begun: dict[str, int] = {}
        self.foretold: dict[Job, float] = {}
        self.preemptions = self.lost = self.busy = self.busy_contended = self.contended = 0

    def wall_us(self) -> int:
        """The virtual time; it begins above zero."""
        return (self.now_s + 1) * 1_000_000

    monotonic_us = wall_us

    def resumes(self, key: str) -> bool:
        """Return whether a job continues from its checkpoints, and is submitted as resumable."""
        return self.jobs[key].sweep % self.resuming_every == 0

    def submit(self, job: Job) -> None:
        """Queue a job, again after a preemption."""
        request = AllocationRequest(
            id=str(job.id),
            kind="job",
            owner=str(job.user),
            name=f"sweep {job.sweep}",
            submitted_at_us=(job.submit_s + 1) * 1_000_000,
            demand=Demand(gpu=(f"ANY:{min(job.gpus, GPUS_PER_HOST)}",)),
            count=job.hosts,
            time_limit_s=job.limit_s,
            is_preemptible=True,
            is_resumable=self.resumes(str(job.id)),
        )
        self.allocator.submit(request, self.start)

    def start(self, start: Start) -> None:
        """A job gets its hosts."""
        self.begun[start.request.id] = self.now_s
        self.first_begun.setdefault(start.request.id, self.now_s)
        for rank, placement in enumerate(start.placements):
            self.allocator.take(f"{start.request.id}.{rank}", start.request, placement)

    def stop(self, key: str) -> int:
        """Free a job's hosts; how long it ran."""
        for rank in range(self.jobs[key].hosts):
            self.allocator.release(f"{key}.{rank}")
        return self.now_s - self.begun.pop(key)

    def note_checkpoints(self) -> None:
        """Tell the allocator of the jobs' last checkpoints, as their hosts would."""
        for key, begun_s in self.begun.items():
            saved_s = self.now_s - int((self.now_s - begun_s) % self.checkpoint_s)
            for rank in range(self.jobs[key].hosts):
                self.allocator.note_saved(f"{key}.{rank}", (saved_s + 1) * 1_000_000)

    def foretell(self, job: Job) -> None:
        """Note the wait that is forecast for a job that has just come."""
        future, passes = Future(self.allocator.snapshot()), itertools.count()
        key = str(job.id)
        found = future.run(lambda: key not in future.found and next(passes) < FORECAST_PASSES_MAX)
        self.foretold[job] = (found[key].expected_us - self.wall_us()) / 1e6

    def settle(self) -> None:
        """Run passes until nothing more happens at this time."""
        if self.checkpoint_s and self.allocator.queue:
            self.note_checkpoints()
        self.allocator.run_pass()
        while self.preempted:
            for key in dict.fromkeys(self.preempted):
                ran_s = self.stop(key)
                saved_s = max(0, int(ran_s - ran_s % self.checkpoint_s) - RESTART_S)
                if not self.resumes(key):
                    saved_s = 0
                self.left[key] -= saved_s
                self.lost += (ran_s - saved_s) * self.jobs[key].gpus
                self.preemptions += 1
                self.submit(self.jobs[key])
            self.preempted = []
            self.allocator.run_pass()

    def run(self) -> dict[str, float]:
        """From the first submission to the last end."""
        coming = sorted(self.jobs.values(), key=lambda job: (job.submit_s, job.id), reverse=True)
        last_submit_s = coming[0].submit_s
        while len(self.waits) < len(self.jobs):
            ends = {key: begun_s + self.left[key] for key, begun_s in self.begun.items()}
            times = [*ends.values(), *(job.submit_s for job in coming[-1:])]
            if self.allocator.queue:  # What the leader's tick would find.
                times += [t for b in self.begun.values() if (t := b + PROTECTED_S) > self.now_s]
            self.advance(min(times), last_submit_s)
            for key in (key for key, end_s in ends.items() if end_s <= self.now_s):
                job = self.jobs[key]
                self.allocator.finished(f"{key}.0")
                self.stop(key)
                self.waits[job] = self.now_s - job.submit_s - job.duration_s
                self.present[job.user] -= 1
            arrived = []
            while coming and coming[-1].submit_s <= self.now_s:
                arrived.append(job := coming.pop())
                if not self.present[job.user] and job.hosts == 1:
                    self.firsts.append(job)
                self.present[job.user] += 1
                self.submit(job)
            self.settle()
            for job in arrived:
                is_judged = self.judges_forecasts and job.id % JUDGED_EVERY == 0
                if is_judged and str(job.id) not in self.first_begun:
                    self.foretell(job)
        return self.figures(last_submit_s)

    def advance(self, to_s: int, last_submit_s: int) -> None:
        """Let time pass, and count how busy the GPUs were."""
        in_use = sum(len(each.held.gpus) for each in self.allocator.ledger.allocations.values())
        self.busy += in_use * max(0, min(to_s, last_submit_s) - self.now_s)
        if self.allocator.queue:
            self.busy_contended += in_use * (to_s - self.now_s)
            self.contended += self.total * (to_s - self.now_s)
        self.now_s = to_s

    def figures(self, last_submit_s: int) -> dict[str, float]:
        """Waits in hours, and shares in percent."""
        waits, firsts = list(self.waits.values()), [self.waits[job] for job in self.firsts]
        gangs = [wait_s for job, wait_s in self.waits.items() if job.hosts > 1]
        slowdowns = (
            max(1, (wait_s + job.duration_s) / max(job.duration_s, SLOWDOWN_FLOOR_S))
            for job, wait_s in self.waits.items()
        )
        true = {job: self.first_begun[str(job.id)] - job.submit_s for job in self.foretold}
        good = [
            abs(said - true[job]) <= 600 or true[job] / 2 <= said <= true[job] * 2
            for job, said in self.foretold.items()
        ]
        return {
            "mean_h": statistics.fmean(waits) / HOUR_S,
            "p95_h": p95(waits) / HOUR_S,
            "slowdown": statistics.fmean(slowdowns),
            "first_h": statistics.fmean(firsts or [0]) / HOUR_S,
            "first_p95_h": p95(firsts or [0]) / HOUR_S,
            "gang_h": statistics.fmean(gangs or [0]) / HOUR_S,
            "max_h": max(waits) / HOUR_S,
            "use_%": 100 * self.busy / (self.total * last_submit_s or 1),
            "contended_%": 100 * self.busy_contended / (self.contended or 1),
            "lost_%": 100 * self.lost / (sum(j.gpus * j.duration_s for j in self.waits) or 1),
            "preempted_%": 100 * self.preemptions / len(waits),
            "judged": len(good),
            "learned_%": 100 * statistics.fmean(good or [1]),
        }


def p95(values: list[int]) -> int:
    """The 95th percentile."""
    return sorted(values)[int(0.95 * (len(values) - 1))]


def sampled(trace: list[dict[str, str]], hosts: int, seed: int) -> list[Job]:
    """Draw whole sweeps from a trace up to ``LOAD``, and make up their users and time limits.

    A sweep is a series of jobs of one size. Jobs for more than half of the lab are left out.
    """
    columns = ("submission_time", "duration", "num_gpu")
    rows = sorted(tuple(int(float(row[name])) for name in columns) for row in trace)
    sweeps: list[list[tuple[int, ...]]] = []
    latest: dict[int, list[tuple[int, ...]]] = {}
    for at_s, duration_s, gpus in rows:
        if gpus > hosts * GPUS_PER_HOST // 2:
            continue
        if gpus not in latest or at_s - latest[gpus][-1][0] > SWEEP_GAP_S:
            latest[gpus] = []
            sweeps.append(latest[gpus])
        latest[gpus].append((at_s, duration_s, gpus))
    chance = random.Random(seed)
    chance.shuffle(sweeps)
    first_s = rows[0][0]
    room = LOAD * hosts * GPUS_PER_HOST * (rows[-1][0] - first_s)
    drawn = []
    for number, sweep in enumerate(sweeps):
        room -= sum(duration_s * gpus for _, duration_s, gpus in sweep)
        if room < 0:
            break  # Filling the rest would favour small sweeps.
        (user,) = chance.choices(range(USERS), [1 / rank for rank in range(1, USERS + 1)])
        guess_s = max(duration_s for _, duration_s, _ in sweep) * chance.uniform(1, 3)
        limit_s = min(hours * HOUR_S for hours in LIMITS_H if hours * HOUR_S >= guess_s)
        for at_s, duration_s, gpus in sweep:
            drawn.append((at_s - first_s, duration_s, gpus, user, number, limit_s))
    return [Job(number, *row) for number, row in enumerate(sorted(drawn))]


def read_labs(options: argparse.Namespace) -> list[list[Job]]:
    """Return the jobs of each replay."""
    with options.lab.open(newline="", encoding="utf-8-sig") as file:
        rows = list(csv.DictReader(file))
    if options.samples < 1:
        return [[Job(**{name: int(value) for name, value in row.items()}) for row in rows]]
    seeds = range(options.first_seed, options.first_seed + options.samples)
    return [sampled(rows, options.hosts, seed) for seed in seeds]


def print_figures(figures: dict[str, float]) -> None:
    """Print one line of JSON."""
    print(json.dumps({name: round(value, 3) for name, value in figures.items()}), flush=True)


def main() -> None:
    """Replay a file and print its figures."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("lab", type=Path, metavar="LAB.csv")
    parser.add_argument("--hosts", type=int, default=8)
    parser.add_argument("--checkpoint-s", type=float, default=1_800, help="0: no preemption")
    parser.add_argument("--resuming-every", type=int, default=1, metavar="N")
    parser.add_argument("--spare-after-s", type=float, default=Rules().spare_after_s)
    parser.add_argument("--samples", type=int, default=0)
    parser.add_argument("--first-seed", type=int, default=0)
    parser.add_argument("--no-forecasts", action="store_true")
    options = parser.parse_args()
    if options.resuming_every < 1:
        parser.error("--resuming-every must be at least 1")
    try:
        labs = read_labs(options)
    except (OSError, TypeError, ValueError, LookupError) as error:
        parser.error(f"{options.lab} cannot be read as a list of jobs: {error}")
    results = []
    for jobs in labs:
        if not jobs or not all(1 <= job.hosts <= options.hosts for job in jobs):
            most = options.hosts * GPUS_PER_HOST
            parser.error(f"{options.lab} needs jobs, each of 1 to {most} GPUs")
        replay = Replay(jobs, options.hosts, options.checkpoint_s, options.resuming_every)
        replay.judges_forecasts = not options.no_forecasts
        rules = replace(replay.allocator.rules, spare_after_s=options.spare_after_s)
        replay.allocator.set_rules(rules)
        results.append(replay.run())
        print_figures(results[-1])
    if len(results) > 1:
        print_figures({key: statistics.fmean(each[key] for each in results) for key in results[0]})


if __name__ == "__main__":
    main()
