"""Real clusters under load while hosts are killed, stopped, cut off, filled up and put out of time.

Nothing here judges by how long something took: the history of what clients saw decides. ``make soak``
runs the same for long, with new seeds.
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from pathlib import Path

import msgspec
import pytest

from tests.cluster.history import Event, why_no_order, why_no_queue
from tests.cluster.lab import Lab, wait_for
from tests.cluster.nemesis import Nemesis, settle
from tests.daemon_process import ROOT

MINUTES = float(os.environ.get("HOSTD_SOAK_MINUTES", "0"))
pytestmark = [pytest.mark.own_python, pytest.mark.cluster, pytest.mark.root, pytest.mark.long]

SEED = int(os.environ.get("HOSTD_SOAK_SEED", "1"))
SETS_CLOCKS = True
BOUNDED_S = 30.0
END_S = 600.0
"""For the last reads, through each host."""
DURING = {"dict", "lease", "queue", "spawn", "map", "deploy", "volume", "submit"}
AFTERWARDS = {"result", "file", "job", "runs"}
"""What is asked during the faults and after them."""


def test_nothing_acknowledged_is_lost_or_seen_twice(lab: Lab, tmp_path: Path) -> None:
    assert_faultless(*history_under_faults(lab, SEED, tmp_path))


@pytest.mark.parametrize("lab", [(5, "embedded")], indirect=True, ids=["5"])
def test_nor_with_five_hosts_of_which_two_fail_at_once(lab: Lab, tmp_path: Path) -> None:
    assert_faultless(*history_under_faults(lab, SEED + 1, tmp_path))


@pytest.mark.parametrize("lab", [(3, "etcd")], indirect=True, ids=["etcd"])
def test_nor_on_etcd_whose_members_fail_too(lab: Lab, tmp_path: Path) -> None:
    assert_faultless(*history_under_faults(lab, SEED + 2, tmp_path))


def assert_faultless(events: Sequence[Event], faults: Sequence[str]) -> None:
    """Prints the counts that ``make soak`` shows."""
    found = problems(events)
    jobs = sum(event.subject == "job" for event in events)
    unanswered = sum(event.end is None for event in events)
    print(f"\n{len(events):,} operations, {unanswered:,} of them without an answer")
    print(f"{jobs:,} jobs, {len(faults):,} faults")
    for kind, lines in found.items():
        print(f"{kind}: {len(lines)}")
    assert {kind: lines for kind, lines in found.items() if lines} == {}


def history_under_faults(lab: Lab, seed: int, tmp_path: Path) -> tuple[list[Event], list[str]]:
    """What clients saw during the faults and when they read everything afterwards, and the faults."""
    seconds = MINUTES * 60 or BOUNDED_S
    history = tmp_path / "history.jsonl"
    lab.wait_safe()
    environ = {k: v for k, v in os.environ.items() if not k.startswith("HOSTD_")}
    arguments = [str(each) for each in (seed, history, seconds, lab.shared)]
    load = subprocess.Popen(
        [*lab.outside, sys.executable, "-m", "tests.cluster.load", *arguments],
        cwd=ROOT,
        env={**environ, **lab.access()},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    )
    nemesis = Nemesis(lab, seed)
    try:
        assert load.stdout is not None
        assert load.stdout.readline() == b"ready\n"
        nemesis.run(seconds)
        settle(lab)
        assert nemesis.give_up_and_bring_back() == {"volume": "final", "directory": "final"}
        # Not all of them need have come through while hosts were away, on a slow machine least.
        wait_for(
            "an answer to each kind of question",
            lambda: answered(events_of(history)) >= DURING,
            deadline_s=END_S,
        )
        load.communicate(timeout=END_S + seconds / 4)
    finally:
        load.kill()
        load.communicate()
        # For who has to find out what went wrong: beside the history, in pytest's folder.
        (tmp_path / "faults").write_text("\n".join([f"seed {seed}", *nemesis.done]))
        for host in lab.hosts:
            (tmp_path / f"{host.data_dir.name}.log").write_text(host.log_path.read_text())
    assert load.returncode == 0
    return events_of(history), nemesis.done


def events_of(history: Path) -> list[Event]:
    """As far as it is written."""
    whole = history.read_bytes().rpartition(b"\n")[0]
    return [msgspec.json.decode(line, type=Event) for line in whole.splitlines()]


def answered(events: Sequence[Event]) -> set[str]:
    """What was asked with success."""
    return {event.subject for event in events if event.end is not None}


def problems(events: Sequence[Event]) -> dict[str, list[str]]:
    """What no faultless cluster would have answered, by its kind."""
    takes = Counter(each.answer for each in events if each.op == "take" and each.answer is not None)
    runs = [each for each in events if each.subject == "runs"]
    # A job runs once more if it was on the host that was given up. An unacknowledged one may have.
    allowed = defaultdict(lambda: 2)
    for each in events:
        if each.subject == "job" and each.answer:
            reasons = (reason for _, _, reason in each.answer["attempts"])
            allowed[each.key] = 1 + any("declared lost" in reason for reason in reasons)
    return {
        "lost": [f"{each}" for each in events if is_lost(each)],
        "doubled": [f"{value} was taken twice" for value, count in takes.items() if count > 1]
        + [f"{each}" for each in runs if each.answer.count("end") > allowed[each.key]],
        # No other fault lasts as long as a host's patience.
        "jobs restarted without need": [
            f"{each}" for each in runs if each.answer.count("start") > allowed[each.key]
        ],
        "otherwise wrong": list(wrong_answers(events)),
    }


def is_lost(event: Event) -> bool:
    """Whether this is a read after the faults that did not find what had been acknowledged."""
    match event.subject:
        case "result":
            return event.answer != [event.value**2]
        case "file":
            return event.answer != event.value
        case "job":
            found = event.answer or {}
            return (found.get("state"), found.get("files")) != ("succeeded", [event.key])
    return False


def wrong_answers(events: Sequence[Event]) -> Iterator[str]:
    """Errors of hostd itself, and answers that no order of the operations explains."""
    yield from (f"{event}" for event in events if event.error.startswith("internal"))
    by_key = defaultdict(list)
    for event in events:
        if event.subject in ("dict", "lease", "deploy"):
            by_key[event.subject, event.key].append(event)
    for key, all_ in by_key.items():
        if why := why_no_order(all_):
            yield f"{key}: {why}"
    if why := why_no_queue([event for event in events if event.subject == "queue"]):
        yield why
    yield from (f"{event}" for event in events if event.subject == "map" and event.answer is False)
    for subject in (DURING | AFTERWARDS) - answered(events):
        yield f"no answer to any {subject}"
