"""The records of conflicts and of stale copies: who is told, what is kept, and for how long."""

import asyncio
import json
import subprocess
import sys

import pytest

import hostd
from hostd.control.notify.file_alerts import FileAlerts
from hostd.fs import directory, symlink, whiteout
from hostd.fs.saving.merging import Merge
from hostd.fs.tree import blob_file
from hostd.model.conflicts import VolumeAuthor
from hostd.model.workspaces import WorkspaceRequest
from hostd.runtime.volumes import volumes
from hostd.runtime.volumes.commit_record import LOST_MAX
from hostd.store.files.conflicts import CommitRecord
from hostd.store.files.workspaces import (
    CreateWorkspace,
    MoveWorkspace,
    SavedFiles,
    SaveStatus,
    SaveWorkspace,
)
from hostd.store.housekeeping import Housekeeper
from hostd.store.notifications import SetNotifyDefault
from hostd.store.volumes import VERSIONS_MAX
from hostd.workspace.file_warnings import STALE_S
from tests.support.layers import file, folder


class Volume:
    def __init__(self, host):
        self.host, self.store = host, host.parts.store
        self.id = hostd.Volume.from_name("v", create_if_missing=True).object_id

    def commit(self, who, own, seen=None, **options):
        author = VolumeAuthor(container_id=f"ct-{who}", title="function f", owner=who)
        merge = Merge(own, seen or folder())
        self.host.do(
            self.host.parts.volumes.merge(self.id, merge, CommitRecord(author=author), **options)
        )

    def parties(self):
        found = self.host.do(self.store.conflicts.after(0, limit=9_999))
        return [(each.path, each.written_by.owner, each.lost_to.owner) for each in found]


@pytest.fixture
def volume(own):
    return Volume(own)


def hostctl(*words):
    command = [sys.executable, "-m", "hostd.cli", *map(str, words)]
    return subprocess.run(
        command, capture_output=True, text=True, stdin=subprocess.DEVNULL, timeout=120
    )


def many(count, text, at_ns):
    return folder(**{str(number): file(text, at_ns) for number in range(count)})


def test_the_other_writer_is_found_after_its_version_is_gone_and_inside_a_large_commit(volume):
    volume.commit("ada", folder(d=many(100, "hers", 5)))
    volume.commit("eve", folder(d=folder(**{f"e{n}": file("x", 6) for n in range(100)})))
    for number in range(VERSIONS_MAX):
        volume.commit("eve", folder(**{f"f{number}": file("x", 5)}))
    volume.commit("bob", folder(d=folder(**{"7": file("his", 9)})))
    assert volume.parties() == [("d/7", "bob", "ada")]


def test_whoever_saves_a_file_unchanged_neither_sets_it_back_nor_becomes_its_author(volume):
    first, second = folder(table=file("one row", 1)), folder(table=file("two rows", 2))
    volume.commit("ada", first)
    volume.commit("bob", second, first)
    volume.commit("eve", folder(table=file("two rows", 3)), second)
    volume.commit("dan", folder(table=file("one row", 4)), first)
    assert b"".join(hostd.Volume.from_name("v").read_file("table")) == b"two rows"
    assert volume.parties() == [("table", "dan", "bob")]


def test_an_undecided_collision_keeps_only_its_latest_copy_and_notifies_nobody(own, volume):
    volume.commit("ada", folder(f=file("ada", 1)))
    for number in range(3):
        volume.commit("bob", folder(f=file(f"bob {number}", 2)), decides=False, kept=None)
    assert hostctl("volume", "conflicts", "v", "--get", "-").stdout == "bob 2"
    assert volume.parties() == []
    volume.commit("bob", folder(g=file("bob 2", 2)), decides=False, kept=None)
    assert own.do(volume.store.conflicts.images(volume.id)) == []


def test_a_refused_deletion_is_listed_and_has_nothing_to_fetch(volume, tmp_path):
    volume.commit("ada", folder(f=file("new", 2), g=file("new", 2)))
    seen = folder(f=file("old", 1), g=file("old", 1))
    volume.commit("bob", folder(f=whiteout(), g=file("bob", 3)), seen)
    assert "not deleted: ada's function f" in hostctl("volume", "conflicts", "v").stdout
    assert hostctl("volume", "conflicts", "v", "--get", tmp_path).returncode == 0
    assert [(e.name, e.read_text()) for e in tmp_path.glob("*/*")] == [("g", "bob")]


@pytest.mark.parametrize("size", [10, 2 << 20])
def test_the_writers_of_one_host_do_not_overtake_each_other(own, volume, monkeypatch, size):
    writer, proposed = own.parts.volumes, []
    propose_once = volume.store.propose_once

    async def counted(command, request_id):
        proposed.append(command.version)
        return await propose_once(command, request_id)

    async def commit_all():
        node = (
            blob_file(own.parts.images.cas.put_bytes(bytes(size)), size) if size > 10 else file("x")
        )
        record = CommitRecord(author=VolumeAuthor())
        merges = (Merge(folder(**{f"f{n}": node}), folder()) for n in range(60))
        await asyncio.gather(*(writer.merge(volume.id, each, record) for each in merges))

    monkeypatch.setattr(volume.store, "propose_once", counted)
    monkeypatch.setattr(volumes, "TURN_WAIT_S", 60)
    own.do(commit_all())
    assert proposed == list(range(1, 61))


