"""Rules of the house for all tests.

- asyncio tests run on asyncio (``anyio_backend``).
- Tests marked ``root`` need root, those marked ``gpu`` an NVIDIA device; others skip them.
- With ``HOSTD_TEST_STRICT=1`` (``make test``, CI) a skip is a failure, unless its reason begins
  with ``not here:``: the test says that this machine cannot run it, and why.
- A test may leave no mount below its own folder and no process behind, except a daemon that it has
  restarted. A module must end its daemons, and a daemon must remove all that it has made.
- Daemons are forked after their imports, and labs get a small base image. The marks ``real_start``
  and ``whole_image`` turn that off for a module. A module that sends bytecode to such a lab needs
  the mark ``own_python``.
- Tests see /usr read-only and a private copy of /etc, and may not change the permissions of either.
- Modules run side by side, each whole in one worker, in any order. So a test takes nothing that the
  machine has once: ports come from ``free_port``, and names of links and namespaces hold the pid.
"""

from __future__ import annotations

import ctypes
import os
import shutil
import signal
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from hypothesis import settings
from hypothesis.internal.conjecture import providers
from hypothesis.internal.constants_ast import Constants

from hostd.fs.reclaim.local_store import WORKING_SHARE
from hostd.linux import kernel, libc
from hostd.runtime import syscalls
from hostd.runtime.orphans import OrphanReaper
from tests import base_image
from tests.daemon_process import CACHE, DaemonProcess, shared_data_dir
from tests.etcd import EtcdMember
from tests.support import forked_daemons, suites, system_directories
from tests.support.seeds import product_digest
from tests.vm import guest

pytest_plugins = ["tests.support.resume.plugin"]

system_directories.protect()

# A shell that starts the suite in the background makes it ignore Ctrl-C, and programs inherit that.
signal.signal(signal.SIGINT, signal.default_int_handler)
# nohup does the same with SIGHUP. This handler ignores it too, but programs do not inherit a handler.
if signal.getsignal(signal.SIGHUP) == signal.SIG_IGN:
    signal.signal(signal.SIGHUP, lambda *_: None)

# Whoever runs the tests may be logged in to a real cluster.
os.environ["HOSTD_CONFIG"] = os.devnull
# A site may set this to years, which overflows the selector in the hub's HTTP client.
if int(os.environ.get("HF_HUB_ETAG_TIMEOUT", "0")) > 86_400:
    os.environ["HF_HUB_ETAG_TIMEOUT"] = "86400"

# The same examples in every run: what passed here passes there. `make fuzz` looks for new ones.
settings.register_profile("same", derandomize=True, deadline=None, print_blob=True)
settings.register_profile("new", derandomize=False, deadline=None, print_blob=True)
settings.load_profile("new" if os.environ.get("HOSTD_TEST_FUZZ") == "1" else "same")
if settings.default.derandomize:
    # Hypothesis also draws literals from all modules that are loaded, which depend on the tests
    # that a worker has run before. It has no setting for this.
    providers.HypothesisProvider._local_constants = Constants()

# Not less: what must end within a grace period has to, on two cores that all workers share.
DaemonProcess.time_scale = 0.4

STRICT = os.environ.get("HOSTD_TEST_STRICT") == "1"
ALLOWED_SKIP = "not here:"
LEAK_WAIT_S = 20.0
"""Ending processes may need a moment; one that still lives after this was forgotten."""
LASTING_HELPERS = ("multiprocessing.resource_tracker", "hostd.pool.worker", forked_daemons.SERVER)
"""These programs start on demand, and serve all later tests of the worker."""
PR_GET_CHILD_SUBREAPER = 37
SPARE_DISK_BYTES = 5 << 30
"""This is about what the tests hold at one time, with the reserve of a host."""
SYSTEM_PATHS = ("/", "/etc", "/etc/passwd", "/usr", "/bin/sh")
"""Tests run as root and make links to these paths, so a chmod that follows one breaks other tests.
/dev/null is not among them, because the daemons of earlier releases change its owner."""


@pytest.fixture(scope="session")
def anyio_backend() -> str:
    """The loop that the daemon runs on."""
    return "asyncio"


