"""States and backups that each release wrote with its own code open whole."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial
from pathlib import Path

import pytest

import hostd
from hostd.control.hosts.policy import begin_policy, findings
from hostd.errors import PermissionDeniedError, StorageFullError
from hostd.ids import AppId, CallId, FunctionId
from hostd.migrations import migrate_directory
from hostd.sdk.client import Client
from hostd.store import SCHEMA_VERSION, History, Sealer, recovery, snapshot
from hostd.store.calls import ChangeCalls, NewCall
from hostd.store.disk import Disk
from tests.daemon_process import ROOT
from tests.kept import kept
from tests.releases import COMMITS, LAST, SCHEMAS
from tests.state_host import StateHost
from tests.support.databases import definitions, query, replicated_rows, rows_by_table
from tests.support.disks import ext4_disk
from tests.support.killed_starts import open_directory

FIRST = next(iter(COMMITS))
WITH_ENDS_OF_LOGS = "0.2.0"
FILL = """
import asyncio, importlib, io, pathlib, sys, tempfile, shutil
import hostd
from hostd.model import FunctionSpec
from hostd.sdk.client import Client
from hostd.store import RecordSandbox, snapshot
from hostd.store.apps import Definition, PublishApp
from hostd.store.calls import ChangeCalls, NewCall, NewInputs, Payload
from tests.state_host import StateHost

assert hostd.__version__ == sys.argv[2]
schema = int(sys.argv[3])
data = pathlib.Path(tempfile.mkdtemp())
with StateHost(data) as host:
    client = Client(socket_path=str(host.socket))
    store = (host.parts if hasattr(host, "parts") else host.services).store
    if schema > 2:
        from hostd.store.versions import RaiseSchema
        host.do(store.propose(RaiseSchema(at_us=1, version=schema)))
    hostd.Dict.from_name("d", create_if_missing=True, client=client)["k"] = [1, 2]
    hostd.Queue.from_name("q", create_if_missing=True, client=client).put("item")
    hostd.Secret.objects.create("s", {"KEY": "value"}, client=client)
    with hostd.Volume.from_name("v", create_if_missing=True, client=client).batch_upload() as up:
        up.put_file(io.BytesIO(b"x" * 5000), "/file")
    client.request("POST", "/api/v1/users", {"name": "ada", "role": "user"})
    image = "im-" + "a" * 26
    spec = FunctionSpec(name="f", image_id=image, module="m", qualname="f")
    for command in (
        PublishApp(at_us=1, id="ap-old", environment="main", name="old", fingerprint="1",
                   definition=Definition.of([spec]), functions={"f": "fu-old"}),
        ChangeCalls(at_us=2, calls=(NewCall("fc-old", "ap-old", "fu-old", "f"),),
                    inputs=(NewInputs("fc-old", 0, (Payload(b"arguments"),), True),)),
        RecordSandbox(at_us=3, id="sb-older", app="old", name=None, tags={"a": "b"},
                      image_id=image, isolation="runc", host_id="ho-old"),
    ):
        host.do(store.propose(command))
    if schema >= 8:
        from hostd.model.jobs import JobProgram, JobTerms
        from hostd.store.work import jobs
        host.do(store.propose(jobs.AddJob(at_us=4, id="fc-job", name="timed", owner="ada",
            environment="main", terms=JobTerms(), program=JobProgram(), layers=())))
        epoch = host.do(store.propose(jobs.LeadJobs(at_us=4)))
        host.do(store.propose(jobs.ChangeJobs(at_us=5, epoch=epoch,
            attempts=tuple(jobs.NewAttempt(f"ct-{n}", "fc-job", 0, n, "ho-old", (), 5)
                           for n in (1, 2)),
            ends=(jobs.AttemptEnd("ct-1", 6, "lost"),
                  jobs.AttemptEnd("ct-2", 7, "succeeded", cpu_s=4.0, system_s=1.5)))))
    snapshot.copy_state(data / "state.db", data / "backup")

