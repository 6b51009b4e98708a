"""Locks on a versioned volume exclude other containers, and carry what was written under them."""

import contextlib
import os
import secrets
import sqlite3
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psutil
import pytest

import hostd
from tests.cluster.lab import wait_for
from tests.support.workspaces import created, workspace_lab

pytestmark = pytest.mark.root

UNTIL = "until [ -e /tmp/{} ]; do sleep 0.02; done"
APPEND = """
mkdir -p /v/out; cd /v/out
for n in 1 2 3 4 5; do flock lock sh -c "[ -e t.csv ] || echo head >t.csv; echo $$-$(hostname)-$n >>t.csv"; done
"""
REDIRECTED = """
for n in 1 2 3 4 5; do flock /v/lock sh -c "[ -s /v/t.csv ] || echo head; echo $(hostname)-$n" >>/v/t.csv; done
"""
PRELUDE = "import fcntl, os, socket, sqlite3, time\nme = socket.gethostname()\n"
OPEN_FIRST = """
for n in range(5):
    with open("/v/t.csv", "a") as table:
        fcntl.{}(table, fcntl.LOCK_EX)
        table.write("head\\n" * (os.fstat(table.fileno()).st_size == 0) + f"{{me}}-{{n}}\\n")
"""
STAYS_OPEN = """
table = open("/v/t.csv", "a", buffering=1)
for n in range(5):
    with open("/v/t.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        print(os.getpid(), me, file=lock, flush=True)
        table.write("head\\n" * (os.fstat(table.fileno()).st_size == 0) + f"{me}-{n}\\n")
"""
UPGRADE = """
with open("/v/t.csv", "a+") as table:
    for n in range(5):
        fcntl.flock(table, fcntl.LOCK_SH)
        fcntl.flock(table, fcntl.LOCK_EX)
        table.write("head\\n" * (os.fstat(table.fileno()).st_size == 0) + f"{me}-{n}\\n")
        table.flush()
        fcntl.flock(table, fcntl.LOCK_UN)
"""
INSERT = """
db = sqlite3.connect("/v/s.db")
db.execute("create table if not exists t(n integer unique)")
for _ in range(15):
    db.execute("select count(*) from t").fetchall()
    db.execute("insert into t select count(*) from t")
    db.commit()
"""


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    with workspace_lab(tmp_path_factory) as made:
        yield made


def python(program):
    return f"python3 - <<'END'\n{PRELUDE}{program}\nEND"


class Volume:
    """A new volume, which all work mounts at /v."""

    def __init__(self, lab):
        self.lab, self.name, self.jobs = lab, f"v{secrets.token_hex(3)}", []
        self.handle = hostd.Volume.from_name(
            self.name, create_if_missing=True, client=lab.ada.client
        ).hydrate()

    def ctl(self, *words):
        done = self.lab.ada.run("-q", *words)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout.strip()

    def job(self, script="true", mode=""):
        """Start a job that has its view of the volume, and runs its script at ``finish``."""
        options = ("--no-files", "--cpu", "0.1", "--volume", f"{self.name}:/v{mode}")
        script = f"echo ready; {UNTIL.format('go')}; set -e\n{script}"
        self.jobs.append(job := self.ctl("submit", *options, "--", "sh", "-c", script))
        wait_for("its start", lambda: "ready" in self.ctl("logs", job))
        return job

    def sh(self, job, script):
        return self.ctl("exec", job, "--", "sh", "-c", script)

    def background(self, job, script, mark):
        """Leave a script running in a job, and wait until it has made its mark."""
        self.sh(job, f"({script}\n) >/tmp/said 2>&1 </dev/null & {UNTIL.format(mark)}")

    def finish(self, *jobs):
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda job: self.lab.ada.run("exec", job, "touch", "/tmp/go"), jobs))
        for job in jobs:
            self.ctl("attach", job)
            self.jobs.remove(job)
        assert not self.lab.ada.ask("GET", f"/volumes/{self.handle.object_id}/conflicts")["items"]

    def read(self, path):
        return b"".join(self.handle.read_file(path))

    def query(self, sql):
        with contextlib.closing(sqlite3.connect(":memory:")) as db:
            content = bytearray(self.read("s.db"))
            content[18:20] = b"\1\1"  # A database in memory has no write-ahead log.
            db.deserialize(content)
            assert db.execute("pragma integrity_check").fetchall() == [("ok",)]
            return db.execute(sql).fetchall()


