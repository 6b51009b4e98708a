"""Within one job, older files behave as in a plain directory, or the job fails.

Each program runs on a plain directory too, in every way in which a host can serve the files.
"""

import os
import signal
import subprocess
import sys
import uuid
from pathlib import Path

import pytest

from hostd.fs.mounts.hard_links import LINKS_MAX
from tests.cluster.lab import wait_for
from tests.daemon_process import DaemonProcess, shared_data_dir

pytestmark = pytest.mark.root

MAKE = """
import os
os.makedirs("current/inner"); os.mkdir("other")
for name, size in {"matrix": 100_000, "table": 2, "current/inner/big": 50_000}.items():
    with open(name, "wb") as file: file.write(b"a" * size)
os.link("table", "latest"); os.link("table", "other/third")
os.link("current/inner/big", "other/big")
os.chmod("other", 0o750); os.utime("other", (5, 5)); os.utime("table", (7, 7))
"""
CHANGE = """
import os
print(os.stat("other").st_mtime, os.stat("latest").st_mtime, os.path.samefile("table", "latest"))
with open("table", "a") as file: file.write("b")
os.chmod("latest", 0o600)
os.unlink("table")
os.rename("current", "other/previous")
with open("other/big", "r+") as file: file.write("c")
"""
LIST = """
import hashlib, os
inodes = {}
for above, directories, files in sorted(os.walk(".")):
    for path in sorted(os.path.join(above, name) for name in files + directories):
        status = os.stat(path)
        print(path, oct(status.st_mode), inodes.setdefault((status.st_dev, status.st_ino), path))
        if os.path.isfile(path):
            print(status.st_nlink, hashlib.md5(open(path, "rb").read()).hexdigest())
"""
MAPPING = """
import mmap, os
def mapped(name):
    with open(name, "rb") as file: return mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ)
def write(name, mode="r+b"):
    with open(name, mode) as file: file.write(b"z" * 1000)
"""
FAULT = "had it mapped into memory"


@pytest.fixture(
    scope="module",
    params=[
        pytest.param(("own", {}), id="own-kernel", marks=pytest.mark.long),
        pytest.param(("6.8", {}), id="6.8"),
        pytest.param(("5.15", {}), id="5.15", marks=pytest.mark.long),
        pytest.param(("5.15", {"fs.fuse_bypass": "false"}), id="fuse", marks=pytest.mark.long),
    ],
)
def daemon(request):
    kernel, settings = request.param
    process = DaemonProcess(shared_data_dir(), **settings)
    process.kernel = kernel
    with process:
        yield process


class Lab:
    def __init__(self, daemon, directory):
        self.daemon, self.directory = daemon, directory
        self.volume = f"plain-{uuid.uuid4().hex[:8]}"
        self.hostctl("volume", "create", self.volume)

    def hostctl(self, *words):
        done = self.daemon.hostctl(*words, cwd=self.directory)
        assert bool(done.returncode) == bool(faults_of(done) and "--wait" in words), done.stderr
        return done

    def job(self, program, *options):
        return self.hostctl("submit", "--cpu", "0.2", *options, "python", "-c", program)

    def in_volume(self, program, suffix="", options=("--wait",)):
        program = f"import os; os.chdir('/data')\n{program}"
        return self.job(program, *options, "--volume", f"{self.volume}{suffix}:/data")

    def versions(self):
        return self.hostctl("volume", "versions", self.volume).stdout.count("\n")


@pytest.fixture
def lab(daemon, tmp_path):
    (tmp_path / "submitted").mkdir()
    return Lab(daemon, tmp_path / "submitted")


@pytest.fixture
def plain(tmp_path):
    (tmp_path / "plain").mkdir()

    def run(program):
        command = [sys.executable, "-c", program]
        return subprocess.check_output(command, cwd=tmp_path / "plain", text=True, umask=0o022)

    run(MAKE)
    return run


def faults_of(done):
    return [line for line in done.stderr.splitlines() if "this job will count as failed" in line]