def pytest_make_parametrize_id(val: object, argname: str) -> str | None:
    """Keep binary parameters out of the names of tests.

    They may hold the time (gzip, tar) or random bytes, and parallel workers that collect
    different names refuse to run.
    """
    return argname if isinstance(val, bytes) and not val.isascii() else None


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Spare the workers of ``make test`` from importing the modules that it does not run."""
    marks = config.option.markexpr
    if collection_path.match("test_*.py") and marks == "not extended and not long and not vm":
        return suites.is_extended(os.path.relpath(collection_path, config.rootpath)) or None
    return None


@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> Iterator[None]:
    """Mark the tests before -m selects among them, and then put the longest modules first."""
    _add_marks(items)
    yield
    suites.longest_first(items)


def _add_marks(items: list[pytest.Item]) -> None:
    is_root = os.geteuid() == 0
    has_gpu = Path("/dev/nvidiactl").exists()
    for item in items:
        module, kind = suites.module_of(item), suites.kind_of(item)
        item.user_properties.append(("kind", kind))
        if suites.is_resting(module, kind, product_digest()):
            item.add_marker(pytest.mark.resting)
        if suites.is_extended(module):
            item.add_marker(pytest.mark.extended)
        if item.get_closest_marker("root") and not is_root:
            item.add_marker(pytest.mark.skip(reason=_no_root()))
        if item.get_closest_marker("gpu") and not has_gpu:
            item.add_marker(pytest.mark.skip(reason=f"{ALLOWED_SKIP} there is no NVIDIA device"))


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, exitstatus: int) -> None:
    """Name a disk that is nearly full, because it fails tests that have nothing to do with it."""
    if exitstatus == pytest.ExitCode.TESTS_FAILED and CACHE.exists():
        disk = shutil.disk_usage(CACHE)
        if disk.free < disk.total // WORKING_SHARE + SPARE_DISK_BYTES:
            terminalreporter.write_line(
                f"The disk of {CACHE} has only {disk.free >> 30} GiB free, so hosts may have"
                " refused copies. Free some space before you look for another cause.",
                red=True,
            )


def pytest_unconfigure() -> None:
    forked_daemons.stop_servers()


def _no_root() -> str:
    # CI must run them: there the missing root is a broken set-up, not a property of the machine.
    return "needs root" if os.environ.get("CI") else f"{ALLOWED_SKIP} needs root"


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport() -> Iterator[None]:
    """Turn a skip that nobody allowed into a failure."""
    report = yield
    return _strict(report)  # type: ignore[return-value]  # hook wrappers return the hook's result


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report() -> Iterator[None]:
    """The same for a module that skips itself when it is collected."""
    report = yield
    return _strict(report)  # type: ignore[return-value]  # as above


def _strict(report: object) -> object:
    assert isinstance(report, pytest.TestReport | pytest.CollectReport)
    if STRICT and report.skipped and not hasattr(report, "wasxfail"):
        reason = report.longrepr[2] if isinstance(report.longrepr, tuple) else str(report.longrepr)
        if not reason.removeprefix("Skipped: ").startswith(ALLOWED_SKIP):
            report.outcome = "failed"
            report.longrepr = f"skipped although HOSTD_TEST_STRICT is set: {reason}"
    return report


@pytest.fixture(scope="module", autouse=True)
def _frees_disk(request: pytest.FixtureRequest) -> Iterator[None]:
    """Delete each ``tmp_path`` of a module that has passed, once its fixtures have ended.

    pytest would keep those of three runs, and hosts take no copies on a disk that is nearly full.
    """
    base = request.getfixturevalue("tmp_path_factory").getbasetemp()
    before, failures = set(base.glob("test_*")), request.session.testsfailed
    yield
    made = set(base.glob("test_*")) - before
    if made and request.session.testsfailed == failures and not _mounts(request):
        subprocess.run(["rm", "-rf", "--", *made], capture_output=True, check=False)


@pytest.fixture(scope="module", autouse=True)
def _stands_alone(request: pytest.FixtureRequest) -> Iterator[None]:
    """Let no module depend on which one its worker ran before."""
    environ = dict(os.environ)
    if request.node.get_closest_marker("own_kernel"):
        os.environ[kernel.SWITCH_VARIABLE] = kernel.OWN_KERNEL
    before = set(DaemonProcess.unclosed)
    with pytest.MonkeyPatch.context() as options:
        mark = request.node.get_closest_marker
        options.setattr(DaemonProcess, "is_forked", not mark("real_start"))
        options.setattr(DaemonProcess, "checks_leaks", True)
        options.setattr(base_image, "GIVES_SMALL_IMAGE", not mark("whole_image"))
        if mark("own_python"):
            options.setattr(base_image, "HAS_OWN_PYTHON", True)
            options.setattr("hostd.sdk.pythons.image_choice.DEBIAN_PYTHON", base_image.OWN_PYTHON)
        yield
    os.environ.clear()
    os.environ.update(environ)
    shared_data_dir.cache_clear()
    # A runtime makes this process a subreaper; what later tests' killed daemons leave is not ours.
    syscalls.set_subreaper(is_on=False)
    forgotten = [each for each in DaemonProcess.unclosed - before if each.is_running]
    for daemon in forgotten:
        daemon.stop()
    assert [each.data_dir for each in forgotten] == [], "the module has left daemons running"


@pytest.fixture(autouse=True)
def _leaves_nothing(request: pytest.FixtureRequest) -> Iterator[None]:
    """Fail a test that leaves a mount below pytest's folder, or a child process."""
    # Fixtures of wider scope were set up before this one: theirs are in the first snapshot.
    before = _mounts(request), _children()
    yield
    deadline = time.monotonic() + LEAK_WAIT_S
    orphans = OrphanReaper()
    while True:
        mounts = _mounts(request) - before[0]
        children = [f"{pid} {name}" for pid, name in _children().items() if pid not in before[1]]
        if not mounts and not children:
            return
        if time.monotonic() > deadline:
            pytest.fail(f"left behind: mounts {sorted(mounts)}, processes {sorted(children)}")
        # A cancelled `runc create` leaves its helper to the runtime's reaper. The event loop of a
        # module's runtime stands still between two tests, so this check does the reaper's work.
        if _is_subreaper():
            orphans.look()
        time.sleep(0.02)