@pytest.fixture
def volume(lab):
    yield (made := Volume(lab))
    for job in made.jobs:
        lab.ada.run("-y", "job", "cancel", job)


def assert_table(text, rows):
    head, *others = text.decode().split()
    assert (head, len(others), len(set(others) - {"head"})) == ("head", rows, rows), text


@pytest.mark.parametrize(
    ("script", "path"),
    [
        pytest.param(APPEND, "out/t.csv", id="flock-command"),
        pytest.param(REDIRECTED, "t.csv", id="redirected"),
        pytest.param(python(OPEN_FIRST.format("flock")), "t.csv", id="open-first"),
        pytest.param(python(OPEN_FIRST.format("lockf")), "t.csv", id="fcntl"),
        pytest.param(python(STAYS_OPEN), "t.csv", id="stays-open"),
        pytest.param(python(UPGRADE), "t.csv", id="upgrade"),
    ],
)
def test_a_table_under_a_lock_keeps_all_rows_and_one_header(volume, script, path):
    volume.finish(*(volume.job(script) for _ in range(3)))
    assert_table(volume.read(path), 15)


def test_sqlite_keeps_the_inserts_of_all_containers(volume):
    volume.finish(*(volume.job(python(INSERT)) for _ in range(3)))
    assert volume.query("select count(*), max(n) from t") == [(45, 44)]


def test_a_held_lock_excludes_others_until_its_holder_is_killed(volume):
    holder, other = volume.job(), volume.job()
    hold = "flock /v/lock sh -c 'echo first >/v/note; touch /tmp/held; exec sleep 600'"
    volume.background(holder, hold, "held")
    tries = "for how in -n '-n -s' '-w 0.3'; do flock $how /v/lock true; echo $?; done"
    assert volume.sh(other, tries).split() == ["1", "1", "1"]
    assert volume.sh(holder, tries).split() == ["1", "1", "1"]
    volume.ctl("-y", "job", "cancel", holder)
    assert volume.sh(other, "flock /v/lock cat /v/note") == "first"


def test_a_reader_gets_what_was_written_and_its_file_stays_under_its_lock(volume):
    writer, reader = volume.job(), volume.job()
    volume.sh(writer, "flock /v/f sh -c 'echo one >/v/f'")
    volume.sh(reader, "true >>/v/f")
    read = "flock -s /v/f sh -c 'cat /v/f; touch /tmp/held; {}; cat /v/f'; touch /tmp/done"
    volume.background(reader, read.format(UNTIL.format("on")), "held")
    volume.sh(writer, "flock /v/f sh -c 'echo two >/v/f'; flock /v/other touch /v/new")
    assert volume.sh(reader, "flock /v/other ls /v/new") == "/v/new"
    said = volume.sh(reader, f"touch /tmp/on; {UNTIL.format('done')}; cat /tmp/said")
    assert said.split() == ["one", "one"]
    assert volume.sh(reader, "flock -s /v/f cat /v/f") == "two"
    volume.finish(writer, reader)


READS_BEFORE_ITS_LOCK = """
def add(word):
    with open(os.open("/v/db", os.O_RDWR | os.O_CREAT), "r+") as file:
        words = file.read()
        fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        file.seek(0)
        file.write(f"{words}{word} ")
for tries in range(1, 50):
    try:
        add(os.environ["WORD"])
        break
    except BlockingIOError:
        time.sleep(0.1)
"""
"""DuckDB and HDF5 open a file in this way."""