def test_links_and_renames_in_a_volume_are_those_of_a_plain_directory(lab, plain):
    lab.in_volume(MAKE)
    done = lab.in_volume(CHANGE + LIST)
    assert done.stdout == plain(CHANGE + LIST)
    assert not faults_of(done)
    assert lab.in_volume(LIST).stdout == plain(LIST)


def test_links_and_renames_of_an_earlier_attempt_are_those_of_a_plain_directory(lab, plain):
    steps = [f"{MAKE}\nexit(1)", f"{CHANGE}{LIST}\nexit(1)", LIST]
    program = f"import os; exec({steps!r}[int(os.environ['HOSTD_ATTEMPT']) - 1])"
    done = lab.job(program, "--wait", "--retries", "2")
    assert done.stdout == plain(CHANGE + LIST) + plain(LIST)


def test_a_submitted_directory_can_be_renamed_and_is_saved_so(lab, tmp_path):
    (lab.directory / "results").mkdir()
    (lab.directory / "results/old").write_text("x" * 5000)
    lab.job("import os; os.rename('results', 'before')", "--wait", "--name", lab.volume)
    lab.hostctl("job", "get", lab.volume, "--to", str(tmp_path / "got"))
    assert (tmp_path / "got/before/old").read_text() == "x" * 5000


def test_links_and_renames_in_an_input_are_those_of_a_plain_directory(lab, plain):
    lab.job(MAKE, "--wait", "--name", lab.volume)
    program = f"import os; os.chdir('/in')\n{MAPPING}view = mapped('matrix'); write('matrix')"
    program += "\nos.rename('current', 'moved'); open('table', 'a').write('b')"
    program += "\nprint(os.listdir('moved'), open('latest').read())"
    done = lab.job(program, "--wait", "--input", f"{lab.volume}:/in")
    assert done.stdout == "['inner'] aab\n"
    (fault,) = faults_of(done)
    assert " /in" in fault


def test_untouched_hard_links_are_no_part_of_a_commit(lab):
    lab.in_volume(MAKE)
    before = lab.versions()
    lab.in_volume(LIST)
    assert lab.versions() == before
    lab.in_volume("open('new', 'w')")
    lab.in_volume("print(os.stat('table').st_nlink)")
    assert lab.versions() == before + 1


def test_a_name_that_a_client_has_replaced_is_not_joined_again(lab):
    lab.in_volume(MAKE)
    lab.hostctl("volume", "rm", "-r", lab.volume, "other")
    done = lab.in_volume(
        "open('table', 'a').write('b'); print(open('latest').read(), os.listdir())"
    )
    assert done.stdout.startswith("aab ")
    assert "other" not in done.stdout


def test_a_change_among_too_many_hard_links_fails_the_job(lab):
    lab.in_volume(f"{MAKE}\nfor n in range({LINKS_MAX}): os.link('matrix', f'other/{{n}}')")
    replace = "open('new', 'w').write('b'); os.rename('new', 'table')"
    assert not faults_of(lab.in_volume(replace))
    (fault,) = faults_of(lab.in_volume("open('latest', 'a').write('b')"))
    assert "changed /data/latest, but other names of the same hard link" in fault


@pytest.mark.parametrize(
    ("name", "change"),
    [
        ("matrix", "os.fork() or (write('matrix'), os._exit(0)); os.wait()"),
        ("matrix", "write('matrix', 'wb')"),
        ("matrix", "write('matrix'); os.rename('matrix', 'done')"),
        ("other/big", "write('current/inner/big')"),
    ],
    ids=["worker", "truncated", "renamed", "hard-link"],
)
def test_a_short_job_fails_if_a_mapping_misses_a_change(lab, name, change):
    lab.in_volume(MAKE)
    done = lab.in_volume(f"{MAPPING}view = mapped({name!r})\n{change}\nos._exit(0)")
    (fault,) = faults_of(done)
    assert f"changed /data/{name} while a process {FAULT}" in fault
    assert "live volume" in fault


