"""The state keeps work that was given up from replacing what others have written since."""

import pytest

import hostd
from hostd.errors import ConflictError
from hostd.fs.saving.merging import Merge
from hostd.fs.tree import whiteout
from hostd.model.conflicts import VolumeAuthor
from hostd.runtime.volumes import volumes
from hostd.store.files.fences import Fence, Writer
from hostd.store.files.live_volumes import ClaimLiveVolume, Place, PlaceVolume
from hostd.store.work.attempts import AttemptRow, EndAttempts, RecordAttempts
from hostd.store.work.jobs import AttemptEnd, ReportJobAttempts
from tests.support.layers import file, folder

LOST = ReportJobAttempts(at_us=1, ends=(AttemptEnd("ct-old", 1, "lost"),))
INPUT = RecordAttempts(at_us=1, attempts=(AttemptRow("fc-1", 0, 7, "ho-2", "ct-old", 1, 1),))
FENCED_INPUT = RecordAttempts(at_us=1, fences=(Fence("ct-old", 7),))
WAYS = {
    "a lost attempt": [LOST],
    "an input that was given up": [FENCED_INPUT],
    "a lost host": [INPUT, EndAttempts(at_us=2, host_id="ho-2", outcome="lost", reason="")],
}


def model(text, at_ns):
    return folder(model=file(text, at_ns))


class Volume:
    """It begins with a draft of ct-old that has a first model."""

    def __init__(self, host):
        self.host = host
        self.store = host.parts.store
        self.handle = hostd.Volume.from_name("v", create_if_missing=True)
        self.id = self.handle.object_id
        self.commit("ct-old", model("first", 1), folder(), is_draft=True)

    def propose(self, *commands):
        for command in commands:
            self.host.do(self.store.propose(command))

    def commit(self, container, own, seen=None, **options):
        merge = Merge(own, seen or model("first", 1))
        author = VolumeAuthor(container_id=container)
        self.host.do(self.host.parts.volumes.change(self.id, merge, author=author, **options))

    def files(self):
        paths = (each.path for each in self.handle.listdir("/"))
        return {path: b"".join(self.handle.read_file(path)).decode() for path in paths}

    def conflicts(self):
        found = self.host.do(self.store.conflicts.after(0, limit=99))
        return [(each.kind, each.path, each.written_by.container_id) for each in found]


@pytest.fixture
def volume(own):
    return Volume(own)


@pytest.mark.parametrize("way", WAYS)
def test_a_stale_file_becomes_a_conflict_although_its_time_is_later(volume, way):
    volume.propose(*WAYS[way])
    volume.commit("ct-new", model("final", 2))
    volume.commit("ct-old", folder(model=file("stale", 9), notes=file("own", 9)))
    assert volume.files() == {"model": "final", "notes": "own"}
    assert volume.conflicts() == [("late", "model", "ct-old")]


@pytest.mark.parametrize("final", ["final", "first"])
@pytest.mark.parametrize("change", [whiteout(), folder(part=file("x", 9)), file("stale", 9)])
def test_no_change_touches_a_file_that_was_written_since(volume, final, change):
    volume.propose(LOST)
    volume.commit("ct-new", model(final, 2))
    volume.commit("ct-old", folder(model=change))
    assert volume.files() == {"model": final}


def test_an_equal_file_does_not_open_the_way_for_the_next_commit(volume):
    volume.propose(LOST)
    volume.commit("ct-new", folder(best=file("epoch 5", 2)))
    volume.commit("ct-old", folder(best=file("epoch 5", 3)))
    volume.commit("ct-old", folder(best=file("epoch 6", 4)), folder(best=file("epoch 5", 3)))
    assert volume.files()["best"] == "epoch 5"


def test_a_file_that_was_deleted_since_does_not_come_back(volume):
    volume.propose(LOST)
    volume.commit("ct-new", folder(model=whiteout()))
    volume.commit("ct-old", model("stale", 9))
    assert volume.files() == {}
    assert volume.conflicts() == [("late", "model", "ct-old")]


def test_a_file_that_yields_to_its_writers_unnoted_commit_is_kept(volume):
    volume.propose(LOST)
    volume.commit("ct-old", model("second", 2), folder(), may_repeat=True)
    assert volume.conflicts() == [("late", "model", "ct-old")]


def test_the_draft_before_a_late_commit_stays(own, volume):
    volume.propose(LOST)
    volume.commit("ct-old", model("", 2))
    assert [each.size_bytes for each in own.do(volume.store.volumes.versions(volume.id))] == [0, 5]


def test_an_input_that_counts_again_commits_as_any_other(volume):
    lifted = RecordAttempts(at_us=2, fences=(Fence("ct-old", 7, is_lifted=True),))
    volume.propose(FENCED_INPUT, lifted)
    volume.commit("ct-new", model("other", 2))
    volume.commit("ct-old", model("last", 3))
    assert volume.files() == {"model": "last"}


def writer_in(state, *fences):
    row = Writer("ct-old", "ho-2", "ct-old", "fu-1", state)
    return RecordAttempts(at_us=1, writers=(row,), fences=fences)


@pytest.mark.parametrize(("fences", "kept"), [((), "last"), ((Fence("ct-old"),), "other")])
def test_a_suspended_commit_waits_for_the_leaders_decision(volume, monkeypatch, fences, kept):
    restraint_of = volume.store.fences.restraint_of

    async def decide_meanwhile(container_id):
        answer = await restraint_of(container_id)
        await volume.store.propose(writer_in("active", *fences))
        return answer

    monkeypatch.setattr(volume.store.fences, "restraint_of", decide_meanwhile)
    monkeypatch.setattr(volumes, "SUSPENDED_POLL_S", 0)
    volume.propose(writer_in("suspended"))
    volume.commit("ct-new", model("other", 2))
    volume.commit("ct-old", model("last", 3))
    assert volume.files() == {"model": kept}


def test_without_a_decision_a_commit_yields_and_a_reload_fails(own, volume, monkeypatch):
    monkeypatch.setattr(volumes, "SUSPENDED_WAIT_S", 0)
    volume.propose(writer_in("suspended"))
    volume.commit("ct-new", model("final", 2))
    volume.commit("ct-old", model("stale", 3))
    assert volume.files() == {"model": "final"}
    with pytest.raises(ConflictError, match="has not heard"):
        own.do(own.parts.volumes.newest_for("ct-old", volume.id))
    volume.propose(writer_in("ended"))
    assert own.do(volume.store.fences.writers()) == []


def test_work_that_was_given_up_gets_no_newer_view(own, volume):
    volume.propose(LOST)
    with pytest.raises(ConflictError, match="was given up"):
        own.do(own.parts.volumes.newest_for("ct-old", volume.id))


@pytest.mark.parametrize(("host_id", "has_ended"), [("ho-1", False), ("ho-2", True)])
def test_a_lost_attempt_loses_its_claim_on_another_hosts_live_volume(
    own, volume, host_id, has_ended
):
    place = Place(host_id="ho-1", is_one_host=False, is_shared=True)
    volume.propose(PlaceVolume(at_us=1, volume_id=volume.id, epoch=0, place=place))
    claim = ClaimLiveVolume(
        at_us=1,
        volume_id=volume.id,
        epoch=own.do(volume.store.live_volumes.get(volume.id)).epoch,
        is_shared=True,
        container_id="ct-old",
        host_id=host_id,
        title="job",
        writes=True,
    )
    volume.propose(claim, LOST)
    claims = own.do(volume.store.live_volumes.get(volume.id)).claims
    assert [each.has_ended for each in claims] == [has_ended]
