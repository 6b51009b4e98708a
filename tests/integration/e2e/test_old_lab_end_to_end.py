"""A lab with a long history: lists read little of it, and long answers come whole, page by page."""

import json
import re
import sqlite3
import subprocess
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import pytest

from benchmarks.old_lab import reads
from benchmarks.old_lab.make import Person, listening, make
from tests.daemon_process import DaemonProcess
from tests.support.databases import query

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(900)]

JOBS, TASKS, UNSTARTED = 30_000, 4_500, 500
MEASURES_ALL_CONTENT = re.compile(
    r"disk|/check|/copies|purgeable|/cas$|doctor|volume-usage|overlap"
)


def grow_array(db, job):
    """Give the sample array thousands of tasks, of which the last have never started."""
    terms = f"json_set(terms, '$.array', '0-{TASKS + UNSTARTED - 1}')"
    counts = json.dumps({"succeeded": TASKS, "cancelled": UNSTARTED})
    sql = f"UPDATE jobs SET terms = {terms}, counts = ?, is_cancelled = 1 WHERE id = ?"
    db.execute(sql, (counts, job))
    task = db.execute("SELECT * FROM job_tasks WHERE job_id = ?", (job,)).fetchone()
    attempt = db.execute("SELECT * FROM job_attempts WHERE job_id = ?", (job,)).fetchone()
    for position in range(3, TASKS):
        rows = {"job_tasks": (job, position, *task[2:])}
        rows["job_attempts"] = (f"ct-{position:026}", job, position, *attempt[3:])
        for table, row in rows.items():
            db.execute(f"INSERT INTO {table} VALUES ({', '.join('?' * len(row))})", row)


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    data_dir, slurm = tmp_path_factory.mktemp("data"), tmp_path_factory.mktemp("slurm")
    samples = make(data_dir, JOBS)
    with closing(sqlite3.connect(data_dir / "state.db")) as db, db:
        db.execute("UPDATE jobs SET owner = 'ada' WHERE number % 10")
        grow_array(db, samples["jobs"]["array"])
    with DaemonProcess(data_dir, **listening()) as host:
        host.hostctl("slurm", "install", str(slurm), check=True)
        ada = Person(host, samples["tokens"]["ada"])
        things = reads.things_of(ada, samples, JOBS)
        yield SimpleNamespace(host=host, ada=ada, slurm=slurm, things=things, samples=samples)


def sacct(lab, *words):
    command = [lab.slurm / "sacct", "-a", "-X", "-P", "-o", "JobID", *words]
    done = subprocess.run(command, env=lab.host.environ, capture_output=True, text=True, check=True)
    return done.stdout.split()


def stored(lab, sql):
    return [row[0] for row in query(lab.host.data_dir / "state.db", sql)]


def bytes_read(lab, read):
    """Return what the daemon reads from files for a request. Its loops only add to that."""
    counters = Path(f"/proc/{lab.host.process.pid}/io")
    found = []
    for _ in range(3):
        before = int(counters.read_text().split()[1])
        read()
        found.append(int(counters.read_text().split()[1]) - before)
    return min(found)


def test_no_list_or_search_reads_the_history(lab):
    share_bytes = (lab.host.data_dir / "state.db").stat().st_size // 20
    costs = {}
    for name, read in reads.routes(lab.ada, lab.things):
        if not MEASURES_ALL_CONTENT.search(name) and name != "GET /slurm/jobs":
            try:
                costs[name] = bytes_read(lab, read)
            except reads.RefusedError:
                continue
    assert len(costs) > 80
    assert {name: size for name, size in costs.items() if size > share_bytes} == {}


def test_sacct_lists_every_job_of_all_time_once_under_one_heading(lab):
    heading, *lines = sacct(lab, "-S", "2000-01-01")
    numbers = [int(line.partition("_")[0]) for line in lines]
    assert heading == "JobID"
    assert len(set(lines)) == len(lines)
    assert list(dict.fromkeys(numbers)) == stored(lab, "SELECT number FROM jobs ORDER BY 1")


def test_sacct_lists_the_jobs_of_one_old_day(lab):
    day = "-n", "-S", lab.things["day"], "-E", lab.things["next_day"]
    numbers = {line.partition("_")[0] for line in sacct(lab, *day)}
    assert len(numbers) in (1_000, 1_001)
    assert len(sacct(lab, *day, "-s", "FAILED")) in (50, 51)


def test_a_large_array_comes_whole_with_one_line_for_its_unstarted_tasks(lab):
    [number] = stored(lab, f"SELECT number FROM jobs WHERE id = '{lab.samples['jobs']['array']}'")
    expected = [f"{number}_{position}" for position in range(TASKS)]
    expected.append(f"{number}_[{TASKS}-{TASKS + UNSTARTED - 1}]")
    assert sacct(lab, "-n", "-j", str(number)) == expected
    assert sacct(lab, "-n", "-j", f"{number}_4000") == [f"{number}_4000"]


def test_the_preview_of_a_long_purge_has_all_its_jobs(lab):
    preview = lab.ada.run("job", "purge", "--older-than", "30m", "--dry-run", "-o", "json")
    old = stored(lab, f"SELECT id FROM jobs WHERE owner = 'ada' AND number <= {JOBS}")
    assert len(old) > 25_000
    assert sorted(each["id"] for each in json.loads(preview)["items"]) == sorted(old)
