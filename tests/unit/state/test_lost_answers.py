"""A change whose answer is lost is asked for again, succeeds, and takes effect once."""

from __future__ import annotations

import io
import json
import sqlite3
from contextlib import closing

import pytest

import hostd
from hostd.cli.group import run_command_line
from hostd.errors import AlreadyExistsError, NotFoundError
from hostd.ids import new_id
from hostd.sdk.asking import CONTAINER_AGAIN_S
from hostd.sdk.client import Client
from hostd.store import CreateObject, replies, schema
from hostd.store.once import KEPT_US
from tests.lossy import lossy_proxy


@pytest.fixture
def lose(host, monkeypatch):
    with lossy_proxy(host.socket) as proxy:
        monkeypatch.setenv("HOSTD_SOCKET", str(proxy.path))
        yield proxy.lose
        Client.shared().close()


@pytest.fixture
def direct(host):
    client = Client(socket_path=str(host.socket))
    yield client
    client.close()


@pytest.fixture
def hostctl(capsys):
    def run(*arguments: str):
        assert run_command_line([*arguments, "--yes", "--json"]) == 0, capsys.readouterr().err
        return json.loads(capsys.readouterr().out or "null")

    return run


@pytest.fixture
def name():
    return new_id("rq")


@pytest.mark.parametrize("kind", [hostd.Dict, hostd.Queue, hostd.Volume, hostd.Secret])
def test_objects_are_created_and_deleted(lose, name, kind):
    content = [{"KEY": "value"}] if kind is hostd.Secret else []
    with lose("PUT" if content else "POST"):
        kind.objects.create(name, *content)
    with pytest.raises(AlreadyExistsError):
        kind.objects.create(name, *content)
    with lose("DELETE"):
        kind.objects.delete(name)
    with pytest.raises(NotFoundError):
        kind.objects.delete(name)


def test_the_answer_outlives_a_restart(host, lose, name):
    with lose("PUT", then=host.restart):
        hostd.Secret.objects.create(name, {"KEY": "value"})


def test_an_ephemeral_object_is_made_once(lose, direct):
    def count():
        return len(direct.request("GET", "/api/v1/objects?kind=dict")["items"])

    before = count()
    with lose("POST"), hostd.Dict.ephemeral():
        assert count() == before + 1


def test_each_change_of_a_volume_is_one_version(lose, hostctl, name):
    volume = hostd.Volume.from_name(name, create_if_missing=True)
    with lose("/upload"), volume.batch_upload() as batch:
        batch.put_file(io.BytesIO(b"content"), "/a")
    with lose("/copy"):
        volume.copy_files(["a"], "b")
    with lose("/remove"):
        volume.remove_file("a")
    assert [each.path for each in volume.listdir("/")] == ["b"]
    with lose("/restore"):
        hostctl("volume", "restore", name, "1")
    assert [each["version"] for each in hostctl("volume", "versions", name)["items"]] == [
        4,
        3,
        2,
        1,
    ]


def test_what_others_wrote_between_the_attempts_stays(host, lose, direct, name):
    for kind, write in ((hostd.Dict, lambda d: d.put("k", 1)), (hostd.Queue, lambda q: q.put(1))):
        theirs = kind.from_name(name, create_if_missing=True, client=direct).hydrate()
        with lose("/clear", then=lambda: write(theirs)):  # noqa: B023 - called inside this round
            kind.from_name(name).clear()
        assert theirs.len() == 1

    hostd.Secret.objects.create(name, {"KEY": "first"})
    secret = hostd.Secret.from_name(name, client=direct)
    with lose("PUT", then=lambda: secret.update({"KEY": "theirs"})):
        hostd.Secret.from_name(name).update({"KEY": "ours"})
    sealed = host.do(host.parts.store.secrets.find(secret.object_id)).sealed
    assert host.parts.sealer.open(sealed) == {"KEY": "theirs"}


def test_items_and_entries_are_put_and_taken_once(lose, name):
    queue = hostd.Queue.from_name(name, create_if_missing=True)
    with lose("/put"):
        queue.put_many([1, 2])
    with lose("/take"):
        assert queue.get() == 1
    assert queue.len() == 1
    entries = hostd.Dict.from_name(name, create_if_missing=True)
    with lose("/put"):
        assert entries.put("k", 1, skip_if_exists=True)
    with lose("/pop"):
        assert entries.pop("k") == 1


def test_hostctl_repeats_its_changes(lose, hostctl, name):
    with lose("POST"):
        assert hostctl("environment", "create", name)["id"] == name
    with lose("POST"):
        assert hostctl("user", "add", name)["name"] == name
    with lose("PUT"):
        assert hostctl("secret", "create", name, "KEY=value")["keys"] == ["KEY"]
    with lose("/rename"):
        assert hostctl("secret", "rename", name, name + "2")["name"] == name + "2"
    for command in (
        ("token", "revoke", hostctl("token", "create", "--user", name)["id"]),
        ("endpoint", "token", "revoke", hostctl("endpoint", "token", "create")["id"]),
        ("user", "delete", name),
        ("environment", "delete", name),
    ):
        with lose("DELETE"):
            hostctl(*command)


def test_a_key_stands_for_one_request_of_one_user(host, direct, name):
    def create(client, environment):
        return client.request("POST", "/api/v1/environments", {"name": environment}, key=name)

    assert create(direct, name) == create(direct, name)
    assert create(direct, name + "2")["id"] == name + "2"
    other = Client(url=host.url, token=host.parts.identities.host_token)
    with pytest.raises(AlreadyExistsError):
        create(other, name)
    other.close()
    for each in (name, name + "2"):
        direct.request("DELETE", f"/api/v1/environments/{each}")


def test_an_attempt_that_reaches_the_log_late_changes_nothing(host, name):
    store, now_us = host.parts.store, host.clock.wall_us()

    def attempt(at_us):
        new = new_id("di")
        command = CreateObject(
            at_us=at_us, id=new, object_kind="dict", environment="main", name=new
        )
        return host.do(store.propose_once(command, name))

    first = attempt(now_us - KEPT_US - 1)
    with pytest.raises(AlreadyExistsError, match="has taken effect"):
        attempt(now_us - 1)
    assert json.loads(host.do(store.answers.find(name, now_us - 1))) == first
    assert host.do(store.answers.find(name, now_us)) is None
    assert attempt(now_us) != first


def test_answers_outlast_the_attempts_of_a_container():
    last_attempt_us = round(CONTAINER_AGAIN_S * 1e6)
    assert last_attempt_us < KEPT_US
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as db:
        schema.migrate(db, identity="test")
        replies.remember(db, "first", 0, 7)
        replies.remember(db, "another", last_attempt_us, 8)
        assert replies.recall(db, "first", int) == 7
