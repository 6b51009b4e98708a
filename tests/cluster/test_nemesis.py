"""Real clusters under load while hosts are killed, stopped, cut off, filled up and put out of time.

Nothing here judges by how long something took: the history of what clients saw decides. ``make soak``
runs the same for long, with new seeds.
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections import defaultdict
from collections.abc import Sequence
from pathlib import Path

import msgspec
import pytest

from tests.cluster.history import Event, entry_step, why_no_order, why_no_queue
from tests.cluster.lab import Lab, wait_for
from tests.cluster.nemesis import Nemesis, settle
from tests.daemon_process import ROOT

MINUTES = float(os.environ.get("HOSTD_SOAK_MINUTES", "0"))
pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.long]

SEED = int(os.environ.get("HOSTD_SOAK_SEED", "1"))
BOUNDED_S = 30.0
END_S = 600.0
"""For the last reads, through each host."""
DURING = {"dict", "lease", "queue", "spawn", "map", "deploy", "volume"}
AFTERWARDS = {"result", "file"}
"""What is asked during the faults and after them."""


@pytest.fixture(autouse=True)
def _leaves_nothing():
    """Daemons restart within tests; the lab ends them all, and what they started."""


def test_nothing_acknowledged_is_lost_or_seen_twice(lab: Lab, tmp_path: Path) -> None:
    assert problems(history_under_faults(lab, SEED, tmp_path)) == []


@pytest.mark.parametrize("lab", [5], indirect=True)
def test_nor_with_five_hosts_of_which_two_fail_at_once(lab: Lab, tmp_path: Path) -> None:
    assert problems(history_under_faults(lab, SEED + 1, tmp_path)) == []


def history_under_faults(lab: Lab, seed: int, tmp_path: Path) -> list[Event]:
    """What clients saw during the faults, and when they read everything afterwards."""
    history = tmp_path / "history.jsonl"
    lab.wait_safe()
    environ = {k: v for k, v in os.environ.items() if not k.startswith("HOSTD_")}
    load = subprocess.Popen(
        [*lab.outside, sys.executable, "-m", "tests.cluster.load", str(seed), str(history)],
        cwd=ROOT,
        env={**environ, **lab.access()},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    )
    nemesis = Nemesis(lab, seed)
    try:
        assert load.stdout is not None
        assert load.stdout.readline() == b"ready\n"
        nemesis.run(MINUTES * 60 or BOUNDED_S)
        settle(lab)
        # Not all of them need have come through while hosts were away, on a slow machine least.
        wait_for(
            "an answer to each kind of question",
            lambda: answered(events_of(history)) >= DURING,
            deadline_s=END_S,
        )
        load.communicate(timeout=END_S)
    finally:
        load.kill()
        load.communicate()
        # For who has to find out what went wrong: beside the history, in pytest's folder.
        (tmp_path / "faults").write_text("\n".join([f"seed {seed}", *nemesis.done]))
        for host in lab.hosts:
            (tmp_path / f"{host.data_dir.name}.log").write_text(host.log_path.read_text())
    assert load.returncode == 0
    return events_of(history)


def events_of(history: Path) -> list[Event]:
    """As far as it is written."""
    whole = history.read_bytes().rpartition(b"\n")[0]
    return [msgspec.json.decode(line, type=Event) for line in whole.splitlines()]


def answered(events: Sequence[Event]) -> set[str]:
    """What was asked with success."""
    return {event.subject for event in events if event.end is not None}


def problems(events: Sequence[Event]) -> list[str]:
    """What no faultless cluster would have answered."""
    found = [f"{event}" for event in events if event.error.startswith("internal")]
    by_key = defaultdict(list)
    for event in events:
        if event.subject in ("dict", "lease", "deploy"):
            by_key[event.subject, event.key].append(event)
    found += [
        f"{key}: {why}" for key, all_ in by_key.items() if (why := why_no_order(all_, entry_step))
    ]
    if why := why_no_queue([event for event in events if event.subject == "queue"]):
        found.append(why)
    found += [f"{event}" for event in events if event.subject == "map" and event.answer is False]
    for event in events:
        # After the faults every read must succeed.
        if event.subject == "result" and event.answer != [event.value**2]:
            found.append(f"{event}")
        if event.subject == "file" and event.answer != event.value:
            found.append(f"{event}")
    missing = DURING | AFTERWARDS
    return found + [f"no answer to any {subject}" for subject in missing - answered(events)]
