"""Full backups of a real state and content store, by hostctl; restored by ``hostd restore``."""

from __future__ import annotations

import asyncio
import io
import json
import os
import shutil
import threading
from contextlib import closing, contextmanager

import msgspec
import pytest

import hostd
from hostd import daemon
from hostd.backup import keys, restoring
from hostd.backup.places import Directory
from hostd.backup.repository import LOCK_US, Manifest
from hostd.backup.saving import Saver
from hostd.cli import backup as cli
from hostd.cli.group import run_command_line
from hostd.control.storage import backups
from hostd.model.backups import BackupPlan, BackupRun, BackupStatus, BackupSummary
from hostd.sdk.client import Client
from hostd.store import DeleteObject, recovery, snapshot
from hostd.store.files.workspaces import SavedFiles, WorkspaceRow, WorkspaceRows
from tests.cluster.lab import wait_for
from tests.fakes.s3 import empty_s3
from tests.state_host import StateHost

PASSPHRASE = "a long passphrase, with ü"
KEYS = {
    "secret-key": "5e" * 32 + "\n",
    "api-token": "hd_the-token\n",
    "container-key": "of containers\n",
}
CLOUD = "cloud-credentials/cc-0123"
WEIGHTS, LARGE = os.urandom(50_000), os.urandom(400_000)
HOUR_US = 3_600 * 1_000_000


class Site:
    """One host with a volume, a dict and a secret, and the place for its backups."""

    def __init__(self, host, top, capsys):
        self.host, self.top, self._capsys = host, top, capsys
        self.client = Client(socket_path=str(host.socket))
        self.place, self.new = top / "backups", top / "new"
        self.passphrase = top / "passphrase"
        self.passphrase.write_text(PASSPHRASE + "\n")
        self.put("models", WEIGHTS)
        hostd.Dict.from_name("d", create_if_missing=True, client=self.client)["large"] = LARGE
        hostd.Secret.objects.create("s", {"KEY": "hunter22"}, client=self.client)

    def put(self, volume, data):
        found = hostd.Volume.from_name(volume, create_if_missing=True, client=self.client)
        with found.batch_upload(force=True) as upload:
            upload.put_file(io.BytesIO(data), "/file")

    def _run(self, main, words):
        status = main([str(word) for word in words])
        return status, "".join(self._capsys.readouterr())

    def hostctl(self, *words):
        return self._run(run_command_line, words)

    def set(self, *words, place=None):
        options = ("--every", "never", "--passphrase-file", self.passphrase, *words)
        return self.hostctl("backup", "set", place or self.place, *options)

    def create(self, *words):
        status, text = self.hostctl("-q", "--json", "backup", "create", *words)
        assert status == 0, text
        return json.loads(text)

    def listed(self):
        return [each["id"] for each in self.client.request("GET", "/api/v1/backups")["items"]]

    def restore(self, *words, place=None):
        places = ("--config", os.devnull, "--data-dir", self.new, "--run-dir", "/run/hostd-none")
        options = ("--passphrase-file", self.passphrase, *places, *words)
        return self._run(daemon.main, ("restore", place or self.place, *options))

    def blob(self, top, data):
        return next(p for p in top.glob("*/*") if p.is_file() and data in p.read_bytes())

    @contextmanager
    def restored(self):
        with StateHost(self.new) as host, closing(Client(socket_path=str(host.socket))) as client:
            yield host, client

    def assert_restored(self, weights=WEIGHTS):
        with self.restored() as (host, client):
            assert (
                b"".join(hostd.Volume.from_name("models", client=client).read_file("file"))
                == weights
            )
            assert hostd.Dict.from_name("d", client=client)["large"] == LARGE
            (secret,) = host.do(host.parts.store.secrets.all("main"))
            assert host.parts.sealer.open(secret.sealed) == {"KEY": "hunter22"}
        assert {name: (self.new / name).read_text() for name in KEYS} == KEYS


@contextmanager
def running(host, loop):
    async def start():
        return asyncio.get_running_loop().create_task(loop(host.control.backups))

    async def end():
        task.cancel()
        await asyncio.wait([task])
        assert task.cancelled(), task.exception()

    task = host.do(start())
    try:
        yield
    finally:
        host.do(end())


