"""Lists of jobs equal those of a plain search, and cost the same behind a longer history."""

import asyncio
import json
import random
from itertools import product

import pytest

from hostd.store.work import job_pages
from hostd.store.work.job_pages import JobPages, JobPeriod
from hostd.store.work.job_records import JobRecords
from hostd.store.work.job_search import JobSearch
from tests.support.counted_reads import Counting, state

NAMES, OWNERS = ("train", "Train-2", "eval", "Übung [1]", "50%_a\\b"), ("ada", "bob", "")
ENDS = ("succeeded", "failed", "cancelled")
INSERT = """INSERT INTO jobs VALUES (NULL, :id, :name, :owner, 'main', :submitted,
'{"image_id": "im-1"}', '{}', '[]', '', :state, 0, 0, 1, 0, 0, 0, :ended, '', NULL, NULL, :counts)"""


def add(db, number, name, owner, state, submitted, ended):
    job = {"id": f"fc-{number:026}", "name": name, "owner": owner, "state": state}
    job |= {"submitted": submitted, "ended": ended, "counts": json.dumps({state: 1})}
    db.execute(INSERT, job)


@pytest.fixture(params=range(2))
def db(request):
    """A state whose jobs were added, ended, rerun and deleted at random."""
    db, dice = state(), random.Random(request.param)
    for number in range(1, 300):
        now = number * 1_000
        ended = dice.choice((0, now + dice.randrange(10 ** dice.randrange(1, 7))))
        end = dice.choice(ENDS) if ended else "queued"
        add(db, number, dice.choice(NAMES), dice.choice(OWNERS), end, now, ended)
        other = dice.randrange(1, number + 1)
        change = "UPDATE jobs SET state = ?1, ended_at_us = ?2, counts = json_object(?1, 1)"
        match dice.randrange(6):
            case 0:
                db.execute("DELETE FROM jobs WHERE number = ?", (other,))
            case 1:
                db.execute(f"{change} WHERE number = ?3", ("queued", 0, other))
            case 2 | 3:
                db.execute(f"{change} WHERE number = ?3", (dice.choice(ENDS), now + 1, other))
    return db


def everything(db):
    return asyncio.run(
        JobPages(Counting(db, every=10_000)).page(
            JobPeriod(since_us=0, until_us=10**9), first_number=0, limit=999
        )
    )


def search(reader, owner=None, name=None, text="", state="", limit=5):
    wanted = {"owner": owner, "name": name, "text": text, "state": state, "limit": limit}
    rows, total = asyncio.run(JobSearch(reader).ended(**wanted))
    return [row.number for row in rows], total


def test_a_search_gives_the_latest_jobs_and_their_total(db):
    ended = [row for row in everything(db) if row.status.ended_at_us]
    ended.sort(key=lambda row: (-row.status.ended_at_us, -row.number))
    texts = ("", "TRAIN", "n-", "bo", "a", "b", "nowhere", "üB", "ÜBUNG [1]", "ü*", "%", "_", "\\")
    for wanted in product((None, "ada", ""), (None, "eval"), texts, ("", "failed"), (0, 3, 500)):
        owner, name, text, end, limit = wanted
        expected = [
            row.number
            for row in ended
            if owner in (None, row.owner)
            and name in (None, row.name)
            and end in ("", row.status.state)
            and any(text.lower() in each.lower() for each in (row.name, row.owner))
        ]
        assert search(Counting(db, every=10_000), *wanted) == (expected[:limit], len(expected)), (
            wanted
        )


def test_a_job_is_found_by_a_piece_of_its_id():
    db = state()
    add(db, 123456, "train", "ada", "failed", 1, 2)
    add(db, 123457, "train", "ada", "queued", 1, 0)
    for text in (f"fc-{123456:026}", "FC-0000", "012345"):
        assert search(Counting(db, every=10_000), text=text) == ([1], 1)
    assert search(Counting(db, every=10_000), text="012345", owner="bob") == ([], 0)


def test_the_summary_of_names_is_right(db):
    plain = "SELECT name, count(*), max(ended_at_us) FROM jobs WHERE ended_at_us GROUP BY name"
    assert sorted(db.execute("SELECT * FROM ended_job_names")) == sorted(db.execute(plain))


@pytest.mark.parametrize("text", ["nowhere", "run", "ada"])
def test_a_text_is_compared_with_a_name_once_however_many_people_use_it(text):
    steps = []
    for people in (1, 10):
        db = state()
        for number, (name, person) in enumerate(product(range(300), range(people)), 1):
            add(db, number, f"run-{name}", f"ada{person}", "failed", number, number + 1)
        search(reader := Counting(db), text=text)
        steps.append(reader.steps)
    assert steps[1] < 2 * steps[0]


