"""hostctl cluster and hostctl backup against the real API and store."""

from __future__ import annotations

import json
import sqlite3
import threading
import tracemalloc
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from hostd.cli.group import run_command_line
from hostd.ids import ImageId
from hostd.store import RecordLayer
from hostd.store.recovery import restore_staged
from tests.state_host import StateHost

IMAGE = ImageId("im-" + "a" * 26)


@pytest.fixture
def restarted() -> threading.Event:
    return threading.Event()


@pytest.fixture
def host(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, restarted: threading.Event
) -> Iterator[StateHost]:
    with StateHost(tmp_path, restart=restarted.set) as running:
        monkeypatch.setenv("HOSTD_SOCKET", str(running.socket))
        yield running


def hostctl(capsys: pytest.CaptureFixture[str], *arguments: str) -> tuple[int, str]:
    status = run_command_line(list(arguments))
    return status, capsys.readouterr().out


def record(host: StateHost, key: str) -> None:
    host.do(host.parts.store.propose(RecordLayer(at_us=1, key=key, image_id=IMAGE)))


def test_cluster_of_one_says_who_leads_and_what_it_cannot_bear(
    host: StateHost, capsys: pytest.CaptureFixture[str]
) -> None:
    member = host.parts.store.identity
    status, text = hostctl(capsys, "cluster", "members", "-o", "json")
    (only,) = json.loads(text)["items"]
    assert (status, only["id"], only["role"], only["is_leader"]) == (0, member, "voter", True)
    assert member in hostctl(capsys, "cluster", "leader")[1]
    status, text = hostctl(capsys, "cluster", "check")
    assert (status, "no voter may die" in text) == (0, True)
    assert hostctl(capsys, "cluster", "transfer-leader")[0] == 5


def test_backup_is_made_checked_and_put_in_place(
    host: StateHost, restarted: threading.Event, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "monday"
    record(host, "monday")
    assert hostctl(capsys, "backup", "create", str(file))[0] == 0
    assert file.stat().st_mode & 0o777 == 0o600
    assert hostctl(capsys, "backup", "verify", str(file))[0] == 0
    record(host, "tuesday")
    assert hostctl(capsys, "backup", "restore", str(file))[0] == 0

    assert restarted.wait(10)
    host.do(host._close())
    assert restore_staged(tmp_path / "state.db") is not None
    host.do(host._open())
    layers = host.parts.store.images
    assert host.do(layers.layer("monday")) == IMAGE
    assert host.do(layers.layer("tuesday")) is None


def test_a_large_file_is_sent_without_being_held_in_memory(
    host: StateHost, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file, size = tmp_path / "large", 64 << 20
    assert hostctl(capsys, "backup", "create", str(file))[0] == 0
    with closing(sqlite3.connect(file)) as db:
        db.execute(f"CREATE TABLE filler AS SELECT zeroblob({size})")
    tracemalloc.start()
    try:
        status, text = hostctl(capsys, "backup", "verify", str(file), "-o", "json")
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert (status, json.loads(text)["size_bytes"]) == (0, file.stat().st_size)
    assert peak < size / 2


def test_file_that_is_no_backup_is_refused(
    host: StateHost, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "letter"
    file.write_text("dear cluster" * 1_000)
    assert hostctl(capsys, "backup", "restore", str(file))[0] == 2
    assert not (tmp_path / "state.db.to-restore").exists()
