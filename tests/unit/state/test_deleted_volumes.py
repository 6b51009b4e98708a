"""Deleting volumes and bringing them back, against the real API, store and garbage collection."""

from __future__ import annotations

import io
import os
from contextlib import closing

import pytest

import hostd
from hostd.cli.group import run_command_line
from hostd.errors import (
    AlreadyExistsError,
    ConflictError,
    NotFoundError,
    PermissionDeniedError,
    QuotaExceededError,
)
from hostd.sdk.client import Client
from hostd.store import Housekeeper
from hostd.store.access.policy import SetPolicy
from hostd.store.files.deleted_volumes import KEPT_US


def put(volume, name, data):
    with volume.batch_upload(force=True) as batch:
        batch.put_file(io.BytesIO(data), name)


def collect(host, monkeypatch):
    """Everything that the state does not name, however young."""
    parts = host.parts
    monkeypatch.setattr("hostd.fs.reclaim.collector.GRACE_MIN_S", -60)
    monkeypatch.setattr("hostd.fs.keeper.GRACE_MIN_S", -60)
    host.do(parts.storage.keeper.collect(grace_s=-60))
    return sum(parts.cas.size(name) for name in parts.cas)


def hostctl(*arguments):
    return run_command_line(["volume", *arguments, "--yes"])


def test_a_deleted_volume_comes_back_whole_for_a_day_and_then_its_content_goes(own, monkeypatch):
    volume, data = hostd.Volume.from_name("v", create_if_missing=True), os.urandom(100_000)
    put(volume, "a", data)
    put(volume, "a", b"second")
    assert (hostctl("quota", "v", "1M"), hostctl("delete", "v"), hostctl("ls", "v")) == (0, 0, 3)
    own.clock.ahead_us = KEPT_US - 3_600_000_000
    own.do(Housekeeper(own.parts.store, own.clock).sweep())
    collect(own, monkeypatch)
    assert hostctl("create", "v") == 0
    assert hostctl("undelete", "v") == AlreadyExistsError.exit_status
    assert (hostctl("undelete", "v", "--as", "old"), hostctl("undelete", "v")) == (0, 3)
    back = hostd.Volume.from_name("old")
    assert back.object_id == volume.object_id
    back.restore(1)
    assert b"".join(back.read_file("a")) == data
    with pytest.raises(QuotaExceededError):
        put(back, "b", bytes(2**20))
    assert hostctl("delete", "old") == 0
    own.clock.ahead_us += KEPT_US
    assert hostctl("undelete", "old") == 3
    own.do(Housekeeper(own.parts.store, own.clock).sweep())
    assert collect(own, monkeypatch) < len(data)


def test_what_a_patch_has_replaced_is_collected_and_du_tells_the_garbage(own, monkeypatch):
    volume, ask = hostd.Volume.from_name("v", create_if_missing=True), Client.shared().request
    with volume.batch_upload() as batch:
        for number in range(300):
            batch.put_file(io.BytesIO(b"x" * 100), f"d/{number}")
        batch.put_file(io.BytesIO(os.urandom(10**6)), "big")
    put(volume, "big", b"small")
    assert hostctl("prune", "v") == 0
    usage = ask("GET", f"/api/v1/volumes/{volume.object_id}/usage")
    assert usage["physical_bytes"] < 10**5 < 10**6 < usage["garbage_bytes"]
    for _ in range(2):
        assert collect(own, monkeypatch) <= usage["physical_bytes"]
        assert len(volume.listdir("/", recursive=True)) == 302
    assert ask("GET", f"/api/v1/volumes/{volume.object_id}/usage")["garbage_bytes"] <= 4096


def test_only_its_owner_brings_it_back_or_gives_it_up_and_within_their_quota(own):
    ask = Client.shared().request
    own.do(own.parts.store.propose(SetPolicy(at_us=1, ownership=True)))
    tokens = []
    for name in ("ada", "bob"):
        ask("POST", "/api/v1/users", {"name": name})
        tokens.append(ask("POST", "/api/v1/tokens", {"user": name})["token"])
    with (
        closing(Client(url=own.url, token=tokens[0])) as ada,
        closing(Client(url=own.url, token=tokens[1])) as bob,
    ):
        wanted = {"kind": "volume", "name": "hers", "create": "new", "is_private": True}
        made = ada.request("POST", "/api/v1/objects", wanted)
        put(hostd.Volume.from_name("hers", client=ada), "a", b"x" * 2000)
        assert ada.request("DELETE", f"/api/v1/objects/{made['id']}")["kept_until_us"]
        path = f"/api/v1/deleted-volumes/{made['id']}"
        for request in (("POST", f"{path}/undelete", {}), ("DELETE", path)):
            with pytest.raises(PermissionDeniedError, match="belongs to ada"):
                bob.request(*request)
        assert hostctl("quota", "--user", "ada", "1K") == 0
        with pytest.raises(QuotaExceededError):
            ada.request("POST", f"{path}/undelete", {})
        assert hostctl("quota", "--user", "ada", "none") == 0
        assert ada.request("POST", f"{path}/undelete", {}) == made
        assert (hostctl("delete", "ada/hers"), hostctl("purge", "ada/hers")) == (0, 0)
        with pytest.raises(NotFoundError, match="within the last day"):
            ada.request("POST", f"{path}/undelete", {})


def test_a_mounted_volume_is_not_deleted_and_a_last_commit_is_waited_for(own, monkeypatch):
    hostd.Volume.from_name("v", create_if_missing=True).hydrate()
    answers = iter([["ct-ending"], ["ct-ending"], []])
    with monkeypatch.context() as patch:
        patch.setattr("hostd.control.objects.volume_users.ENDING_WAIT_S", 0)
        patch.setattr(own.parts.attachments, "users_of", lambda _: ["ct-busy"])
        with pytest.raises(ConflictError, match="volume v is mounted by container ct-busy"):
            hostd.Volume.delete("v")
    monkeypatch.setattr(own.parts.attachments, "users_of", lambda _: next(answers))
    hostd.Volume.delete("v")
    assert next(answers, None) is None
