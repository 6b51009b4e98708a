"""A saved copy of a directory is that directory, and saving it costs what has changed."""

import contextlib
import mmap
import os
import random
import shutil
import sqlite3
import subprocess
import sys
import time

import pytest

from hostd.errors import StorageFullError
from hostd.fs import CAS, ImageStore, directory
from hostd.fs.ingest import ingest_directory
from hostd.fs.saving.directory_saver import DirectorySaver
from hostd.fs.saving.file_reader import REWRITE_NS
from hostd.fs.saving.reader import ChangeReader
from hostd.fs.saving.restoring import restore_tree
from hostd.fs.saving.stat_cache import SETTLED_NS
from hostd.fs.tree import differences
from hostd.fs.versions.patching import whole_tree
from tests.support.layers import change_at_random


class WatchedStore(CAS):
    """Counts the files that are hashed, and lets a program write in the middle of each copy."""

    asked = 0

    def meanwhile(self):
        pass

    def is_verified(self, name, **options):
        self.asked += 1
        return super().is_verified(name, **options)

    def check_room(self, size, **options):
        self.meanwhile()


class Home:
    def __init__(self, top):
        self.top, self.path, self.cas = top, top / "home", WatchedStore(top / "cas")
        self.images, self.image = ImageStore(self.cas, top / "images"), None
        self.path.mkdir()
        self.restart()

    def restart(self):
        cache = self.top / "cache"
        self.saver = DirectorySaver(self.images, self.path, saved=self.image, cache_file=cache)

    def save(self, **options):
        time.sleep(SETTLED_NS / 1e9)  # Younger files are read again in any case.
        self.image = self.saver.save(**options)

    def restored(self):
        shutil.rmtree(target := self.top / "restored", ignore_errors=True)
        restore_tree(self.cas, whole_tree(self.images, self.image, sync=False), target)
        return target

    def differences(self):
        other = CAS(self.top / "other")
        trees = (ingest_directory(e, other, sync=False) for e in (self.path, self.restored()))
        return differences(*trees)

    def sh(self, line):
        subprocess.run(["sh", "-ec", line], cwd=self.path, check=True, timeout=60)


@pytest.fixture
def home(tmp_path):
    return Home(tmp_path)


@pytest.mark.parametrize(
    "change",
    [
        "yes new | head -c 4000 > next; touch -r d/a next; mv next d/a",
        "touch -r d/a time; yes new | head -c 4000 > d/a; touch -r time d/a",
        "mv d t; mv e d; mv t e",
        "ln d/a 0; ln e/a z",
        "echo more >> d/twin",
        "cp -p twin copy; mv copy twin",
        "mv d moved",
        "rm -r d; echo file > d; rm twin; mkdir twin",
        "mkfifo pipe; ln -s nowhere link; chmod 700 d; touch \"$(printf 'a\\377\\nb')\"",
        pytest.param("chown 999:998 d d/a; chmod 4755 d/a", marks=pytest.mark.root),
    ],
)
def test_a_change_is_saved_by_the_next_daemon_and_restored(home, change):
    home.sh("mkdir d e; for n in d e; do yes $n | head -c 4000 > $n/a; done; touch -r d/a e/a")
    home.sh("seq 900 > twin; ln twin d/twin")
    os.setxattr(home.path / "e/a", "user.note", b"mine")
    home.save()
    home.restart()
    home.sh(change)
    home.save()
    assert home.differences() == []


def test_holes_stay_holes_also_in_a_store_that_got_the_file_as_a_stream(home):
    home.sh("truncate -s 20M sparse; echo middle >> sparse; truncate -s 40M sparse")
    home.save()
    assert (home.restored() / "sparse").stat().st_blocks * 512 <= 64 << 10
    with home.cas.writer() as blob, (home.path / "sparse").open("rb") as source:
        shutil.copyfileobj(source, blob, 1 << 20)
        name = blob.commit()
    assert home.cas.path(name).stat().st_blocks * 512 <= 2 << 20
    assert home.differences() == []


@pytest.mark.parametrize("change", ["echo line >> d/7", "mv d e"])
def test_unchanged_files_are_not_read_again_by_the_next_daemon(home, change):
    home.sh("mkdir d; for n in $(seq 300); do seq $n 999 > d/$n; done")
    home.save()
    home.restart()
    home.sh(change)
    home.cas.asked = 0
    home.save()
    assert home.cas.asked < 20
    assert home.differences() == []


def test_one_changed_line_stores_no_new_index(home):
    home.sh("for n in $(seq 500); do echo $n > $n; done")
    home.save()
    before = home.cas.statistics().bytes_written
    home.sh("echo line >> 7")
    home.save()
    assert home.cas.statistics().bytes_written - before < 2_000


def test_a_stat_cache_of_another_copy_is_not_believed(home):
    home.save()
    first = home.image
    home.sh("seq 999 > a")
    home.save()
    home.image = first
    home.restart()
    home.save()
    assert home.differences() == []


@pytest.mark.parametrize("which", [0, -1], ids=["index", "file"])
def test_what_the_store_has_lost_is_stored_again(home, which):
    home.sh("seq 999 > a")
    home.save()
    home.cas.delete(list(home.images.blobs(home.image))[which])
    home.save(checks_content=True)
    assert home.differences() == []


