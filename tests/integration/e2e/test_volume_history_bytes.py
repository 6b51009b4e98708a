"""What a volume's versions take on the disk when real jobs change large files."""

import hashlib
import json
import sqlite3
import uuid
from contextlib import closing

import pytest

from hostd.control.storage.history_limit import BYTES_MIN, TIMES_LARGEST
from tests.cluster.lab import wait_for

MIB = 1 << 20
ADD_ROWS = """
import os, sqlite3, sys
with sqlite3.connect("/data/file") as db:
    db.execute("create table if not exists calls (payload)")
    rows = ((os.urandom(3900),) for _ in range(int(sys.argv[1])))
    db.executemany("insert into calls values (?)", rows)
"""
MODEL_BYTES = BYTES_MIN // TIMES_LARGEST + MIB
REWRITE = f"head -c {MODEL_BYTES} /dev/urandom > /data/file; md5sum < /data/file"


class Volume:
    def __init__(self, daemon, directory):
        self.daemon, self.directory, self.name = daemon, directory, uuid.uuid4().hex[:8]
        self.hostctl("volume", "create", self.name)

    def hostctl(self, *words):
        done = self.daemon.hostctl("-qy", *words, cwd=self.directory)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def job(self, *command, name="job"):
        options = ("--no-files", "--wait", "--cpu", "0.2", "--name", f"{name}-{self.name}")
        return self.hostctl("submit", *options, "--volume", f"{self.name}:/data", *command)

    def stored_bytes(self):
        row = json.loads(self.hostctl("--json", "volume", "du", self.name))
        return row.get("items", [row])[0]["physical_bytes"]

    def versions(self):
        items = json.loads(self.hostctl("--json", "volume", "versions", self.name))["items"]
        return [each["version"] for each in items]

    def fetched(self):
        (self.directory / "file").unlink(missing_ok=True)
        self.hostctl("volume", "get", self.name, "/file", "file")
        return self.directory / "file"


@pytest.fixture
def volume(daemon, tmp_path):
    made = Volume(daemon, tmp_path)
    yield made
    made.hostctl("volume", "delete", made.name)


@pytest.mark.parametrize("rows", [4_000, pytest.param(25_000, marks=pytest.mark.long)])
def test_a_new_row_stores_little_of_a_database(volume, rows):
    """The larger file is linked into the store, and the smaller one is copied."""
    for count in (rows, 1):
        volume.job("python", "-c", ADD_ROWS, str(count))
    before = volume.stored_bytes()
    for _ in range(3):
        volume.job("python", "-c", ADD_ROWS, "1")
    assert volume.stored_bytes() - before < rows * 4096 // 4
    assert len(volume.versions()) == 5
    with closing(sqlite3.connect(volume.fetched())) as db:
        assert db.execute("pragma integrity_check").fetchall() == [("ok",)]
        assert db.execute("select count(*) from calls").fetchone() == (rows + 4,)


def test_a_large_file_that_is_only_opened_for_writing_is_not_stored_again(volume):
    volume.job("head -c 9000000 /dev/urandom > /data/file")
    before = volume.stored_bytes()
    volume.job("touch /data/file; : >> /data/file")
    assert volume.stored_bytes() - before < MIB


def test_the_holes_of_a_sparse_file_do_not_count(volume):
    digest = volume.job("truncate -s 100M /data/file; echo end >> /data/file; md5sum < /data/file")
    assert volume.stored_bytes() < MIB
    assert hashlib.md5(volume.fetched().read_bytes()).hexdigest() in digest


def test_the_oldest_versions_go_unless_a_kept_job_has_read_them(volume):
    volume.job(REWRITE)
    volume.job("true", name="kept")
    volume.hostctl("job", "keep", f"kept-{volume.name}")
    volume.job(REWRITE)
    volume.job("true", name="other")
    digests = [volume.job(REWRITE) for _ in range(3)]
    wait_for("the limit", lambda: len(volume.versions()) == 4)
    *_, oldest, kept = volume.versions()
    assert kept == 1
    assert volume.stored_bytes() < (1 + TIMES_LARGEST) * MODEL_BYTES + MIB
    assert "reached its size limit" in volume.hostctl("job", "show", f"other-{volume.name}")

    volume.hostctl("volume", "restore", volume.name, str(oldest))
    assert volume.job("md5sum < /data/file") == digests[0]
    volume.hostctl("job", "keep", "--undo", f"kept-{volume.name}")


@pytest.mark.long
def test_deleting_all_files_leaves_the_versions_before_it(volume):
    for _ in range(2):
        volume.job(REWRITE)
    before = volume.versions()
    volume.job("rm /data/file")
    volume.job("echo small > /data/other")
    assert volume.stored_bytes() > 2 * MODEL_BYTES
    assert volume.versions()[2:] == before
