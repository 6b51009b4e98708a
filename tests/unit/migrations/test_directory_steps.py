"""The steps for the files beside the state can be repeated after a failure at any point."""

import asyncio
import errno
import json
import os
import sqlite3
from contextlib import closing

import pytest

from hostd.errors import StorageFullError
from hostd.migrations import migrate_directory
from hostd.store import History
from hostd.store.history import EventSearch
from tests.support.databases import query


def lines(*times):
    return "".join(json.dumps({"at_us": each, "text": "line"}) + "\n" for each in times)


@pytest.fixture
def logs(tmp_path):
    (tmp_path / "logs/ap-1").mkdir(parents=True)
    return tmp_path / "logs/ap-1"


def contents(directory):
    return {each.name: each.read_text() for each in directory.iterdir()}


def test_an_empty_directory_stays_empty(tmp_path):
    migrate_directory(tmp_path)
    assert contents(tmp_path) == {}


def test_the_end_of_a_log_is_appended_once_although_the_disk_was_full(tmp_path, logs, monkeypatch):
    def refuse(_):
        raise OSError(errno.ENOSPC, "No space left on device")

    (logs / "ct-1.jsonl").write_text(lines(1))
    (logs / "ct-1.end").write_text(lines(8, 9))
    with monkeypatch.context() as patch:
        patch.setattr(os, "fsync", refuse)
        with pytest.raises(StorageFullError):
            migrate_directory(tmp_path)
    migrate_directory(tmp_path)
    assert contents(logs) == {"ct-1.jsonl": lines(1, 8, 9)}


@pytest.mark.parametrize(("last_us", "files"), [(2, 3), (7, 1)])
def test_segments_go_only_if_the_first_file_is_newer(tmp_path, logs, last_us, files):
    (logs / "ct-1.jsonl").write_text(lines(1, last_us))
    (logs / "ct-1.900-5.segment").write_text(lines(3, 4))
    (logs / "ct-1.1000-7.segment").write_text(lines(5, 6))
    migrate_directory(tmp_path)
    assert len(contents(logs)) == files


def test_the_history_loses_only_the_records_of_calls_that_never_ended(tmp_path):
    path = tmp_path / "history.db"
    History(path).close()
    with closing(sqlite3.connect(path)) as db, db:
        for state in ("running", "failed"):
            record = json.dumps({"state": state}).encode()
            db.execute("INSERT INTO calls VALUES (?, 1, 'ap-1', ?, NULL)", (state, record))
    migrate_directory(tmp_path)
    assert query(path, "SELECT id FROM calls") == [("failed",)]


def test_the_command_lines_and_addresses_in_earlier_events_become_private(tmp_path):
    path = tmp_path / "history.db"
    History(path).close()
    earlier = [
        {"request": "POST /api/v1/jobs", "text": "submitted train.py --key marked"},
        {"action": "Give up notifications to ada: refused", "target": "marked@example.org"},
        {"request": "POST /api/v1/users", "text": "added user bob"},
    ]
    with closing(sqlite3.connect(path, isolation_level=None)) as db:
        for number, fields in enumerate(earlier):
            event = {"id": f"ev-{number}", "at_us": number, "actor": "ada (token)", "action": ""}
            event |= {"target": "", "outcome": "done", "request": "", **fields}
            row = event["id"], number, json.dumps(event).encode()
            db.execute("INSERT INTO events VALUES (?, ?, '', ?)", row)
    migrate_directory(tmp_path)

    def found(reader, text):
        search = EventSearch(reader=reader, text=text)
        return [each.id for each in asyncio.run(history.events(limit=9, search=search))]

    with closing(History(path)) as history:
        assert found(None, "marked") == ["ev-1", "ev-0"]
        assert found("ada", "marked") == ["ev-0"]
        assert found("bob", "marked") == []
        assert found("bob", "added user") == ["ev-2"]


def test_a_damaged_history_is_left_to_be_set_aside(tmp_path):
    (tmp_path / "history.db").write_text("no database" * 100)
    migrate_directory(tmp_path)
    assert contents(tmp_path) == {"history.db": "no database" * 100}
