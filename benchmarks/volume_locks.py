"""What locks on a versioned volume cost, on two hosts of this machine. Needs root.

A handover is the time in which a job gets a lock and reads a file that a job on the other host has
just written under it. Its floor is a ``commit()`` of as many bytes in the same jobs. SQLite runs
alone with its default settings, in turn on the volume and in a host directory of a job without traps.
"""

from __future__ import annotations

import argparse
import json
import statistics

from benchmarks.measure import ratio, report
from tests.support.small_lab import SmallLab

HANDOVERS = """
import fcntl, hostd, json, os, sys, time
me, rounds, times = int(sys.argv[1]), int(sys.argv[2]), {}
volume = hostd.Volume.from_name("locks").hydrate()
for turn in range(me, 2 * rounds * len(SIZES), 2):
    while turn and not os.path.exists(f"/s/turn-{turn}"):
        time.sleep(0.01)
    size = SIZES[turn // (2 * rounds)]
    with open("/v/lock", "a") as lock:
        began = time.perf_counter()
        fcntl.flock(lock, fcntl.LOCK_EX)
        data = open("/v/data", "rb").read() if turn else b""
        if turn % (2 * rounds):
            times.setdefault(f"handover {size}", []).append(time.perf_counter() - began)
            assert (len(data), int(data[:8])) == (size, turn - 1)
        with open(f"/v/floor-{me}", "wb") as file:
            file.write(os.urandom(size))
        began = time.perf_counter()
        volume.commit()
        times.setdefault(f"commit {size}", []).append(time.perf_counter() - began)
        with open("/v/data", "wb") as file:
            file.write(b"%8d" % turn + os.urandom(size - 8))
    open(f"/s/turn-{turn + 1}", "w").close()
print(json.dumps(times))
"""
SQLITE = """
import fcntl, json, os, sqlite3, sys, time
me, rounds, times = int(sys.argv[1]), int(sys.argv[2]), {}
def note(name, count, work):
    for _ in range(count):
        began = time.perf_counter()
        work()
        times.setdefault(f"{name} {'volume' if me else 'floor'}", []).append(time.perf_counter() - began)
for turn in range(me, 2 * rounds, 2):
    while turn and not os.path.exists(f"/s/sqlite-{turn}"):
        time.sleep(0.05)
    db = sqlite3.connect(f"/{'v' if me else 's'}/{turn}.db")
    db.execute("create table t(n)")
    note("commit", 50, lambda: (db.execute("insert into t values (1)"), db.commit()))
    note("read", 100, lambda: db.execute("select max(rowid) from t").fetchall())
    with open("/tmp/lock", "w") as lock:
        note("outside", 100, lambda: fcntl.flock(lock, fcntl.LOCK_EX))
    open(f"/s/sqlite-{turn + 1}", "w").close()
print(json.dumps(times))
"""
VOLUME = ("--volume", "locks:/v")


def medians_ms(
    lab: SmallLab, program: str, rounds: int, *places: tuple[str, ...]
) -> dict[str, float]:
    """Run a program in two jobs that take turns, and return the medians of their times."""
    common = ("submit", "--no-files", "--cpu", "1", "--host-dir", f"{lab.shared}:/s")
    jobs = [
        lab.ctl(*common, *place, "--", "python", "-c", program, number, rounds).strip()
        for number, place in enumerate(places)
    ]
    times: dict[str, list[float]] = {}
    for job in jobs:
        lab.ctl("attach", job)
        for name, found in json.loads(lab.ctl("logs", job)).items():
            times.setdefault(name, []).extend(found)
    return {name: round(1e3 * statistics.median(found), 4) for name, found in times.items()}


def compared(value_ms: float, floor_ms: float, target: float | None = None) -> dict[str, float]:
    row = {"ms": value_ms, "floor_ms": floor_ms, "ratio": ratio(value_ms, floor_ms)}
    return row if target is None else row | {"target": target}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=10)
    parser.add_argument("--sizes", type=int, nargs="+", default=[100, 1 << 20, 16 << 20])
    options = parser.parse_args()
    with SmallLab(2, has_base_image=True) as lab:
        lab.ctl("volume", "create", "locks")
        program = f"SIZES = {options.sizes}{HANDOVERS}"
        first, second = (("--host", lab.id(number)) for number in (1, 2))
        two = medians_ms(lab, program, options.rounds, first + VOLUME, second + VOLUME)
        alone = medians_ms(lab, SQLITE, options.rounds, first, first + VOLUME)
    figures = {
        f"handover_of_{size}_bytes": compared(two[f"handover {size}"], two[f"commit {size}"], 3)
        for size in options.sizes
    }
    figures["sqlite_commit"] = compared(alone["commit volume"], alone["commit floor"], 1.5)
    figures["sqlite_read"] = compared(alone["read volume"], alone["read floor"])
    figures["lock_outside_the_volume"] = compared(alone["outside volume"], alone["outside floor"])
    report("volume_locks", figures)


if __name__ == "__main__":
    main()
