"""The pool deletes a large layer, and a small one starts no process."""

import threading
import time
from functools import partial

import pytest

from hostd.fs import CAS
from hostd.fs.saving import removing
from hostd.fs.saving.removing import POOLED_ENTRIES_MIN, Janitor
from tests.support.pool_use import record_kinds


@pytest.fixture
def janitor(tmp_path_factory):
    return Janitor(CAS(tmp_path_factory.mktemp("cas")))


@pytest.mark.parametrize(
    ("links", "expected"), [(10, set()), (POOLED_ENTRIES_MIN, {"deleting a layer"})]
)
def test_a_layer_goes_and_the_targets_of_its_links_stay(
    janitor, tmp_path, monkeypatch, links, expected
):
    monkeypatch.setattr(removing, "CLOSING_S", 600)
    kinds = record_kinds(monkeypatch)
    (tmp_path / "outside").mkdir()
    (tmp_path / "outside/file").touch()
    (tmp_path / "layer/upper").mkdir(parents=True)
    for number in range(links):
        (tmp_path / f"layer/upper/{number}").symlink_to(tmp_path / "outside")

    janitor.remove_later(tmp_path / "layer")
    janitor.close()

    assert sorted(each.name for each in tmp_path.rglob("*")) == ["file", "outside"]
    assert kinds == expected


def test_a_stop_does_not_wait_for_a_long_deletion(janitor, tmp_path, monkeypatch):
    def submit_endless(_, lane, submit=removing.POOL.submit):
        tasks.append(submit(partial(time.sleep, 3_600), lane))
        has_begun.set()
        return tasks[0]

    tasks, has_begun = [], threading.Event()
    monkeypatch.setattr(removing.POOL, "submit", submit_endless)
    monkeypatch.setattr(removing, "POOLED_ENTRIES_MIN", 1)
    monkeypatch.setattr(removing, "CLOSING_S", 0)
    (tmp_path / "layer/upper/left").mkdir(parents=True)
    janitor.remove_later(tmp_path / "layer")
    assert has_begun.wait(60)

    janitor.close()

    assert tasks[0].is_cancelled
    assert (tmp_path / "layer/upper/left").exists()