async def leave_a_long_log():
    # A daemon that is killed leaves the end of such a log in a file of its own.
    from hostd.model import LogLine
    module = "hostd.runtime.logstore" if schema == 3 else "hostd.runtime.logs.logstore"
    written = pathlib.Path(tempfile.mkdtemp())
    logs = importlib.import_module(module).LogStore(written, bytes_max=20_000)
    logs.begin("ct-long", "ap-old")
    for n in range(1, 501):
        logs.append(LogLine(at_us=n, container_id="ct-long", stream="stdout", text=f"line {n}"),
                    "ap-old")
    while len(list(written.glob("*/ct-long.end")) + list(written.glob("*/ct-long.jsonl"))) < 2:
        await asyncio.sleep(0.05)
    await logs._flushed()
    shutil.copytree(written, data / "logs", dirs_exist_ok=True)
    shutil.rmtree(written)

if 3 <= schema <= 6:
    asyncio.run(leave_a_long_log())
(data / "hostd.sock").unlink(missing_ok=True)
shutil.move(data, sys.argv[1])
"""
OPEN = """
import pathlib, sys
from hostd.store.disk import Disk

Disk(pathlib.Path(sys.argv[1]), ballast_bytes=0).open()
"""


def run_release(top: Path, program: str, *arguments: object) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-c", program, *map(str, arguments)],
        cwd=top / "code",
        env={"PATH": os.environ["PATH"], "PYTHONPATH": str(top / "code")},
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )


def fill(version: str, top: Path) -> None:
    (top / "code").mkdir()
    archive = ["git", "archive", COMMITS[version], "hostd", "tests"]
    files = subprocess.run(archive, cwd=ROOT, capture_output=True, check=True).stdout
    subprocess.run(["tar", "-xC", top / "code"], input=files, check=True)
    done = run_release(top, FILL, top / "data", version, SCHEMAS[version])
    assert done.returncode == 0, done.stderr


@pytest.fixture(
    params=[
        pytest.param(
            each, marks=() if each in (FIRST, WITH_ENDS_OF_LOGS, LAST) else pytest.mark.long
        )
        for each in COMMITS
    ]
)
def version(request) -> str:
    return request.param


@pytest.fixture
def release(version: str) -> Path:
    return kept(f"state-of-{version}", (COMMITS[version], FILL), partial(fill, version))


@pytest.fixture
def data(release: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    target = tmp_path_factory.mktemp("old") / "data"
    return shutil.copytree(release / "data", target, ignore=shutil.ignore_patterns("*.ballast"))


def opened(path: Path) -> Path:
    with closing(Disk(path, ballast_bytes=0)) as disk:
        disk.open()
    return path


def as_it_is(data: Path) -> None:
    pass


def restored_from_its_backup(data: Path) -> None:
    for path in data.glob("state.db*"):
        path.unlink()
    recovery.restore(data / "backup", data / "state.db")


def restored_by_the_command(data: Path) -> None:
    for path in data.glob("state.db*"):
        path.unlink()
    places = ["--config", os.devnull, "--data-dir", data, "--run-dir", "/run/hostd-none"]
    command = [sys.executable, "-m", "hostd.daemon", "restore", data / "backup", *places]
    subprocess.run(command, cwd=ROOT, env={}, check=True, timeout=120)


@pytest.mark.parametrize("version", [FIRST])
def test_backup_of_the_release_on_an_empty_disk_has_its_losses_named(data, tmp_path):
    recovery.restore(data / "backup", tmp_path / "state.db")
    with (
        StateHost(tmp_path, sealer=Sealer("00" * 32)) as host,
        closing(Client(socket_path=str(host.socket))) as client,
    ):
        checks = client.request("GET", "/api/v1/cluster/check")["items"]
    assert [each["found"] for each in checks if each["status"] == "fail"] == [
        "on no host: content of volume v, app old",
        "made with another key: secret s",
    ]


@pytest.mark.parametrize(
    "way",
    [
        as_it_is,
        restored_from_its_backup,
        pytest.param(restored_by_the_command, marks=pytest.mark.long),
    ],
)
def test_state_of_the_release_opens_whole(data, way):
    way(data)
    with StateHost(data) as host:
        client, store = Client(socket_path=str(host.socket)), host.parts.store
        assert query(data / "state.db", "PRAGMA user_version") == [(SCHEMA_VERSION,)]
        assert len(hostd.Dict.from_name("d", client=client)) == 1
        assert hostd.Dict.from_name("d", client=client)["k"] == [1, 2]
        assert hostd.Queue.from_name("q", client=client).get() == "item"
        assert b"".join(hostd.Volume.from_name("v", client=client).read_file("file")) == b"x" * 5000
        (secret,) = host.do(store.secrets.all("main"))
        assert host.parts.sealer.open(secret.sealed) == {"KEY": "value"}
        assert host.do(store.users.find("ada")).role == "user"
        (app,) = host.do(store.apps.deployed("main", "old"))
        assert host.do(store.apps.definition(app.id, 1)).specs()[0].name == "f"
        [(_, payload)] = host.do(store.calls.unanswered("fc-old", first=0, limit=5))
        assert payload.data == b"arguments"
        old = (app, host.do(store.calls.find("fc-old")), host.do(store.sandboxes.find("sb-older")))
        assert [each.owner for each in old] == ["", "", ""]

        call = NewCall(CallId("fc-new"), AppId("ap-old"), FunctionId("fu-old"), "f", owner="ada")
        host.do(store.propose(ChangeCalls(at_us=5, calls=(call,))))
        assert host.do(store.calls.find("fc-new")).owner == "ada"
        client.close()


@pytest.mark.parametrize("version", [FIRST])
@pytest.mark.parametrize("way", [as_it_is, restored_from_its_backup])
def test_state_of_the_release_begins_with_all_shared_until_the_admin_ends_it(data, way):
    way(data)
    with StateHost(data) as host, closing(Client(socket_path=str(host.socket))) as root:
        store = host.parts.store
        host.do(begin_policy(store, host.clock))
        told = [(each.status, each.found) for each in findings(store.policy)]
        assert told == [
            ("warn", "all is shared"),
            ("warn", "off: running jobs are never preempted"),
        ]
        token = root.request("POST", "/api/v1/tokens", {"user": "ada"})["token"]
        hostd.Secret.objects.create("new", {"KEY": "value"}, client=root)
        with closing(Client(url=host.url, token=token)) as ada:
            hostd.Secret.from_name("new", client=ada).update({"KEY": "hers"})
            root.request("PATCH", "/api/v1/cluster/policy", {"ownership": True})
            with pytest.raises(PermissionDeniedError, match="secret new belongs to"):
                hostd.Secret.from_name("root/new", client=ada).update({"KEY": "hers"})
            hostd.Secret.from_name("s", client=ada).update({"KEY": "hers"})
            hostd.Volume.delete("v", client=ada)


def test_a_migrated_state_has_the_tables_of_a_new_one(data, tmp_path):
    assert definitions(opened(data / "state.db")) == definitions(opened(tmp_path / "state.db"))


def test_a_migrated_history_has_the_tables_of_a_new_one(data, tmp_path):
    migrate_directory(data)
    History(tmp_path / "history.db").close()
    assert definitions(data / "history.db") == definitions(tmp_path / "history.db")


def test_the_migration_records_its_place_in_the_log(data):
    [(applied,)] = query(data / "state.db", "SELECT applied FROM meta")
    assert query(opened(data / "state.db"), "SELECT migrated_at FROM meta") == [(applied,)]


@pytest.mark.parametrize("version", [LAST])
def test_system_times_become_a_column_of_their_attempts(data):
    sql = "SELECT container_id, system_s FROM job_attempts ORDER BY number"
    assert query(opened(data / "state.db"), sql) == [("ct-1", None), ("ct-2", 1.5)]


def test_a_copy_that_is_only_read_equals_the_migrated_state(data):
    snapshot.prepare_for_reading(data / "backup")
    assert replicated_rows(data / "backup") == replicated_rows(opened(data / "state.db"))


@pytest.mark.parametrize("version", [WITH_ENDS_OF_LOGS])
def test_the_end_of_a_long_log_follows_its_beginning(data):
    [log] = logs_of(open_directory(data)).values()
    texts = [json.loads(line)["text"] for line in log.splitlines()]
    assert (texts[0], texts[-1], len(set(texts))) == ("line 1", "line 500", len(texts))


def logs_of(data: Path) -> dict[str, bytes]:
    return {each.name: each.read_bytes() for each in data.glob("logs/*/ct-*")}


def contents(data: Path) -> tuple[object, ...]:
    """Return all that a migration changes in a data directory."""
    state, history = data / "state.db", data / "history.db"
    tables = definitions(state), definitions(history)
    return tables, replicated_rows(state), rows_by_table(history), logs_of(data)


def with_its_backup_staged(data: Path) -> None:
    (data / "backup").rename(data / f"state.db.{recovery.STAGED}")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("version", "way"),
    [
        pytest.param(each, way, marks=() if each == quick else pytest.mark.long)
        for way, quick in ((as_it_is, WITH_ENDS_OF_LOGS), (with_its_backup_staged, LAST))
        for each in COMMITS
    ],
)
def test_all_opens_whole_after_a_kill_at_any_step(version, data, tmp_path, way):
    way(data)
    old_rows = replicated_rows(data / "state.db")
    command = [sys.executable, "-m", "tests.support.killed_starts", data, tmp_path]
    subprocess.run(command, cwd=ROOT, check=True, timeout=300)
    schemas = [query(each, "PRAGMA user_version")[0][0] for each in tmp_path.glob("*/state.db")]
    assert set(schemas) == {SCHEMAS[version], SCHEMA_VERSION}
    whole = contents(open_directory(data))
    for each in tmp_path.iterdir():
        assert contents(open_directory(each)) == whole, each
        assert [replicated_rows(copy) for copy in each.glob("before-upgrade/*.db")] == [old_rows]
        shutil.rmtree(each)


def retry_as_space_is_freed(disk: Path, work: Callable[[], object]) -> None:
    """Fill a disk, and free it in small steps, so that each try fails at another place."""
    with (disk / "filler").open("wb", buffering=0) as filler:
        with suppress(OSError):
            while True:
                filler.write(bytes(4096))
        with pytest.raises(StorageFullError):
            work()
        for size in range(filler.tell(), 0, -16 * 1024):
            filler.truncate(size)
            os.fsync(filler.fileno())
            with suppress(StorageFullError):
                work()
                break
        else:
            pytest.fail("the disk is too small")
    (disk / "filler").unlink()


@pytest.mark.root
@pytest.mark.parametrize("way", [as_it_is, with_its_backup_staged])
def test_a_full_disk_is_named_and_all_opens_once_there_is_space(data, tmp_path, way):
    way(data)
    old_rows = replicated_rows(data / "state.db")
    with ext4_disk(tmp_path / "disk", 16) as disk:
        copy = shutil.copytree(data, disk / "data")
        retry_as_space_is_freed(disk, partial(open_directory, copy))
        assert contents(copy) == contents(open_directory(data))
        if way is with_its_backup_staged:
            assert replicated_rows(copy / "state.db.before-restore") == old_rows


@pytest.mark.root
@pytest.mark.parametrize(
    ("name", "migrate"),
    [
        ("state.db", opened),
        ("backup", snapshot.prepare_for_reading),
        ("history.db", lambda path: migrate_directory(path.parent)),
        ("backup", lambda path: recovery.restore(path, path)),
    ],
    ids=["state", "reading", "directory", "restore"],
)
def test_each_migration_goes_on_if_the_disk_fills_after_the_rollback_copy(
    data, tmp_path, name, migrate
):
    with ext4_disk(tmp_path / "disk", 16) as disk:
        copy = shutil.copytree(data, disk / "data")
        retry_as_space_is_freed(disk, partial(migrate, copy / name))
        migrate(data / name)
        assert replicated_rows(copy / name) == replicated_rows(data / name)
        assert logs_of(copy) == logs_of(data)


def test_the_release_refuses_a_migrated_state(release, data):
    refusal = run_release(release, OPEN, opened(data / "state.db")).stderr
    assert f"state.db has schema {SCHEMA_VERSION}" in refusal
