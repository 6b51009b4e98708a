"""What very large changes cost a colleague who submits jobs meanwhile.

    python -m benchmarks.old_lab.writes [--jobs 20000] [--rows 1000000] [--only PATTERN] [--all]

The lab of ``make.py`` gets dicts and a spawned map of a million rows, a schedule with half as many
runs, and an array, a queue and a user's grants of a tenth. These are written into its stopped
state. Each change then runs once, and the bystander goes on for a while, since large deletions are
carried out afterwards. The ten worst are printed.
"""

from __future__ import annotations

import argparse
import json
import re
import sqlite3
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any

import hostd
from benchmarks.measure import daemon, report
from benchmarks.old_lab.bystander import Bystander
from benchmarks.old_lab.looking import first_value
from benchmarks.old_lab.make import APP, PEOPLE, Person, listening, make
from tests.cluster.lab import wait_for
from tests.daemon_process import CACHE
from tests.support.counted_state import CountedState

TARGETS = {"submit_vs_quiet": 3, "peak_mib": 500}
WORST = 10
AFTERWARDS_S = 2
OBJECTS = {"cleared": "dict", "deleted": "dict", "queue": "queue"}
Change = Callable[[], object]


def _add_originals(ada: Person, samples: dict[str, Any]) -> None:
    """Make the things that get many rows, and add their ids to the samples."""
    for name, kind in OBJECTS.items():
        wanted = {"kind": kind, "name": name, "create": "new"}
        samples[name] = json.loads(ada.post("/objects", wanted))["id"]
    for name in ("purged", "rerun"):
        array = "--array", f"0-{samples['tasks'] - 1}"
        samples[name] = ada.run("-q", "submit", "--no-files", "--hold", *array, "true")
        ada.run("job", "cancel", samples[name])


def _add_tasks(state: CountedState, job_id: str, count: int, files: str) -> None:
    """Let each task of a cancelled array have failed in one attempt, with saved files."""
    task = {"job_id": f"'{job_id}'", "position": "n - 1"}
    failed = {"state": "'failed'", "attempts": 1, "failures": 1, "files": f"'{files}'"}
    state.fill("job_tasks", count, **task, **failed)
    ended = {"ended_at_us": 1, "is_settled": 1, "outcome": "'failed'", "number": 1, "gpus": "'[]'"}
    container_id = "'ct-' || lower(hex(randomblob(13)))"
    state.fill("job_attempts", count, **task, **ended, container_id=container_id)


