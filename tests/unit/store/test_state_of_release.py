"""States and backups that each release wrote with its own code open whole."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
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

FIRST = next(iter(COMMITS))
FILL = """
import io, pathlib, sys, tempfile, shutil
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
(data / "hostd.sock").unlink(missing_ok=True)
shutil.move(data, sys.argv[1])
"""
OPEN = """
import pathlib, sys
from hostd.store.disk import Disk

Disk(pathlib.Path(sys.argv[1]), ballast_bytes=0).open()
"""
KILL_AT_STATEMENTS = """
import itertools, os, pathlib, shutil, signal, sqlite3, sys
from hostd.store.disk import Disk

source, top = map(pathlib.Path, sys.argv[1:])
connect = sqlite3.connect

def open_until(path, last):
    numbers = itertools.count()

    def count(sql):
        # Of the hundreds of statements that add tables, a sample is enough.
        is_counted = " IF NOT EXISTS " not in sql or len(sql) % 40 == 0
        if is_counted and next(numbers) == last:
            os.kill(os.getpid(), signal.SIGKILL)

    def traced(*arguments, **options):
        db = connect(*arguments, **options)
        db.execute("PRAGMA cache_size = 1")  # Uncommitted pages reach the disk.
        db.set_trace_callback(count)
        return db

    sqlite3.connect = traced
    Disk(path, ballast_bytes=0).open()

for last in range(1000):
    (top / str(last)).mkdir()
    for each in source.glob("state.db*"):
        if each.suffix != ".ballast":
            shutil.copy(each, top / str(last))
    if (pid := os.fork()) == 0:
        open_until(top / str(last) / "state.db", last)
        os._exit(0)
    if (status := os.waitpid(pid, 0)[1]) != signal.SIGKILL:
        sys.exit(os.waitstatus_to_exitcode(status))
sys.exit("the opening has no end")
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
        pytest.param(each, marks=() if each in (FIRST, LAST) else pytest.mark.long)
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
        secret = host.do(store.secrets.named("s", "main"))
        assert host.parts.sealer.open(secret.sealed) == {"KEY": "value"}
        assert host.do(store.users.find("ada")).role == "user"
        app = host.do(store.apps.deployed("main", "old"))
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
                hostd.Secret.from_name("new", client=ada).update({"KEY": "hers"})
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


def test_a_replica_that_gets_the_copy_equals_one_that_migrates_its_own_state(data, tmp_path):
    with closing(Disk(tmp_path / "state.db", ballast_bytes=0, joins=True)) as disk:
        disk.open()
        disk.replace(data / "backup")
    assert replicated_rows(tmp_path / "state.db") == replicated_rows(opened(data / "state.db"))


def test_a_copy_that_is_only_read_equals_the_migrated_state(data):
    snapshot.prepare_for_reading(data / "backup")
    assert replicated_rows(data / "backup") == replicated_rows(opened(data / "state.db"))


@pytest.mark.slow
def test_a_state_opens_whole_after_a_kill_at_any_statement(data, tmp_path):
    command = [sys.executable, "-c", KILL_AT_STATEMENTS, data, tmp_path]
    subprocess.run(command, cwd=ROOT, check=True, timeout=300)
    killed = list(tmp_path.glob("*/state.db"))
    assert len({query(each, "PRAGMA user_version")[0] for each in killed}) == 2
    whole = rows_by_table(opened(data / "state.db"))
    for each in killed:
        assert rows_by_table(opened(each)) == whole, each


@pytest.mark.root
@pytest.mark.parametrize(
    ("name", "migrate"), [("state.db", opened), ("backup", snapshot.prepare_for_reading)]
)
def test_a_full_disk_is_named_and_the_state_opens_once_there_is_space(
    data, tmp_path, name, migrate
):
    with ext4_disk(tmp_path / "disk", 8) as disk:
        for each in data.glob(f"{name}*"):
            shutil.copy(each, disk)
        with (disk / "filler").open("wb", buffering=0) as filler:
            with suppress(OSError):
                for _ in range(8 * 256):
                    filler.write(bytes(4096))
            with pytest.raises(StorageFullError):
                migrate(disk / name)
            # Each try gets further, and so fails at another place.
            for size in range(filler.tell(), 0, -16 * 1024):
                filler.truncate(size)
                os.fsync(filler.fileno())
                with suppress(StorageFullError):
                    migrate(disk / name)
                    break
        assert replicated_rows(disk / name) == replicated_rows(opened(data / "state.db"))


def test_the_release_refuses_a_migrated_state(release, data):
    refusal = run_release(release, OPEN, opened(data / "state.db")).stderr
    assert f"state.db has schema {SCHEMA_VERSION}" in refusal