@pytest.fixture
def idle_site(tmp_path_factory, monkeypatch, capsys):
    """Nobody makes the backups that are ordered."""
    monkeypatch.setattr(keys, "SCRYPT_COST", 16)
    monkeypatch.setattr(backups, "LOOK_S", 0.005)
    monkeypatch.setattr(cli, "LOOK_EVERY_S", 0.005)
    monkeypatch.setattr(daemon, "configure", lambda _: None)
    monkeypatch.setattr("hostd.peer.upgrade.use_bundled_programs", lambda: None)
    for name in [name for name in os.environ if name.startswith(("HOSTD_", "AWS_"))]:
        if name != "HOSTD_CONFIG":
            monkeypatch.delenv(name)
    top = tmp_path_factory.mktemp("site")
    (top / "data" / CLOUD).parent.mkdir(parents=True)
    for name, text in {**KEYS, CLOUD: "the cloud's key"}.items():
        (top / "data" / name).write_text(text)
    with StateHost(top / "data", host_id="ho-here") as host:
        monkeypatch.setenv("HOSTD_SOCKET", str(host.socket))
        site = Site(host, top, capsys)
        with closing(site.client):
            assert site.set()[0] == 0
            yield site


@pytest.fixture
def site(idle_site):
    with running(idle_site.host, backups.Backups.make_backups):
        yield idle_site


def test_backup_restores_onto_an_empty_machine_and_shows_no_key(site):
    site.create()
    status, text = site.restore()
    assert status == 0, text
    site.assert_restored()
    assert (site.new / CLOUD).read_text() == "the cloud's key"
    files = [each for each in site.place.rglob("*") if each.is_file()]
    stored = b"".join(each.read_bytes() for each in files)
    for secret in (*KEYS.values(), "the cloud's key", "hunter22", PASSPHRASE):
        assert secret.strip().encode() not in stored
    assert {each.stat().st_mode & 0o077 for each in (*files, site.new / "secret-key")} == {0}

    status, text = site.restore()
    assert (status, "--discard-state" in text) == (5, True)
    assert site.restore("--discard-state", "--without-cloud")[0] == 0
    assert not (site.new / CLOUD).exists()
    assert (site.new / restoring.ASIDE / CLOUD).exists()
    with site.restored() as (host, client):
        host.do(restoring.finish_restore(host.parts.store, site.new, "ho-new", host.clock))
        status = client.request("GET", "/api/v1/backups")
        assert (status["plan"]["is_paused"], status["running"]) == (True, None)
        with pytest.raises(hostd.errors.ConflictError, match="paused"):
            client.request("POST", "/api/v1/backups", {})


def problem_of_a_backup(host):
    control = host.control.backups
    run = host.do(control.begin())
    host.do(control._make_and_tell(run))
    return host.do(control.show()).last.problem


def change_plan(host, **wanted):
    with closing(Client(socket_path=str(host.socket))) as client:
        return client.request("PATCH", "/api/v1/backups", wanted)["plan"]


@contextmanager
def later_epoch(site, name, *, is_restored):
    """Run a copy of the site. It is paused after a restore, but not after a recovery."""
    data = site.top / name
    shutil.copytree(site.host.data_dir, data, ignore=shutil.ignore_patterns("*.db*", "*.sock"))
    snapshot.copy_state(site.host.data_dir / "state.db", data / "copy")
    recovery.restore(data / "copy", data / "state.db")
    with StateHost(data, host_id=f"ho-{name}") as host:
        if is_restored:
            (data / restoring.RESTORED).touch()
            host.do(restoring.finish_restore(host.parts.store, data, f"ho-{name}", host.clock))
        yield host


def files_in(place):
    return {each: each.read_bytes() for each in place.rglob("*") if each.is_file()}


def test_a_recovered_lab_takes_the_destination_until_the_old_one_resumes(idle_site):
    site = idle_site
    with later_epoch(site, "recovered", is_restored=False) as recovered:
        before = files_in(site.place)
        with running(recovered, backups.Backups.schedule_backups):
            control = recovered.control.backups
            wait_for("the takeover", lambda: files_in(site.place) != before, deadline_s=30)
            wait_for("its record", lambda: not control._planning.locked())
        assert site.set()[0] == 0
        before = files_in(site.place)
        assert "backup resume" in problem_of_a_backup(site.host)
        assert files_in(site.place) == before
        assert problem_of_a_backup(recovered) == ""

        assert site.hostctl("backup", "resume")[0] == 0
        assert "backup resume" in problem_of_a_backup(recovered)
        assert problem_of_a_backup(site.host) == ""