@pytest.mark.parametrize(
    ("name", "first"),
    [("matrix", "os.chmod('matrix', 0o600)"), ("moved", "os.rename('matrix', 'moved')")],
    ids=["mode", "name"],
)
def test_a_file_whose_metadata_has_changed_first_is_watched_too(lab, name, first):
    lab.in_volume(MAKE)
    done = lab.in_volume(f"{MAPPING}{first}; view = mapped({name!r}); write({name!r})")
    (fault,) = faults_of(done)
    assert f"changed /data/{name} while" in fault


def test_such_a_job_keeps_its_files_and_is_not_tried_again(lab):
    lab.in_volume(MAKE)
    program = f"{MAPPING}view = mapped('matrix'); write('matrix'); print('ran')"
    done = lab.in_volume(program, options=("--wait", "--retries", "2"))
    assert (done.stdout, len(faults_of(done))) == ("ran\n", 1)
    assert lab.hostctl("volume", "get", lab.volume, "matrix", "-").stdout.startswith("z")


@pytest.mark.long
def test_a_warm_job_fails_too(lab):
    lab.in_volume(MAKE)
    program = f"{MAPPING}view = mapped('/data/matrix'); write('/data/matrix')"
    (lab.directory / "fill.py").write_text(program)
    done = lab.hostctl("submit", "--warm", "--wait", "--volume", f"{lab.volume}:/data", "fill.py")
    assert len(faults_of(done)) == 1


def test_a_mapping_of_a_submitted_file_fails_the_job(lab):
    (lab.directory / "data").mkdir()
    (lab.directory / "data/matrix").write_bytes(b"a" * 5000)
    program = f"{MAPPING}view = mapped('data/matrix'); write('data/matrix'); os.rename('data', 'x')"
    (fault,) = faults_of(lab.job(program, "--wait"))
    assert f"/data/matrix while a process {FAULT}" in fault


@pytest.mark.parametrize(
    "program",
    [
        "reader = open('matrix', 'rb'); reader.read(1); write('matrix')",
        "mapped('matrix').close(); write('matrix')",
        "open('matrix', 'r+b'); view = mapped('matrix'); write('matrix'); assert view[0] == 122",
        "view = mapped('matrix'); write('matrix', 'ab'); write('table')",
        "view = mapped('matrix'); write('table'); write('new', 'wb'); os.rename('new', 'matrix')",
        "file = open('matrix'); view = mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_COPY)"
        "; write('matrix', 'wb')",
        "view = mapped('matrix'); os.chmod('matrix', 0o600); view.close(); write('matrix')",
    ],
    ids=[
        *("only-open", "unmapped", "opened-for-writing-first", "appended", "replaced"),
        *("private-copy", "only-its-mode"),
    ],
)
def test_a_job_whose_mappings_are_right_succeeds(lab, program):
    lab.in_volume(MAKE)
    assert not faults_of(lab.in_volume(MAPPING + program))


def test_a_running_job_is_told_and_does_not_wait_for_a_stopped_daemon(lab, daemon):
    lab.in_volume(MAKE)
    marker = f"waits-{lab.volume}"
    program = f"""{MAPPING}
import signal, time
view = mapped('matrix')
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
print('waiting')
signal.sigwait([signal.SIGUSR1]); write('matrix'); open('/{marker}', 'w'); time.sleep(600)
"""
    job = lab.in_volume(program, options=()).stdout.strip()
    wait_for("its start", lambda: "waiting" in lab.hostctl("logs", job).stdout)
    process = next(e for e in Path("/proc").glob("[0-9]*") if is_python_with(e, marker))
    os.kill(daemon.process.pid, signal.SIGSTOP)
    try:
        os.kill(int(process.name), signal.SIGUSR1)
        wait_for("its write", (process / "root" / marker).exists)
    finally:
        os.kill(daemon.process.pid, signal.SIGCONT)

    def log():
        done = lab.hostctl("logs", job)
        return done.stdout + done.stderr

    wait_for("the notice", lambda: FAULT in log())
    lab.hostctl("job", "cancel", job)


def is_python_with(process, marker):
    try:
        words = (process / "cmdline").read_bytes()
    except OSError:
        return False
    return words.startswith(b"python") and marker.encode() in words