def test_a_program_that_reads_before_its_lock_writes_over_nobody(volume):
    jobs = volume.job(), volume.job()
    for number in range(4):
        volume.sh(jobs[number % 2], f"WORD={number} {python(READS_BEFORE_ITS_LOCK)}")
    volume.finish(*jobs)
    assert volume.read("db") == b"0 1 2 3 "


def test_a_workspace_and_a_job_share_a_counter_and_an_open_database(lab, volume):
    count = "flock /v/lock sh -c 'echo $(($(cat /v/n 2>/dev/null) + {})) >/v/n'"
    insert = "db.execute('insert into t select count(*) from t'); db.commit()"
    stays = f"""db = sqlite3.connect("/v/s.db"); db.execute("create table t(n unique)"); {insert}
open("/tmp/open", "w")
while not os.path.exists("/tmp/on"): time.sleep(0.02)
{insert}; open("/tmp/done", "w")"""
    with created(lab, lab.ada, volume.name, "--volume", f"{volume.name}:/v") as workspace:
        job = volume.job(f"{count.format(1)}\n{python(INSERT)}")
        workspace.sh(f"({python(stays)}\n) >/tmp/said 2>&1 & {UNTIL.format('open')}")
        workspace.sh(count.format(10))
        volume.finish(job)
        workspace.sh(f"{count.format(100)}; touch /tmp/on; {UNTIL.format('done')}")
        workspace.ask("stop")
    assert volume.read("n") == b"111\n"
    assert volume.query("select count(*), max(n) from t") == [(17, 16)]


@pytest.mark.parametrize("is_forked", [False, True], ids=["plain", "copies-of-a-template"])
def test_functions_and_a_sandbox_share_a_table(volume, tmp_path, is_forked):
    (program := tmp_path / "app.py").write_text(f"""
import hostd, os, subprocess
app, volumes = hostd.App("locks"), {{"/v": hostd.Volume.from_name("{volume.name}")}}
LOADED = os.urandom(8)

@app.function(
    volumes=volumes, cpu=0.1, max_containers=3, single_use_containers=True, enable_memory_snapshot={is_forked}
)
def append(n):
    subprocess.run(["sh", "-ec", {APPEND!r}], check=True)
    return LOADED

@app.local_entrypoint()
def main():
    box = hostd.Sandbox.create("sleep", "600", app=app, volumes=volumes, isolation="runc")
    command = box.exec("sh", "-ec", {APPEND!r})
    loads = set(append.map(range(6)))
    assert len(loads) < 6 or not {is_forked}
    assert command.wait() == 0
    box.terminate()
    box.wait(raise_on_termination=False)
""")
    volume.ctl("run", program)
    assert_table(volume.read("out/t.csv"), 35)


def test_a_database_in_wal_mode_is_for_one_container_at_a_time(volume):
    first, second = volume.job(), volume.job()
    stays = """db = sqlite3.connect("/v/s.db"); db.execute("pragma journal_mode=wal")
db.execute("create table t(n)"); db.execute("insert into t values (1)"); db.commit()
open("/tmp/open", "w")
while not os.path.exists("/tmp/on"): time.sleep(0.02)
db.execute("insert into t values (2)"); db.commit(); db.close(); open("/tmp/done", "w")"""
    volume.background(first, python(stays), "open")
    insert = python("""db = sqlite3.connect("/v/s.db", timeout=0)
try: db.execute("insert into t values (3)"); db.commit(); db.close()
except sqlite3.Error as error: print(error)""")
    assert volume.sh(second, insert) == "database is locked"
    volume.sh(first, f"touch /tmp/on; {UNTIL.format('done')}")
    assert volume.sh(second, insert) == ""
    volume.finish(first, second)
    assert "WAL mode" in volume.lab.ada.run("logs", second).stderr + volume.ctl("logs", second)
    assert volume.query("select n from t") == [(1,), (2,), (3,)]