def test_of_a_lab_and_two_restores_only_the_last_to_resume_has_the_destination(idle_site):
    with (
        later_epoch(idle_site, "first", is_restored=True) as first,
        later_epoch(idle_site, "second", is_restored=True) as second,
    ):
        assert change_plan(first, keep=3)["is_paused"]
        first.do(first.control.backups._inherit_destination())
        assert problem_of_a_backup(idle_site.host) == ""
        change_plan(first)
        change_plan(second)
        labs = (idle_site.host, first, second)
        assert [problem_of_a_backup(each) == "" for each in labs] == [False, False, True]


def test_a_backup_names_a_running_workspace_that_it_could_not_save(idle_site, monkeypatch):
    row = WorkspaceRow(
        "ws-1", "ada", "", "dev", None, 1, 0, "ho-away", 0, "ta-1", "ta-1", SavedFiles()
    )
    monkeypatch.setattr(WorkspaceRows, "_select", lambda *_: asyncio.sleep(0, [row]))
    assert "ada's workspace dev" in problem_of_a_backup(idle_site.host)
    assert "partly outdated" in idle_site.hostctl("backup", "list")[1]
    change_plan(idle_site.host, every_s=86_400)
    status = idle_site.host.do(idle_site.host.control.backups.show())
    assert not backups.is_due(status, status.last.ended_at_us + 2 * HOUR_US)


def test_a_backup_does_not_count_if_its_destination_is_taken_meanwhile(idle_site, monkeypatch):
    with later_epoch(idle_site, "restored", is_restored=True) as restored:
        monkeypatch.setattr(recovery, "verify", lambda *_: change_plan(restored))
        assert "backup resume" in problem_of_a_backup(idle_site.host)
    assert not list(idle_site.place.glob("backups/*"))


def test_backups_add_what_is_new_and_the_oldest_go_with_what_only_they_need(site):
    assert site.hostctl("backup", "set", "--keep", "2")[0] == 0
    site.put("scratch", old := os.urandom(3_000_000))
    first = site.create()
    kept = site.blob(site.place / "blobs", WEIGHTS)
    written, scratch = kept.stat().st_ino, site.blob(site.place / "blobs", old)
    site.host.do(_delete(site, "scratch"))
    site.put("models", newer := os.urandom(60_000))
    second = site.create()
    assert second["added_bytes"] < len(old) < first["added_bytes"]
    assert (scratch.exists(), kept.stat().st_ino) == (True, written)
    third = site.create()
    assert (site.listed(), scratch.exists()) == ([third["id"], second["id"]], False)
    assert site.restore("--backup", first["id"])[0] == 3
    assert site.restore("--backup", second["id"])[0] == 0
    site.assert_restored(newer)


def test_no_content_is_deleted_while_the_record_of_a_backup_is_damaged(site):
    assert site.hostctl("backup", "set", "--keep", "1")[0] == 0
    site.put("scratch", old := os.urandom(100_000))
    first = site.create()
    scratch = site.blob(site.place / "blobs", old)
    (record,) = (each for each in site.place.rglob(f"*{first['id']}*") if each.is_file())
    record.write_bytes(b"rot")
    site.host.do(_delete(site, "scratch"))
    site.hostctl("backup", "create")
    assert scratch.exists()
    record.unlink()
    site.create()
    assert not scratch.exists()


async def _delete(site, volume):
    store = site.host.parts.store
    (row,) = await store.objects.named("volume", volume, "main")
    await store.propose(DeleteObject(at_us=1, id=row.id))


