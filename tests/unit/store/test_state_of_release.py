"""States and backups that release 0.1.0 wrote with its own code, under schema 3."""

from __future__ import annotations

import io
import os
import shutil
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

import hostd
from hostd.control.hosts.policy import begin_policy, findings
from hostd.errors import PermissionDeniedError
from hostd.ids import AppId, CallId, FunctionId
from hostd.sdk.client import Client
from hostd.store import SCHEMA_VERSION, Sealer, recovery, snapshot
from hostd.store.calls import ChangeCalls, NewCall
from hostd.store.disk import Disk
from hostd.store.versions import RaiseSchema
from tests.daemon_process import ROOT
from tests.kept import kept
from tests.state_host import StateHost

RELEASE = "4e35cd1"
FILL = """
import io, pathlib, sys, tempfile, shutil
import hostd
from hostd.model import FunctionSpec
from hostd.sdk.client import Client
from hostd.store import RecordSandbox, snapshot
from hostd.store.apps import Definition, PublishApp
from hostd.store.calls import ChangeCalls, NewCall, NewInputs, Payload
from tests.state_host import StateHost

assert hostd.__version__ == "0.1.0"
data = pathlib.Path(tempfile.mkdtemp())
with StateHost(data) as host:
    client, store = Client(socket_path=str(host.socket)), host.services.store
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
    snapshot.copy_state(data / "state.db", data / "backup")
(data / "hostd.sock").unlink(missing_ok=True)
shutil.move(data, sys.argv[1])
"""
OPEN = """
import pathlib, sys
from hostd.store import snapshot
from hostd.store.disk import Disk

disk = Disk(pathlib.Path(sys.argv[1]), ballast_bytes=0)
disk.open()
snapshot.inspect(pathlib.Path(sys.argv[2]))
"""
READ = """
import pathlib, sys
import hostd
from hostd.sdk.client import Client
from tests.state_host import StateHost

with StateHost(pathlib.Path(sys.argv[1])) as host:
    volume = hostd.Volume.from_name("v", client=Client(socket_path=str(host.socket)))
    print([(each.path, len(b"".join(volume.read_file(each.path)))) for each in volume.listdir("/")])
"""


def run_release(top: Path, program: str, *arguments: Path) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-c", program, *arguments],
        cwd=top / "code",
        env={"PATH": os.environ["PATH"], "PYTHONPATH": str(top / "code")},
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )


def fill(top: Path) -> None:
    (top / "code").mkdir()
    archive = ["git", "archive", RELEASE, "hostd", "tests/state_host.py"]
    files = subprocess.run(archive, cwd=ROOT, capture_output=True, check=True).stdout
    subprocess.run(["tar", "-xC", top / "code"], input=files, check=True)
    done = run_release(top, FILL, top / "data")
    assert done.returncode == 0, done.stderr


@pytest.fixture(scope="module")
def release() -> Path:
    return kept("state-of-release", (RELEASE, FILL), fill)


@pytest.fixture
def data(release: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    return Path(shutil.copytree(release / "data", tmp_path_factory.mktemp("old") / "data"))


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


def test_the_release_reads_what_is_committed_until_the_upgrade_is_done(release, data):
    def commit(name: str, *, schema: int) -> list[str]:
        with StateHost(data) as host, closing(Client(socket_path=str(host.socket))) as client:
            host.parts.store.common_schema = lambda: schema
            volume = hostd.Volume.from_name("v", client=client)
            with volume.batch_upload() as batch:
                batch.put_file(io.BytesIO(b"y" * 2000), name)
            assert b"".join(volume.read_file("file")) == b"x" * 5000
            assert len(hostd.Dict.from_name("d", client=client)) == 1
            return [each.path for each in volume.listdir("/")]

    commit("meanwhile", schema=2)
    done = run_release(release, READ, data)
    assert done.stdout == "[('file', 5000), ('meanwhile', 2000)]\n", done.stderr
    assert commit("patch", schema=3) == ["file", "meanwhile", "patch"]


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


@pytest.mark.parametrize("way", [as_it_is, restored_from_its_backup, restored_by_the_command])
def test_state_of_the_release_opens_whole_and_has_no_owners(data, way):
    way(data)
    with StateHost(data) as host:
        client, store = Client(socket_path=str(host.socket)), host.parts.store
        host.do(store.propose(RaiseSchema(at_us=4, version=SCHEMA_VERSION)))
        assert store.schema == SCHEMA_VERSION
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


def test_copy_from_a_leader_of_the_release_gets_the_new_tables(data, tmp_path):
    disk = Disk(tmp_path / "state.db", ballast_bytes=0, joins=True)
    disk.open()
    disk.replace(data / "backup")
    counts = "SELECT (SELECT count(*) FROM apps), count(*) FROM owners"
    assert (disk.schema, disk._open_db().execute(counts).fetchone()) == (2, (1, 0))
    disk.close()


def test_release_reads_state_and_copies_until_the_schema_is_raised(release, data):
    state, copy = data / "state.db", data / "copy"
    with StateHost(data):
        snapshot.copy_state(state, copy)
    back = run_release(release, OPEN, state, copy)
    assert back.returncode == 0, back.stderr
    with StateHost(data) as host:
        host.do(host.parts.store.propose(RaiseSchema(at_us=4, version=SCHEMA_VERSION)))
    assert f"state.db has schema {SCHEMA_VERSION}" in run_release(release, OPEN, state, copy).stderr