def _add_rows(path: Path, samples: dict[str, Any], rows: int) -> None:
    def quoted(name: str) -> str:
        return f"'{samples[name]}'"

    with closing(sqlite3.connect(path, isolation_level=None)) as db:
        db.executescript("PRAGMA synchronous = OFF; PRAGMA cache_size = -500000")
        state = CountedState(db)
        for name in ("cleared", "deleted"):
            entry = {"key": "randomblob(24)", "data": "zeroblob(80)"}
            state.fill("dict_entries", rows, dict_id=quoted(name), **entry)
        partition = {"queue_id": quoted("queue"), "partition": "'p' || n"}
        state.fill("queue_partitions", rows // 10, **partition, next=1, expires_at_us=1 << 62)
        state.fill("queue_items", rows // 10, **partition, data="zeroblob(80)")
        files = db.execute("SELECT max(files) FROM job_tasks").fetchone()[0]
        for name in ("purged", "rerun"):
            _add_tasks(state, samples[name], samples["tasks"], files)
        answered = {"status": "'ok'", "sizes": "'[80]'", "result": "zeroblob(80)"}
        state.fill("call_inputs", rows, call_id=quoted("call"), position="n", **answered)
        sql = "UPDATE calls SET kind = 'map', inputs = ?1, answered = ?1 WHERE id = ?2"
        db.execute(sql, (rows + 1, samples["call"]))
        run = {"due_at_us": "n", "state": "'succeeded'", "cause": "'schedule'"}
        state.fill("schedule_runs", rows // 2, schedule_id=quoted("function"), **run)
        user = f"(SELECT id FROM users WHERE name = '{PEOPLE[-1]}')"
        state.fill("grants", rows // 10, subject="'fc-' || n", grantee=user, access="'read'")


def _fill_dict(count: int) -> None:
    entries = hostd.Dict.from_name("filled", create_if_missing=True)
    entries.update({f"sample-{number * 7_919 % count}": "x" * 60 for number in range(count)})


def _submit_many(ada: Person, image_id: str, count: int) -> None:
    job = {"name": "many", "image_id": image_id, "command": ["true"], "begin_at_us": 1 << 52}
    with ThreadPoolExecutor(4) as threads:
        list(threads.map(lambda _: ada.post("/jobs", job), range(count)))


def _changes(
    ada: Person, admin: Person, samples: dict[str, Any], folder: Path, rows: int
) -> Iterator[tuple[str, Change]]:
    def run(*words: str, person: Person = ada) -> Change:
        return partial(person.run, "--yes", *words, timeout_s=900)

    tasks, files = samples["tasks"], rows // 50
    (folder / "tree").mkdir()
    for number in range(files):
        (folder / "tree" / str(number)).write_text(str(number))
    (folder / "service.py").write_text(APP.replace("+ 1", "+ 2"))
    plain, queue = samples["jobs"]["plain"], samples["queue"]
    yield f"job share beside {rows // 10:,} grants", run("job", "share", plain, "--with", "bob")
    yield "user delete, with those grants", run("user", "delete", PEOPLE[-1], person=admin)
    yield f"Dict.update of {rows // 10:,} entries", partial(_fill_dict, rows // 10)
    yield f"dict clear of {rows:,} entries", run("dict", "clear", "cleared")
    yield f"dict delete of {rows:,} entries", run("dict", "delete", "deleted")
    clear = partial(ada.post, f"/queues/{queue}/clear", {"everything": True})
    yield f"queue clear of {rows // 10:,} partitions", clear
    yield f"job purge --files of {tasks:,} tasks", run("job", "purge", "--files", samples["purged"])
    yield f"job purge of {tasks:,} tasks", run("job", "purge", samples["purged"])
    rerun = run("job", "rerun", "--begin", "now+24h", samples["rerun"])
    yield f"job rerun of {tasks:,} tasks", rerun
    yield f"job cancel of {tasks:,} tasks", run("job", "cancel", samples["rerun"])
    yield f"{rows // 500:,} submissions", partial(_submit_many, ada, samples["image"], rows // 500)
    yield "job cancel --mine of those", run("job", "cancel", "--mine")
    yield "job purge of a person's cancelled jobs", run("job", "purge", "--state", "cancelled")
    owner = json.loads(admin.ask("GET", f"/calls/{samples['call']}")[1])["owner"]
    purge = run("calls", "purge", "--user", owner, samples["call"], person=admin)
    yield f"calls purge of {rows:,} inputs", purge
    yield "deploy", run("deploy", str(folder / "service.py"))
    yield f"app stop with {rows // 2:,} scheduled runs", run("app", "stop", samples["app"])
    yield f"volume put of {files:,} files", run("volume", "put", "data", str(folder / "tree"), "/")
    yield "volume delete", run("volume", "delete", "data")


def _beside(bystander: Bystander, name: str, change: Change) -> dict[str, Any]:
    found: dict[str, object] = {}

    def work() -> None:
        began = time.perf_counter()
        try:
            change()
        except AssertionError as error:
            found["refused"] = str(error)
        found["seconds"] = round(time.perf_counter() - began, 2)
        time.sleep(AFTERWARDS_S)

    burden = bystander.beside(work)
    return {"change": name, **burden._asdict(), **found}


def measure(top: Path, jobs: int, rows: int, pattern: str) -> list[dict[str, Any]]:
    """Return what each change has cost."""
    data_dir, found = top / "lab", []
    samples = make(data_dir, jobs)
    samples["tasks"] = min(rows // 10, 100_000)
    with daemon(data_dir, **listening()) as host:
        _add_originals(Person(host, samples["tokens"]["ada"]), samples)
    _add_rows(data_dir / "state.db", samples, rows)

    def wait_for_deletions() -> None:
        sql = "SELECT count(*) = 0 FROM deferred_deletions"
        wait_for("all rows are deleted", lambda: first_value(data_dir, sql), deadline_s=3_600)

    with daemon(data_dir, **listening()) as host:
        ada, bob, admin = (Person(host, samples["tokens"][e]) for e in ("ada", "bob", "admin"))
        bystander = Bystander(bob)
        changes = [*_changes(ada, admin, samples, top, rows)]
        for name, change in [*changes, ("the rest of all deletions", wait_for_deletions)]:
            if re.search(pattern, name):
                found.append(_beside(bystander, name, change))
                print(*found[-1].values(), sep="\t", file=sys.stderr)
    return found


def main() -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--jobs", type=int, default=20_000)
    parser.add_argument("--rows", type=int, default=1_000_000)
    parser.add_argument("--only", default="", help="time the changes whose names match")
    parser.add_argument("--all", action="store_true", help="print every change, not only the worst")
    options = parser.parse_args()
    CACHE.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=CACHE) as scratch:
        rows = measure(Path(scratch), options.jobs, options.rows, options.only)
    figures: dict[str, Any] = {"jobs": options.jobs, "rows": options.rows, "changes": len(rows)}
    figures["refused"] = [row for row in rows if "refused" in row]
    for figure, target in TARGETS.items():
        ordered = sorted(rows, key=lambda row: -row[figure])
        above = sum(row[figure] > target for row in rows)
        figures[figure] = {"target": target, "above": above, "worst": ordered[:WORST]}
    report("old_lab_writes", figures | ({"all": rows} if options.all else {}))


if __name__ == "__main__":
    main()