def test_missing_content_is_named_and_its_backup_is_not_whole(site):
    assert site.set("--keep", "1")[0] == 0
    # Names that nothing holds are not missed.
    hostd.Dict.from_name("d", client=site.client)["text"] = f"blake3:{'0' * 64} im-{'0' * 26}"
    whole = site.create()
    site.put("lost", lost := os.urandom(5_000))
    hostd.Queue.from_name("q", create_if_missing=True, client=site.client).put(lost * 60)
    for _ in range(2):
        site.blob(site.host.parts.cas.objects, lost).unlink()
    status, text = site.hostctl("cluster", "check")
    assert (status, "on no host: content of volume lost ['/file'], queue q\n" in text) == (
        1,
        True,
    ), text
    for _ in range(2):
        status, text = site.hostctl("backup", "create")
        assert (status != 0, "holder gave: queue q, volume lost" in text) == (True, True), text
    assert site.listed()[1:] == [whole["id"]]
    assert "incomplete" in site.hostctl("backup", "list")[1]

    status, text = site.restore()
    assert (status, f"--backup {whole['id']}" in text, site.new.exists()) == (5, True, False)
    assert site.restore("--allow-missing")[0] == 0
    site.assert_restored()


def test_content_that_is_collected_after_the_state_was_copied_spoils_nothing(site, monkeypatch):
    site.put("scratch", old := os.urandom(5_000))
    blob, save_content = site.blob(site.host.parts.cas.objects, old), Saver._save_content

    async def collect_first(saver, copy):
        if blob.exists():
            await _delete(site, "scratch")
            blob.unlink()
        return await save_content(saver, copy)

    monkeypatch.setattr(Saver, "_save_content", collect_first)
    site.create()
    assert site.restore()[0] == 0
    with site.restored() as (host, _):
        assert [row.name for row in host.do(host.parts.store.objects.all("volume"))] == ["models"]
    site.assert_restored()


def test_interrupted_backup_is_not_there_and_the_next_daemon_finishes_it(idle_site, monkeypatch):
    site, begun, ended = idle_site, threading.Event(), threading.Event()

    def hang(_place, _path, _file):
        begun.set()
        ended.wait(60)

    with monkeypatch.context() as patch, running(site.host, backups.Backups.make_backups):
        patch.setattr(Directory, "upload", hang)
        run = site.client.request("POST", "/api/v1/backups", {})
        assert begun.wait(60)
    ended.set()
    status, text = site.restore()
    assert (status, "no backup has been finished" in text) == (3, True)
    with running(site.host, backups.Backups.make_backups):
        assert wait_for("the backup", site.listed) == [run["id"]]
    assert site.restore("--check")[0] == 0


def test_failures_are_seen_and_told_once(site):
    assert site.set("--notify", "https://hooks.example/lab")[0] == 0
    site.place.rename(site.top / "unmounted")
    for _ in range(2):
        status, text = site.hostctl("backup", "create")
        assert (status != 0, "is the disk mounted" in text) == (True, True), text
    assert not site.place.exists()
    status, text = site.hostctl("cluster", "check")
    assert (status, "is the disk mounted" in text) == (1, True)
    assert "failed to make a backup" in site.hostctl("events")[1]
    [(target, event)] = site.host.do(
        site.host.parts.store.mentions._reader.rows("SELECT target, event FROM notifications")
    )
    assert ("hooks.example" in target, json.loads(event)["subject"]) == (True, "backup")

    (site.top / "unmounted").rename(site.place)
    lock, now_us = site.place / "locks" / "ho-other", site.host.clock.wall_us()
    lock.parent.mkdir()
    lock.write_text(str(now_us))
    assert "host ho-other is writing" in site.hostctl("backup", "create")[1]
    lock.write_text(str(now_us - LOCK_US))
    site.create()
    assert site.hostctl("cluster", "check")[0] == 0


def test_damage_in_the_destination_is_refused_and_repaired(site):
    made = site.create()
    blob = site.blob(site.place / "blobs", WEIGHTS)
    blob.write_bytes(WEIGHTS[::-1])
    for words in (("--check",), ()):
        status, text = site.restore(*words)
        assert (status != 0, blob.name in text) == (True, True), text
    assert not (site.new / "state.db").exists()
    site.create("--verify")
    assert blob.read_bytes() == WEIGHTS
    blob.write_bytes(b"")
    site.create()
    assert site.restore("--backup", made["id"])[0] == 0
    site.assert_restored()


