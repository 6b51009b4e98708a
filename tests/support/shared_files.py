"""Fourteen checks that two processes have one POSIX directory. Only the standard library is used.

Each side is a Python that runs the statements that it is sent, so a side can be a container or an
NFS client. No check waits for a cache: what one side has finished, the other must see at once.
"""

import json
import subprocess
import time

INTERPRETER = """
import errno, fcntl, json, mmap, os, signal, sqlite3, sys, time
from pathlib import Path as P

def succeeds(step, *arguments):
    try:
        step(*arguments)
    except (FileExistsError, BlockingIOError, PermissionError):
        return False
    return True

def is_free(name, lock):
    with open(name, "a") as file:
        return succeeds(lock, file, fcntl.LOCK_EX | fcntl.LOCK_NB)

def holder(name, lock):
    ready, say = os.pipe()
    if not (pid := os.fork()):
        lock(file := open(name, "a"), fcntl.LOCK_EX)
        os.write(say, b".")
        signal.pause()
    os.read(ready, 1)
    return pid

os.chdir(TOP := sys.argv[1])
for line in sys.stdin:
    *statements, value = json.loads(line)
    try:
        exec("\\n".join(statements))
        answer = {"value": eval(value)}
    except Exception as error:
        answer = {"error": repr(error)}
    print(json.dumps(answer, default=str), flush=True)
"""
ROUNDS = 6
CHECKS = {}


class Side:
    """A process with its own view of the directory. ``command`` ends with the name of a Python."""

    def __init__(self, command, directory, **options):
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        arguments = [*command, "-c", INTERPRETER, str(directory)]
        self.process = subprocess.Popen(arguments, **pipes, **options)

    def begin(self, *lines):
        """Send statements, and last an expression whose value ``result`` returns."""
        print(json.dumps(lines), file=self.process.stdin, flush=True)

    def result(self):
        answer = json.loads(self.process.stdout.readline())
        assert "value" in answer, answer
        return answer["value"]

    def __call__(self, *lines):
        self.begin(*lines)
        return self.result()

    def close(self):
        self.process.communicate(timeout=120)


def run_check(name, a, b):
    """Run a check in both directions, each in a directory of its own."""
    for number, sides in enumerate(((a, b), (b, a))):
        a(f"os.mkdir(TOP + '/{name}-{number}')")
        for side in sides:
            side(f"os.chdir(TOP + '/{name}-{number}')")
        CHECKS[name](*sides)


def check(function):
    CHECKS[function.__name__] = function


def at_once(a, b, *lines):
    a.begin(*lines)
    return b(*lines), a.result()


@check
def a_closed_file_is_read_whole(a, b):
    for text in ("loss=3", "loss=2", "loss=1.25", ""):
        a(f"P('f').write_text({text!r})")
        assert b("P('f').read_text()") == text


@check
def a_name_appears_after_it_was_missed(a, b):
    assert not b("P('done').exists()")
    a("P('done').touch()")
    assert b("P('done').exists()")


@check
def listings_and_sizes_are_current(a, b):
    sizes = "{name: os.stat(name).st_size for name in os.listdir()}"
    assert b(sizes) == {}
    for size in (2, 9):
        a(f"P('f').write_bytes(bytes({size}))")
        assert b(sizes) == {"f": size}
    a("os.remove('f')")
    assert not b("P('f').exists()")


def _excludes(a, b, lock):
    a("held = open('lock', 'a')", f"{lock}(held, fcntl.LOCK_EX)")
    assert not b(f"is_free('lock', {lock})")
    a(f"{lock}(held, fcntl.LOCK_UN)", "held.close()")
    assert b(f"is_free('lock', {lock})")


@check
def flock_excludes(a, b):
    _excludes(a, b, "fcntl.flock")


@check
def record_locks_exclude(a, b):
    _excludes(a, b, "fcntl.lockf")