def test_a_file_that_changes_while_it_is_read_keeps_its_quiet_copy_and_is_marked(home):
    (path := home.path / "checkpoint").write_bytes(quiet := os.urandom(9_000))
    home.save()
    home.cas.meanwhile = lambda: path.write_bytes(os.urandom(9_000))
    home.cas.meanwhile()
    home.save()
    del home.cas.meanwhile
    assert (home.restored() / "checkpoint").read_bytes() == quiet
    assert home.saver.reader.changing == {b"/checkpoint"}
    home.save()
    assert home.differences() == []
    assert not home.saver.reader.changing


def test_a_log_that_grows_while_it_is_read_is_saved(home):
    with (home.path / "log").open("ab", buffering=0) as log:
        log.write(b"first\n" * 500)
        home.save()
        log.write(b"second\n" * 500)
        home.cas.meanwhile = lambda: log.write(b"more\n")
        home.save()
    del home.cas.meanwhile
    assert (home.restored() / "log").read_bytes().count(b"second\n") == 500
    assert not home.saver.reader.changing


@pytest.mark.parametrize("size", [5_000, 2 << 20])
def test_a_second_write_through_a_mapping_is_saved(home, size):
    (home.path / "array").write_bytes(bytes(size))
    with (home.path / "array").open("r+b") as file, mmap.mmap(file.fileno(), size) as mapped:
        for value in (b"1", b"2"):
            mapped[:1] = value
            home.save()
            assert (home.restored() / "array").read_bytes()[:1] == value


def test_a_half_rewritten_file_keeps_its_last_whole_content_for_a_moment(home):
    (path := home.path / "checkpoint").write_bytes(bytes(9_000))
    saved = (reader := ChangeReader(home.path, home.cas)).read(directory())

    def size(later_ns, **options):
        now_ns = path.stat().st_ctime_ns + later_ns
        return reader.read(saved, now_ns=now_ns, **options).children[b"checkpoint"].size

    with path.open("wb", buffering=0) as file:
        file.write(bytes(5_000))
        assert size(0, is_background=True) == 9_000
        assert size(2 * REWRITE_NS, is_background=True) == 5_000
        assert size(0) == 5_000


TRANSFERS = """
import random, sqlite3, sys, time
db = sqlite3.connect("bank.db", isolation_level=None)
db.executescript(f"PRAGMA journal_mode={sys.argv[1]}; PRAGMA synchronous=OFF; PRAGMA cache_size=2; PRAGMA wal_autocheckpoint=40")
print(flush=True)
while True:
    db.execute("BEGIN")
    for amount in (1, -1) * 10:
        db.execute("UPDATE accounts SET money = money + ? WHERE rowid = ?", (amount, random.randint(1, 2000)))
    db.execute("COMMIT")
    time.sleep(random.choice([0] * 20 + [0.02]))
"""


@pytest.mark.parametrize("mode", ["delete", "wal"])
def test_every_copy_of_a_busy_database_is_consistent(home, mode):
    with contextlib.closing(sqlite3.connect(home.path / "bank.db")) as db, db:
        db.execute("CREATE TABLE accounts (money, padding)")
        db.executemany("INSERT INTO accounts VALUES (0, ?)", [[os.urandom(999)]] * 2_000)
    home.save()
    command = [sys.executable, "-c", TRANSFERS, mode]
    with subprocess.Popen(command, cwd=home.path, stdout=subprocess.PIPE) as writer:
        try:
            writer.stdout.readline()
            for _ in range(15):
                home.save()
                with contextlib.closing(sqlite3.connect(home.restored() / "bank.db")) as db:
                    assert db.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
                    assert db.execute("SELECT sum(money) FROM accounts").fetchall() == [(0,)]
            assert writer.poll() is None
        finally:
            writer.kill()


@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(n, marks=pytest.mark.long) for n in range(1, 20))]
)
def test_the_copy_follows_whatever_happens_in_the_directory(home, seed):
    dice = random.Random(seed)
    for _ in range(30):
        change_at_random(home.path, dice)
        if dice.random() < 0.2:
            home.restart()
        home.save()
        assert home.differences() == []


def test_a_cancelled_save_ends_before_its_next_file_and_the_next_daemon_saves_all(home):
    home.sh("for name in a b c; do yes $name | head -c 5000000 > $name; done")
    home.cas.meanwhile = lambda: setattr(home.saver.reader, "is_cancelled", True)
    with pytest.raises(InterruptedError):
        home.save()
    del home.cas.meanwhile
    home.restart()
    home.save()
    assert home.differences() == []


@pytest.mark.parametrize("restart", ["none", "with the stat cache", "without it"])
def test_a_file_that_does_not_fit_holds_up_no_other_and_its_predecessor_stays(home, restart):
    def refuse_large(size, **_):
        if size > 50_000:
            raise StorageFullError("no space")

    home.sh("mkdir step-1; seq 2000 >step-1/model")
    home.save()
    if restart == "without it":
        home.saver.reader.cache = None
    home.saver.reader.allows_partial = True
    home.cas.check_room = refuse_large
    home.sh("rm -r step-1; seq 20000 >model-2; seq 1000 >table")
    home.save()
    with pytest.raises(StorageFullError, match="1 file"):
        home.saver.reader.check_complete()
    assert sorted(each.name for each in home.restored().rglob("*")) == ["model", "step-1", "table"]

    del home.cas.check_room
    if restart != "none":
        home.restart()
    home.save()
    home.saver.reader.check_complete()
    assert not home.differences()