def test_wrong_passphrase_and_changed_manifest_restore_nothing(site):
    first, second = site.create(), site.create()
    path = site.place / "backups" / f"{second['id']}.json"
    text = path.read_bytes().replace(b'"number":2', b'"number":3')
    path.write_bytes(text)
    status, told = site.restore()
    assert (status != 0, "is damaged" in told, first["id"] in told) == (True, True, True)
    assert "no space is freed" in site.hostctl("backup", "create")[1]
    forged = msgspec.json.decode(text, type=Manifest).summed()
    path.write_bytes(msgspec.json.encode(forged))
    assert "somebody has changed" in site.restore("--backup", second["id"])[1]
    site.passphrase.write_text("another passphrase\n")
    assert "passphrase is wrong" in site.restore("--backup", first["id"])[1]
    assert not site.new.exists()


def test_bad_plans_are_refused_and_change_nothing(idle_site):
    site = idle_site
    before = site.client.request("GET", "/api/v1/backups")
    other = site.top / "other"
    other.mkdir()
    (other / "hostd-backups.json").write_text('{"format": 1, "lab": "another"}')
    in_code_page = site.top / "code-page"
    in_code_page.write_text("kočka na střeše", "cp1250")
    for place, words, told in (
        ("relative", (), "no absolute path"),
        ("s3://", (), "no bucket"),
        ("s3://lab", ("--endpoint", "minio"), "no http"),
        (site.top, (), "is not empty"),
        (other, (), "another cluster"),
        (site.host.data_dir / "inside", (), "would be lost with it"),
        (site.passphrase, (), "cannot be used"),
        (site.top / "no" / "parent", (), "cannot be used"),
        (None, ("--every", "1s"), "apart"),
        (None, ("--every", "nan"), "no time"),
        (None, ("--keep", "0"), "--keep"),
        (None, ("--passphrase-file", os.devnull), "at least 12"),
        (None, ("--passphrase-file", in_code_page), "code-page, line 1: not UTF-8"),
    ):
        status, text = site.set(*words, place=place)
        assert (status != 0, told in text) == (True, True), text
    assert "hostd restore" in site.hostctl("backup", "restore", site.place)[1]
    assert site.client.request("GET", "/api/v1/backups") == before


@pytest.mark.long
def test_schedule_makes_backups_to_a_bucket(site, monkeypatch):
    import boto3

    variables = {"AWS_ACCESS_KEY_ID": "dummy", "AWS_SECRET_ACCESS_KEY": "dummy"}
    for name, value in {**variables, "AWS_EC2_METADATA_DISABLED": "true"}.items():
        monkeypatch.setenv(name, value)
    monkeypatch.setattr(backups, "EVERY_MIN_S", 0)
    place = "s3://lab/nightly"
    with empty_s3() as url:
        assert "cannot be used" in site.set("--endpoint", url, place=place)[1]
        with closing(boto3.client("s3", "us-east-1", endpoint_url=url)) as s3:
            s3.create_bucket(Bucket="lab")
        assert site.set("--endpoint", url, "--every", "0.1", "--keep", "1", place=place)[0] == 0
        with running(site.host, backups.Backups.schedule_backups):
            first = wait_for("a backup", site.listed)
            wait_for("the next in its place", lambda: site.listed() != first)
        assert site.hostctl("backup", "set", "--every", "never")[0] == 0
        assert [site.create()["id"]] == site.listed()
        status, text = site.restore("--endpoint", url, place=place)
        assert status == 0, text
    site.assert_restored()


def test_backups_are_due_by_their_interval_and_sooner_after_a_failure():
    def status(problem="", **plan):
        last = BackupRun(id="bk", host_id="ho", begun_at_us=0, ended_at_us=1, problem=problem)
        made = BackupSummary(id="bk", at_us=0, version="", size_bytes=1, added_bytes=1)
        return BackupStatus(plan=BackupPlan(destination="/b", **plan), last=last, items=(made,))

    assert [backups.is_due(status(), hours * HOUR_US) for hours in (23, 24)] == [False, True]
    assert [backups.is_due(status("full"), hours * HOUR_US) for hours in (1, 2)] == [False, True]
    assert not backups.is_due(status(every_s=0), 99 * HOUR_US)
    assert not backups.is_due(status(is_paused=True), 99 * HOUR_US)
    found = [backups.finding(status(), hours * HOUR_US).status for hours in (47, 49)]
    assert found == ["ok", "warn"]


def test_resuming_a_running_lab_without_backups_changes_nothing(tmp_path):
    with StateHost(tmp_path) as host, closing(Client(socket_path=str(host.socket))) as client:
        assert client.request("PATCH", "/api/v1/backups", {})["plan"] is None
