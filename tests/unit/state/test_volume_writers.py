"""An order to stop keeps a writer from replacing what others have written since that order."""

import io

import pytest

import hostd
from hostd.errors import ConflictError
from hostd.fs.saving.merging import Merge
from hostd.fs.tree import whiteout
from hostd.model.conflicts import VolumeAuthor
from hostd.store.files.volume_writers import ChangeWriters, WriterChange
from tests.support.layers import file, folder

SEEN = folder(model=file("first", 1))


class Volume:
    """It has a first model, which the open writer ct-old has seen."""

    def __init__(self, host):
        self.host, self.store = host, host.parts.store
        self.handle = hostd.Volume.from_name("v", create_if_missing=True)
        self.id = self.handle.object_id
        self.commit("ct-first", SEEN, folder())
        self.change(WriterChange("ct-old", "open", "ho-2", "job old", (self.id,)))

    def change(self, *changes):
        self.host.do(self.store.propose(ChangeWriters(at_us=1, changes=changes)))

    def note(self, *events):
        self.change(*(WriterChange("ct-old", each) for each in events))

    def commit(self, container, own, seen=SEEN, **options):
        author = VolumeAuthor(container_id=container)
        writer = self.host.parts.volumes
        self.host.do(writer.change(self.id, Merge(own, seen), author=author, **options))

    def files(self):
        paths = (each.path for each in self.handle.listdir("/"))
        return {path: b"".join(self.handle.read_file(path)).decode() for path in paths}

    def conflicts(self):
        found = self.host.do(self.store.conflicts.after(0, limit=99))
        return [(each.kind, each.path, each.written_by.container_id) for each in found]


@pytest.fixture
def volume(own):
    return Volume(own)


@pytest.mark.parametrize("order", ["stop", "cancel", "missed"])
def test_a_file_from_after_the_order_stays_and_the_other_changes_count(volume, order):
    volume.note(order)
    volume.commit("ct-new", folder(model=file("final", 2)))
    volume.commit("ct-old", folder(model=file("stale", 9), notes=file("own", 9)))
    assert volume.files() == {"model": "final", "notes": "own"}
    assert volume.conflicts() == [("late", "model", "ct-old")]


@pytest.mark.parametrize("change", [whiteout(), folder(part=file("x", 9)), file("stale", 9)])
def test_no_change_touches_a_clients_file_from_after_the_order(volume, change):
    volume.note("stop")
    with volume.handle.batch_upload(force=True) as batch:
        batch.put_file(io.BytesIO(b"final"), "model")
    volume.commit("ct-old", folder(model=change))
    assert volume.files() == {"model": "final"}


def test_a_file_that_was_deleted_after_the_order_does_not_come_back(volume):
    volume.note("stop")
    volume.handle.remove_file("model")
    volume.commit("ct-old", folder(model=file("stale", 9)))
    assert volume.files() == {}


def test_a_checkpoint_replaces_an_unseen_file_from_before_the_order(volume):
    volume.commit("ct-other", folder(model=file("older", 2)))
    volume.note("stop")
    volume.commit("ct-other", folder(log=file("newer", 3)), is_draft=True)
    volume.commit("ct-old", folder(model=file("checkpoint", 9)))
    assert volume.files() == {"model": "checkpoint", "log": "newer"}
    assert volume.conflicts() == [("replaced", "model", "ct-other")]


def test_a_stopped_writer_replaces_its_own_checkpoint(volume):
    volume.note("stop")
    volume.commit("ct-other", folder(log=file("newer", 2)))
    first = folder(model=file("checkpoint 1", 3))
    volume.commit("ct-old", first)
    volume.commit("ct-old", folder(model=file("checkpoint 2", 4)), first)
    assert volume.files()["model"] == "checkpoint 2"
    assert volume.conflicts() == []


def test_a_second_order_does_not_move_the_fence(volume):
    volume.note("stop")
    volume.commit("ct-new", folder(model=file("final", 2)))
    volume.note("stop")
    volume.commit("ct-other", folder(log=file("newer", 3)))
    volume.commit("ct-old", folder(model=file("stale", 9)))
    assert volume.files()["model"] == "final"


@pytest.mark.parametrize(
    ("events", "model"),
    [
        (("cancel_ended", "lifted"), "later"),
        (("lifted",), "final"),
        (("cancel_ended", "cancel", "lifted"), "final"),
        (("stop", "cancel_ended", "lifted"), "final"),
    ],
)
def test_only_the_fence_of_a_cancelled_input_that_has_ended_is_lifted(volume, events, model):
    volume.note("cancel")
    volume.commit("ct-new", folder(model=file("final", 2)))
    volume.note(*events)
    volume.commit("ct-old", folder(model=file("later", 9)))
    assert volume.files()["model"] == model


def test_a_stopped_writer_gets_no_view_of_newer_files(volume):
    writer = volume.host.parts.volumes
    volume.note("stop")
    assert volume.host.do(writer.newest_for("ct-old", volume.id))[0] == 1
    volume.commit("ct-new", folder(model=file("final", 2)))
    with pytest.raises(ConflictError, match="is being stopped"):
        volume.host.do(writer.newest_for("ct-old", volume.id))