def test_all_files_of_a_very_large_conflict_can_be_fetched(volume, tmp_path):
    for number, who in enumerate(("ada", "bob")):
        volume.commit(who, many(LOST_MAX + 50, who, number))
    listed = json.loads(hostctl("--json", "volume", "conflicts", "v").stdout)["items"]
    assert sum(each["files"] for each in listed) == LOST_MAX + 50
    hostctl("volume", "conflicts", "v", listed[0]["id"], "--get", tmp_path)
    assert [each.read_text() for each in tmp_path.glob("*/*")] == ["bob"] * (LOST_MAX + 50)


def test_links_and_odd_names_are_listed_as_text_and_fetched(volume, tmp_path):
    for number, who in enumerate(("ada", "bob")):
        files = {name: file(who, number) for name in (b"a&b #%?\x1b[2J", b"caf\xe9")}
        last = symlink(who.encode()) if number else file(who)
        volume.commit(who, directory(children={**files, b"last": last}))
    assert "\x1b" not in hostctl("volume", "conflicts", "v").stdout
    assert hostctl("volume", "conflicts", "v", "--get", tmp_path, "--discard").returncode == 0
    found = {
        e.name: str(e.readlink()) if e.is_symlink() else e.read_text() for e in tmp_path.glob("*/*")
    }
    assert found == {"a&b #%?\x1b[2J": "bob", "caf\udce9": "bob", "last": "bob"}
    assert volume.parties() == []


@pytest.mark.parametrize(
    ("words", "told"),
    [
        (["9"], "no conflict with the id or path '9'"),
        (["--get", "-"], "takes one file, and 2"),
        (["--get", "/dev/null/x", "--discard"], "/dev/null"),
    ],
)
def test_a_wrong_choice_is_refused_and_discards_nothing(volume, words, told):
    for number, who in enumerate(("ada", "bob")):
        volume.commit(who, many(2, who, number))
    assert told in hostctl("volume", "conflicts", "v", *words).stderr
    assert len(volume.parties()) == 2


def test_a_copy_outlasts_a_prune_an_undone_deletion_and_any_time(own, volume):
    for number, who in enumerate(("ada", "bob")):
        volume.commit(who, folder(f=file(who, number)))
    for verb in ("prune", "delete", "undelete"):
        assert hostctl("-y", "volume", verb, "v").returncode == 0
    (image,) = own.do(volume.store.conflicts.images(volume.id))
    author = VolumeAuthor(container_id="ct-eve")
    own.do(own.parts.volumes.keep_refused(volume.id, folder(g=file("large")), author))
    own.clock.ahead_us = 730 * 86_400 * 10**6
    own.do(Housekeeper(volume.store, own.clock).sweep())
    assert image in own.do(volume.store.mentions.all(uploads_since_us=0)).images
    assert len(volume.parties()) == 2


def test_the_loser_is_notified_once_also_by_a_new_leader(own, volume):
    for number, who in enumerate(("ada", "bob")):
        own.do(volume.store.propose(SetNotifyDefault(at_us=1, owner=who, targets=("a@b.example",))))
        volume.commit(who, folder(f=file(who, number)))
    for _ in range(2):
        own.do(FileAlerts(volume.store, own.clock, own.parts.history).check())
    ((_, event),) = own.do(volume.store.notifications.due("bob", "a@b.example", 2**62, limit=9))
    assert "ada's function f changed f first" in event.reason
    assert not own.do(volume.store.notifications.due("ada", "a@b.example", 2**62, limit=9))


def test_a_stale_copy_of_a_workspace_alerts_its_owner_and_the_admins(own):
    store, now_us = own.parts.store, own.clock.wall_us()
    saved = SavedFiles(at_us=now_us, status=SaveStatus(as_of_us=now_us, changing="~/study.db"))
    request = WorkspaceRequest(name="dev", image_id="im-1")
    for command in (
        *(
            SetNotifyDefault(at_us=1, owner=who, targets=("a@b.example",))
            for who in ("ada", "root")
        ),
        CreateWorkspace(at_us=1, id="ws-1", owner="ada", user_id="", request=request),
        # A move leaves the last run of the saved copy behind, as a run would.
        SaveWorkspace(at_us=1, id="ws-1", moves=0, saved=SavedFiles(at_us=1, after_run="ct-w-1")),
        MoveWorkspace(at_us=1, id="ws-1", host_id="ho-1"),
        SaveWorkspace(at_us=1, id="ws-1", moves=1, saved=saved),
    ):
        own.do(store.propose(command))
    for own.clock.ahead_us, told in ((0, []), (round(STALE_S * 1e6), ["ada", "root"])):
        own.do(FileAlerts(store, own.clock, own.parts.history).check())
        assert sorted(who for who, _ in own.do(store.notifications.due_lanes(2**62))) == told
    assert (
        "~/study.db changed during each save"
        in own.do(store.notifications.due("ada", "a@b.example", 2**62, limit=1))[0][1].reason
    )
