"""A run keeps its log and its table when another host becomes the leader."""

import json
import shutil
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from hostd.control.hosts.past import LATEST
from tests.cluster.lab import wait_for
from tests.support.small_lab import SmallLab

pytestmark = [pytest.mark.root, pytest.mark.cluster, pytest.mark.long]

PROGRAM = Path(__file__).parents[1] / "integration/e2e/programs/nested_run.py"


@pytest.fixture(scope="module")
def lab():
    with SmallLab(3, has_base_image=True) as made:
        made.wait_safe()
        shutil.copy(PROGRAM, made.work)
        made.ctl("deploy", PROGRAM.name)
        yield made


def spawn(lab, function, *args):
    return lab.api("POST", f"/call/main/nested-run/{function}", {"args": args, "wait_s": 0})["id"]


def kill_leader(lab):
    """Kill the leader's daemon, and start it again when another host leads."""
    before = lab.leader()
    before.kill9()
    lab.leader()
    before.start()
    lab.wait_safe()


def is_recorded(host, call):
    with closing(sqlite3.connect(f"file:{host.data_dir}/history.db?mode=ro", uri=True)) as history:
        return history.execute("SELECT 1 FROM calls WHERE id = ?", (call,)).fetchone()


def rows_of(lab, call):
    rows = lab.api("GET", f"/calls/{call}/run")["rows"]
    return [(each["function"], each["calls"], each["state"]) for each in rows]


def test_a_run_with_more_calls_than_a_new_leader_copies_is_whole(lab):
    count = LATEST + 50
    call = spawn(lab, "many", count)
    checked = (f"[check] checked many {part}" for part in range(count))
    whole = ["[extract] extracted first", *checked]
    assert lab.ctl("logs", "-f", "--tail", 10_000, call).splitlines() == whole
    kill_leader(lab)
    assert lab.ctl("logs", "--tail", 10_000, call).splitlines() == whole
    assert rows_of(lab, call) == [
        ("many", 1, "succeeded"),
        ("extract", 1, "succeeded"),
        ("check", count, "succeeded"),
    ]
    first = json.loads(lab.ctl("logs", "--grep", "first", "-o", "jsonl", call))["call_id"]
    assert lab.ctl("logs", first) == "extracted first\n"


def test_a_run_that_outlives_its_leader_is_whole(lab):
    call = spawn(lab, "held", "gate")
    wait_for("its nested calls", lambda: "extracted before" in lab.ctl("logs", call))
    before = json.loads(lab.ctl("logs", "--grep", "holding", "-o", "jsonl", call))["call_id"]
    wait_for("its record", lambda: is_recorded(lab.leader(), before))
    kill_leader(lab)
    spawn(lab, "release", "gate")
    wait_for("its end", lambda: lab.api("GET", f"/calls/{call}")["state"] == "succeeded")
    shown = lab.ctl("logs", call).splitlines()  # It may also say that the input waits for a host.
    assert [line for line in shown if "the input " not in line] == [
        "[hold] holding",
        "[extract] extracted before",
        "[extract] extracted after",
        "[hold] released",
        "over",
    ]
    assert rows_of(lab, call) == [
        (function, 1, "succeeded") for function in ("held", "hold", "extract", "extract")
    ]
    # Without a record of the interrupted call, only operators could read its lines.
    assert lab.api("GET", f"/calls/{before}")["parent"] == f"{call}:0"
