"""The supervisor waits for a hostd-fs that makes progress, and gives up on one that makes none."""

import asyncio
import contextlib
import os
import signal
import subprocess

import pytest

from hostd.errors import ContainerStartError
from hostd.fs import progress
from tests.integration.fs.fs_host import bytes_of, until

pytestmark = pytest.mark.root

BUSY_AFTER_A_SIGNAL = """
import pathlib, signal, time
def work(*_):
    until_s = time.monotonic() + 8
    while time.monotonic() < until_s:
        pass
    pathlib.Path(__file__).with_name("done").touch()
signal.signal(signal.SIGUSR1, work)
"""


@pytest.fixture
def run_at_start(tmp_path, monkeypatch):
    """Return a function that sets the code which hostd-fs runs before its own."""

    def set_code(code):
        (tmp_path / "site").mkdir()
        (tmp_path / "site/sitecustomize.py").write_text(code)
        monkeypatch.setenv("PYTHONPATH", str(tmp_path / "site"))

    return set_code


@contextlib.contextmanager
def starved(pid):
    """Make a process share one core with two endless loops."""
    core = {min(os.sched_getaffinity(pid))}
    with contextlib.ExitStack() as stack:
        for _ in range(2):
            loop = stack.enter_context(subprocess.Popen(["sh", "-c", "while :; do :; done"]))
            stack.callback(loop.kill)
            os.sched_setaffinity(loop.pid, core)
        os.sched_setaffinity(pid, core)
        yield


async def test_a_starved_server_is_kept(host, source, run_at_start, tmp_path, monkeypatch):
    monkeypatch.setattr("hostd.fs.supervisor.PING_INTERVAL_S", 0.2)
    monkeypatch.setattr("hostd.fs.supervisor.PONG_TIMEOUT_S", 4.0)
    run_at_start(BUSY_AFTER_A_SIGNAL)
    image = host.save(source)
    async with host.running("fuse") as fs:
        root = await fs.mount_rootfs("root", [image])
        pid = await host.server_pid(fs)
        with starved(pid):
            os.kill(pid, signal.SIGUSR1)
            await until(
                lambda: (tmp_path / "site/done").exists() or fs.statistics().server.restarts
            )
        assert await bytes_of(root.path / "big") == (source / "big").read_bytes()
        assert await host.server_pid(fs) == pid


async def test_a_server_that_starts_slowly_is_waited_for(host, run_at_start, monkeypatch):
    monkeypatch.setattr("hostd.fs.supervisor.READY_TIMEOUT_S", 3.0)
    run_at_start("import time\nfor _ in range(40): time.sleep(0.1)")
    async with host.running("fuse") as fs:
        assert fs.statistics().server.is_ready


@pytest.mark.parametrize(
    "code",
    ["import time; time.sleep(600)", "import time\nwhile True: time.sleep(0.01)"],
    ids=["without progress", "without end"],
)
async def test_a_start_that_does_not_end_fails(host, run_at_start, monkeypatch, code):
    monkeypatch.setattr("hostd.fs.supervisor.READY_TIMEOUT_S", 0.2)
    monkeypatch.setattr("hostd.fs.supervisor.READY_MAX_S", 1.0 if "while" in code else 600.0)
    run_at_start(code)
    with pytest.raises(ContainerStartError, match="was not ready within"):
        await host.file_system("fuse").start()
    assert host.mounts() == []


async def test_counters_that_cannot_be_read_do_not_shorten_the_wait(monkeypatch):
    monkeypatch.setattr(progress, "activity_of", lambda _: None)
    events = []
    asyncio.get_running_loop().call_later(0.15, events.append, "three quarters have passed")
    with pytest.raises(TimeoutError):
        async with progress.timeout(1, 0.2, unless=progress.is_working, at_most_s=600):
            await asyncio.Event().wait()
    assert events == ["three quarters have passed"]


@pytest.mark.parametrize(
    ("processor_s", "switches", "is_contending", "expected"),
    [(0.1, 9, True, True), (4.9, 9, True, False), (0.0, 0, True, False), (0.1, 9, False, False)],
    ids=["starved", "in an endless loop", "on a hung disk", "asleep between its timers"],
)
def test_which_process_counts_as_starved(processor_s, switches, is_contending, expected):
    before = progress.Activity(at_s=0, processor_s=0, switches=0, is_contending=False)
    after = progress.Activity(
        at_s=5, processor_s=processor_s, switches=switches, is_contending=is_contending
    )
    assert progress.is_starved(before, after) is expected