def test_the_counts_of_all_jobs_are_right(db):
    expected = db.execute("SELECT owner, state, count(*) FROM jobs GROUP BY 1, 2").fetchall()
    assert sorted(asyncio.run(JobSearch(Counting(db, every=10_000)).counts())) == expected


@pytest.mark.parametrize("sorted_max", [1, 60, 1_000])
def test_the_pages_of_a_period_have_each_of_its_jobs_once(db, monkeypatch, sorted_max):
    jobs, pages = everything(db), JobPages(Counting(db, every=10_000))
    assert len(jobs) == db.execute("SELECT count(*) FROM jobs").fetchone()[0]
    monkeypatch.setattr(job_pages, "SORTED_MAX", sorted_max)
    periods = ((0, 10**9), (50_000, 60_000), (290_000, 10**9))
    for (since, until), owners, names, ends in product(
        periods, ((), ("ada",)), ((), ("eval", "train")), ((), ("failed",))
    ):
        period = JobPeriod(
            since_us=since, until_us=until, owners=owners, names=names, task_states=ends
        )
        found = [0]
        while page := asyncio.run(pages.page(period, first_number=found[-1] + 1, limit=40)):
            found += [row.number for row in page]
        assert found[1:] == [
            row.number
            for row in jobs
            if row.submitted_at_us <= until
            and row.owner in (owners or OWNERS)
            and row.name in (names or NAMES)
            and not 0 < row.status.ended_at_us < since
            and row.status.state in ("queued", *(ends or ENDS))
        ], period


def history(size):
    """Return a state in which only the first few jobs have failed, or have the name rare."""
    db = state()
    for number in range(1, size):
        name, end = ("rare", "failed") if number < 9 else ("train", "succeeded")
        add(db, number, name, OWNERS[number % 2], end, number * 1_000, number * 1_000 + 500)
    return db


@pytest.fixture(scope="module")
def histories():
    return history(300), history(6_000)


@pytest.mark.parametrize(
    "wanted",
    [
        {},
        {"owner": "ada"},
        {"owner": "nobody"},
        {"state": "failed"},
        {"state": "failed", "owner": "ada"},
        {"name": "train"},
        {"name": "train", "state": "cancelled"},
        {"text": "rar"},
        {"text": "a"},
        {"text": "nowhere"},
        {"text": f"fc-{7:026}"},
    ],
    ids=str,
)
def test_a_search_costs_the_same_behind_a_longer_history(histories, wanted):
    short, long = map(Counting, histories)
    search(short, **wanted)
    search(long, **wanted)
    assert long.steps == short.steps


@pytest.mark.parametrize(
    "period",
    [
        JobPeriod(since_us=20_000, until_us=40_000),
        JobPeriod(since_us=20_000, until_us=40_000, owners=["ada"]),
        JobPeriod(since_us=0, until_us=10**12, names=["rare"]),
        JobPeriod(since_us=0, until_us=10**12, ids=[f"fc-{7:026}"]),
        JobPeriod(since_us=10**10, until_us=10**12),
    ],
)
def test_a_period_costs_the_same_whatever_has_come_after_it(histories, period):
    short, long = map(Counting, histories)
    for reader in (short, long):
        asyncio.run(JobPages(reader).page(period, first_number=0, limit=100))
    assert long.steps == short.steps


@pytest.mark.parametrize(
    "read",
    [
        lambda jobs: jobs.named("train", limit=5),
        lambda jobs: jobs.named("train", "ada", limit=5),
        lambda jobs: jobs.named("train", "nobody", limit=5),
        lambda jobs: jobs.meant_by_names("nobody", ["train", "rare"]),
        lambda jobs: jobs.meant_by_names("ada", ["train", "rare"]),
        lambda jobs: jobs.last_end_us("ada"),
        lambda jobs: jobs.search_open(owner="ada", text="", limit=5),
    ],
)
def test_finding_jobs_by_name_or_owner_costs_the_same_behind_a_longer_history(histories, read):
    short, long = map(Counting, histories)
    asyncio.run(read(JobRecords(short)))
    asyncio.run(read(JobRecords(long)))
    assert long.steps == short.steps


def test_the_readers_of_a_version_are_counted_once_for_each_job():
    db, dice = state(), random.Random(1)
    for number in range(300):
        row = f"ct-{number}", dice.choice("vw"), dice.choice("jklmn"), dice.choice("ih")
        db.execute("INSERT INTO job_volumes VALUES (?, ?, ?, ?, 0, '', 1, 0, 0, 0)", row)
        if dice.random() < 0.2:
            db.execute("DELETE FROM job_volumes WHERE job_id = ?", (dice.choice("jklmn"),))
        plain = "SELECT volume_id, image_id, count(DISTINCT job_id) FROM job_volumes GROUP BY 1, 2"
        assert db.execute("SELECT * FROM version_readers").fetchall() == [*db.execute(plain)]
