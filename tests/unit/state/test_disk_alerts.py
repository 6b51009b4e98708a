"""Who hears of disks that stall or fail, and of files that a host cannot save."""

from types import SimpleNamespace

import pytest

import hostd
from hostd.control.hosts.conditions import LASTING_S, ConditionAlerts
from hostd.control.notify.file_alerts import FileAlerts
from hostd.control.storage.saves import check_host_saved
from hostd.errors import ConflictError
from hostd.model.health import Condition
from hostd.model.saves import SaveState, SaveSubject
from hostd.store import RecordHost
from hostd.store.files.saves import ReportSaves
from hostd.store.notifications import SetNotifyDefault

TARGET = "a@b.example"


@pytest.fixture
def store(own):
    for person in ("root", "ada"):
        own.do(own.parts.store.propose(SetNotifyDefault(at_us=1, owner=person, targets=(TARGET,))))
    return own.parts.store


def messages(own, person):
    due = own.do(own.parts.store.notifications.due(person, TARGET, 2**62, limit=9))
    return [event.reason for _, event in due]


@pytest.mark.parametrize(
    ("error", "age_s", "count"), [("", -3_600, 0), ("", LASTING_S, 1), ("I/O error", -3_600, 1)]
)
def test_admin_hears_once_of_an_error_or_a_lasting_stall(own, store, error, age_s, count):
    since_us = own.clock.wall_us() - round(age_s * 1e6)
    condition = Condition(part="added_disk", path="/mnt/b", since_us=since_us, error=error)
    cluster = SimpleNamespace(hosts={}, conditions={"ho-2": (condition,)})
    for _ in range(2):  # Each stands for a new leader.
        own.do(ConditionAlerts(store, own.clock, own.parts.history, cluster).check())
    assert ["the added disk /mnt/b" in each for each in messages(own, "root")] == [True] * count


@pytest.fixture
def unsaved(own, store):
    volume_id = hostd.Volume.from_name("v", create_if_missing=True).object_id
    subject = SaveSubject(key="k", kind="volume", id=volume_id, owner="ada", title="function f")
    state = SaveState(subject=subject, host="gpu2", since_us=1, problem="no room", is_last=True)
    own.do(store.propose(RecordHost(at_us=1, id="ho-2", name="gpu2", member="")))
    own.do(store.propose(ReportSaves(at_us=1, host_id="ho-2", states=(state,))))


def test_owner_and_admin_hear_once_of_unsaved_files(own, store, unsaved):
    for _ in range(2):
        own.do(FileAlerts(store, own.clock, own.parts.history).check())
    for person in ("ada", "root"):
        assert ["no room" in each for each in messages(own, person)] == [True]


def test_host_with_the_only_copy_of_last_files_may_not_go(own, store, unsaved):
    with pytest.raises(ConflictError, match="no room"):
        own.do(check_host_saved(store, "ho-2", "or force it"))