def test_a_write_without_the_lock_still_fails_its_job(volume):
    locking, careless = volume.job(), volume.job()
    volume.sh(locking, "flock /v/lock sh -c 'echo one >/v/f'")
    volume.finish(locking)
    volume.sh(careless, "echo two >/v/f; flock /v/lock true")
    other = volume.job()
    volume.sh(other, "flock /v/lock true")  # This commit for the lock must not excuse the job.
    volume.lab.ada.run("exec", careless, "touch", "/tmp/go")
    assert volume.lab.ada.run("attach", careless).returncode != 0
    assert volume.read("f") == b"one\n"


def test_only_a_job_that_has_taken_anothers_lock_loses_its_replay(volume):
    first, alone = volume.job("flock /v/lock touch /v/a"), volume.job("flock /v/own ls /v")
    second = volume.job("flock /v/lock ls /v/a")
    volume.finish(first)
    volume.finish(second, alone)
    assert volume.ctl("logs", alone).split() == ["ready", "own"]
    volume.jobs += [volume.ctl("job", "replay", each) for each in (first, alone)]
    refusal = volume.lab.ada.run("job", "replay", second)
    assert refusal.returncode != 0
    assert "has taken locks after other work" in " ".join(refusal.stderr.split())


def test_a_read_only_job_has_no_traps_and_keeps_its_version(volume):
    writer, reader = volume.job(), volume.job(mode=":ro")
    volume.background(writer, "flock /v sh -c 'touch /v/new /tmp/held; exec sleep 600'", "held")
    assert volume.sh(reader, "flock -n /v ls /v") == ""
    assert volume.sh(volume.job(), "flock -n /v true; echo $?") == "1"


def trap_of(lab):
    directory = f"{lab.host.run_dir}/locks"
    found = psutil.process_iter(["cmdline"])
    return next((e for e in found if directory in (e.info["cmdline"] or ())), None)


def test_locks_go_on_when_the_daemon_or_the_trap_is_killed(lab, volume):
    outside = python("""while not os.path.exists("/tmp/on"):
    with open("/tmp/lock", "w") as file: fcntl.flock(file, fcntl.LOCK_EX); fcntl.lockf(file, fcntl.LOCK_EX)
    open("/tmp/rounds", "a").write("."); time.sleep(0.005)""")
    hold = f"flock /v/lock sh -c 'echo one >>/v/f; touch /tmp/held; {UNTIL.format('on')}; echo two >>/v/f'"
    holder, waiter = volume.job(), volume.job()
    volume.background(holder, hold, "held")
    volume.background(holder, f"touch /tmp/{volume.name}; {outside}", "rounds")
    volume.background(
        waiter, "touch /tmp/waits; flock /v/lock cp /v/f /v/g; touch /tmp/end", "waits"
    )
    roots = (Path(f"/proc/{pid}/root/tmp") for pid in psutil.pids())
    rounds = next(each for each in roots if os.path.exists(each / volume.name)) / "rounds"

    def goes_on():
        before = rounds.stat().st_size
        wait_for("locks outside the volume", lambda: rounds.stat().st_size > before + 3)

    lab.host.kill9()
    goes_on()
    lab.host.start()
    wait_for("the adoption", lambda: not lab.ada.run("exec", waiter, "true").returncode)
    assert volume.sh(waiter, "flock -n /v/lock true; echo $?") == "1"
    (old := trap_of(lab)).kill()
    wait_for("another trap", lambda: trap_of(lab) not in (None, old))
    assert volume.sh(waiter, "flock -n /tmp/lock true && flock -n /v/lock true; echo $?") == "1"
    assert volume.sh(holder, "touch /tmp/on; cat /tmp/said") == ""
    assert volume.sh(waiter, f"{UNTIL.format('end')}; cat /v/g").split() == ["one", "two"]
    volume.finish(holder, waiter)


def test_runc_has_traps_for_a_job_and_for_its_commands(lab, volume):
    lab.host.stop()
    lab.host.settings["runtime.oci"] = "runc"
    lab.host.start()
    first, second = volume.job(APPEND), volume.job()
    volume.sh(second, APPEND)
    volume.finish(first, second)
    assert_table(volume.read("out/t.csv"), 10)