@check
def a_killed_holder_frees_its_lock(a, b):
    for lock in ("fcntl.flock", "fcntl.lockf"):
        pid, is_free = a(f"holder('{lock}', {lock})"), f"is_free('{lock}', {lock})"
        assert not b(is_free)
        a(f"os.kill({pid}, 9)", f"os.waitpid({pid}, 0)")
        assert any(b(is_free) or time.sleep(0.1) for _ in range(300))


@check
def appends_under_a_lock_all_stay(a, b):
    at_once(
        a,
        b,
        f"for _ in range({ROUNDS}):",
        "  with open('table', 'a') as f:",
        "    fcntl.flock(f, fcntl.LOCK_EX); f.write(os.urandom(8).hex() + ' '); f.flush()",
        "None",
    )
    assert len(set(a("P('table').read_text().split()"))) == 2 * ROUNDS


@check
def only_one_side_creates_a_name(a, b):
    makers = "os.mkdir, lambda n: os.symlink('x', n), lambda n: open(n, 'x').close()"
    wins = at_once(
        a, b, f"[succeeds(make, str(n)) for n, make in enumerate([{makers}] * {ROUNDS})]"
    )
    assert [sum(pair) for pair in zip(*wins, strict=True)] == [1] * 3 * ROUNDS


@check
def a_replaced_file_is_never_torn(a, b):
    a("P('f').write_bytes(bytes(6000))")
    a.begin(
        f"for n in range({ROUNDS + 1}):",
        "  P('new').write_bytes(bytes([n]) * (6000 + n)); os.replace('new', 'f')",
        "None",
    )
    seen = b(
        "seen, data = set(), bytes(1)",
        f"while data[0] < {ROUNDS}:",
        "  try: data = P('f').read_bytes(); seen.add((len(set(data)), len(data) - data[0]))",
        "  except OSError as e: assert e.errno == errno.ESTALE, e",  # NFS may say so in this race.
        "list(seen)",
    )
    a.result()
    assert seen == [[1, 6000]]


@check
def a_directory_is_renamed_with_its_files(a, b):
    a("os.makedirs('tmp/step')")
    b("P('tmp/step/shard').write_text('w')")
    a("os.rename('tmp/step', 'step')")
    assert b("os.listdir('tmp'), P('step/shard').read_text()") == [[], "w"]


@check
def links_name_one_file(a, b):
    a("os.mkdir('d'); P('f').touch(); os.link('f', 'd/best')", "os.symlink('f', 'last')")
    assert b("os.readlink('last'), os.stat('d/best').st_nlink") == ["f", 2]
    b("P('d/best').write_text('better')")
    assert a("P('last').read_text()") == "better"


@check
def a_mapping_has_the_present_bytes(a, b):
    for byte in (1, 2):
        a(f"P('f').write_bytes(bytes([{byte}]) * 200_000)")
        mapped = "with open('f') as f, mmap.mmap(f.fileno(), 0, prot=1) as m: data = m[:]"
        assert b(mapped, f"data.count({byte})") == 200_000


@check
def sqlite_loses_no_update(a, b):
    at_once(a, b, "db = sqlite3.connect('db', timeout=120, isolation_level=None)", "None")
    a("db.execute('CREATE TABLE trials AS SELECT 0 AS done')")
    at_once(a, b, f"[db.execute('UPDATE trials SET done = done + 1') for _ in range({ROUNDS})]")
    assert b("db.execute('SELECT done FROM trials').fetchall()") == [[2 * ROUNDS]]
    assert a("db.execute('PRAGMA integrity_check').fetchall()") == [["ok"]]
    at_once(a, b, "db.close()")


@check
def an_open_file_outlives_its_name(a, b):
    for change in ("os.remove('f')", "os.renames('f', 'elsewhere/f')"):
        for changer in (a, b):
            a("P('f').write_text('kept')")
            b("reader = open('f')", "None")
            changer(change)
            assert b("with reader: text = reader.read()", "text") == "kept"