@pytest.fixture(autouse=True)
def _keeps_system_permissions() -> Iterator[None]:
    """Fail the tests during which the mode or owner of one of ``SYSTEM_PATHS`` changes."""
    before = _system_permissions()
    yield
    assert _system_permissions() == before, "this test, or one beside it, has damaged the machine"


def _system_permissions() -> dict[str, str]:
    found = {path: Path(path).stat() for path in SYSTEM_PATHS}
    return {path: f"{one.st_mode:o} {one.st_uid}:{one.st_gid}" for path, one in found.items()}


def _is_subreaper() -> bool:
    """Return whether a container runtime has made this process the parent of its orphans."""
    flag = ctypes.c_int()
    libc.c.prctl(PR_GET_CHILD_SUBREAPER, ctypes.c_ulong(ctypes.addressof(flag)), 0, 0, 0)
    return bool(flag.value)


def _mounts(request: pytest.FixtureRequest) -> set[str]:
    factory: pytest.TempPathFactory = request.getfixturevalue("tmp_path_factory")
    top = f"{factory.getbasetemp()}/"
    lines = Path("/proc/self/mountinfo").read_text().splitlines()
    return {point for line in lines if (point := line.split()[4]).startswith(top)}


def _children() -> dict[str, str]:
    """Return the command of each child by its pid, which stays the same when the child ends."""
    found = {}
    servers = (*DaemonProcess.unclosed, *EtcdMember.killed)
    daemons = {str(each.process.pid) for each in servers if each.process}
    daemons |= {str(each.pid) for each in guest.restarted}
    for task in Path("/proc/self/task").iterdir():
        for pid in _read(task / "children").split():
            command = _read(Path("/proc", pid, "cmdline")).replace("\0", " ").strip()
            if pid not in daemons and not any(each in command for each in LASTING_HELPERS):
                found[pid] = command or "(ended, not waited for)"
    return found


def _read(path: Path) -> str:
    try:
        return path.read_text()
    except (FileNotFoundError, ProcessLookupError):
        return ""  # it ended while we looked
