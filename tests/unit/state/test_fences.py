"""The state lets work that was given up commit nothing."""

import pytest

import hostd
from hostd.errors import ConflictError
from hostd.fs.saving.merging import Merge
from hostd.model.conflicts import VolumeAuthor
from hostd.runtime.saving.sources.volume_layer import commit_late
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
    """It begins with a commit of ct-old that has a first model."""

    def __init__(self, host):
        self.host = host
        self.store = host.parts.store
        self.handle = hostd.Volume.from_name("v", create_if_missing=True)
        self.id = self.handle.object_id
        self.commit("ct-old", model("first", 1), folder())

    def propose(self, *commands):
        for command in commands:
            self.host.do(self.store.propose(command))

    def commit(self, container, own, seen=None):
        merge = Merge(own, seen or model("first", 1))
        author = VolumeAuthor(container_id=container)
        self.host.do(commit_late(self.host.parts.volumes, self.id, merge, author))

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
def test_all_files_of_work_that_was_given_up_become_conflicts(volume, way):
    volume.propose(*WAYS[way])
    volume.commit("ct-old", folder(model=file("stale", 9), notes=file("own", 9)))
    volume.commit("ct-new", model("final", 2))
    assert volume.files() == {"model": "final"}
    assert volume.conflicts() == [("late", "model", "ct-old"), ("late", "notes", "ct-old")]


def test_an_input_that_counts_again_commits_as_any_other(volume):
    lifted = RecordAttempts(at_us=2, fences=(Fence("ct-old", 7, is_lifted=True),))
    volume.propose(FENCED_INPUT, lifted)
    volume.commit("ct-old", model("last", 3))
    assert volume.files() == {"model": "last"}


def writer_in(state, *fences):
    row = Writer("ct-old", "ho-2", "ct-old", "fu-1", state)
    return RecordAttempts(at_us=1, writers=(row,), fences=fences)


@pytest.mark.parametrize(("fences", "kept"), [((), "last"), ((Fence("ct-old"),), "first")])
def test_a_suspended_commit_waits_for_the_leaders_decision(volume, monkeypatch, fences, kept):
    restraint_of = volume.store.fences.restraint_of

    async def decide_meanwhile(container_id):
        answer = await restraint_of(container_id)
        await volume.store.propose(writer_in("active", *fences))
        return answer

    monkeypatch.setattr(volume.store.fences, "restraint_of", decide_meanwhile)
    monkeypatch.setattr(volumes, "SUSPENDED_POLL_S", 0)
    volume.propose(writer_in("suspended"))
    volume.commit("ct-old", model("last", 3))
    assert volume.files() == {"model": kept}


def test_without_a_decision_a_commit_and_a_reload_fail(own, volume, monkeypatch):
    monkeypatch.setattr(volumes, "SUSPENDED_WAIT_S", 0)
    volume.propose(writer_in("suspended"))
    with pytest.raises(ConflictError, match="does not know yet"):
        volume.commit("ct-old", model("stale", 3))
    assert volume.files() == {"model": "first"}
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
