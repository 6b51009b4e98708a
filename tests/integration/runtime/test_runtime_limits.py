"""Limits hold, and what breaks them is named."""

from __future__ import annotations

import time
from pathlib import Path

import pytest

from hostd.clock import SystemClock
from hostd.config import RuntimeConfig
from hostd.runtime import Runtime
from tests.integration.runtime.conftest import Ward

pytestmark = pytest.mark.root
MIB = 2**20


async def test_memory_limit_kills_and_is_reported_with_the_peak(ward):
    ended, _ = await ward.python("x = bytearray(200 << 20)", memory_limit_bytes=64 * MIB)

    assert ended.oom
    assert ended.status == 137
    assert 56 * MIB < ended.peak_bytes <= 64 * MIB
    assert "memory limit" in ended.describe()


async def test_killed_by_hand_is_no_oom(ward):
    container, _ = await ward.begin("sleep", "60", memory_limit_bytes=64 * MIB)
    container.kill()
    ended = await container.wait()
    await container.delete()

    assert (ended.oom, ended.status) == (False, 137)


async def test_shared_memory_holds_half_of_the_limit(ward):
    code = "import os; s = os.statvfs('/dev/shm'); print(s.f_blocks * s.f_frsize)"
    _, sink = await ward.python(code, memory_limit_bytes=64 * MIB)

    assert sink.text() == [str(32 * MIB)]


async def test_fork_bomb_stays_at_its_limit_and_dies_at_once(ward):
    code = (
        "import os\nprint('go', flush=True)\nwhile True:\n  try: os.fork()\n  except OSError: pass"
    )
    container, sink = await ward.begin("python3", "-I", "-S", "-c", code, pids_max=200)
    await ward.until(lambda: container.usage().pids >= 200)
    peak = container.usage().pids
    begun = time.monotonic()
    ended = await container.stop(grace_s=0)
    took_s = time.monotonic() - begun
    await container.delete()

    assert (peak, ended.status) == (200, 137)
    assert took_s < 20
    assert sink.text()[0] == "go"
    assert "its limit of 200 processes and threads" in sink.text("system")[0]


THREADS = """
import threading
threading.stack_size(1 << 16)
end = threading.Event()
try:
    for n in range(1_500):
        threading.Thread(target=end.wait).start()
finally:
    print(threading.active_count())
    end.set()
"""


async def test_a_container_may_have_more_than_1024_threads(ward):
    ended, sink = await ward.python(THREADS)

    assert (ended.status, sink.text(), sink.text("system")) == (0, ["1501"], [])


async def test_the_hosts_setting_is_the_limit_of_threads(run_dir, mount_root):
    runtime = Runtime(config=RuntimeConfig(pids_max=50), run_dir=run_dir, clock=SystemClock())
    await runtime.start()
    try:
        ended, sink = await Ward(runtime, mount_root).python(THREADS)
    finally:
        await runtime.close()

    assert (ended.status, sink.text()) == (1, ["49"])
    assert "runtime.pids_max" in sink.text("system")[0]


SPIN = "import os; os.sched_setaffinity(0, [0]); print('up', flush=True)\nwhile True: pass"


@pytest.mark.parametrize("oci", ["runc", "crun"])
async def test_cores_are_shared_as_cpu_says_when_they_are_short(run_dir, mount_root, oci):
    runtime = Runtime(config=RuntimeConfig(oci=oci), run_dir=run_dir, clock=SystemClock())
    await runtime.start()
    try:
        ward = Ward(runtime, mount_root)
        begun = [await ward.begin("python3", "-ISc", SPIN, cpu=cpu) for cpu in (None, 1, 8)]
        await ward.until(lambda: all(sink.lines for _, sink in begun))
        before = [container.usage().cpu_s for container, _ in begun]
        await ward.until(lambda: begun[2][0].usage().cpu_s > before[2] + 0.4)
        plain, one, eight = (c.usage().cpu_s - s for (c, _), s in zip(begun, before, strict=True))
    finally:
        await runtime.close()

    # Processor time, so the machine's load does not matter. Without weights all three are equal.
    assert eight > 3 * one
    assert eight > 3 * plain


async def test_cpu_limit_slows_a_busy_loop(ward):
    code = (
        "import time\n"
        "begun, end = time.process_time(), time.monotonic() + 1\n"
        "while time.monotonic() < end: pass\n"
        "print(time.process_time() - begun)"
    )
    ended, sink = await ward.python(code, cpu_limit=0.25)
    used_s = float(sink.text()[0])

    assert 0 < used_s < 0.5
    assert ended.cpu_s > used_s


async def test_usage_shows_what_a_container_uses_now(ward):
    code = "x = bytearray(30 << 20); print('up', flush=True); import time; time.sleep(60)"
    container, sink = await ward.begin("python3", "-I", "-S", "-c", code)
    await ward.until(lambda: sink.lines)
    usage = container.usage()
    await container.delete()

    assert 30 * MIB < usage.memory_bytes <= usage.peak_bytes
    assert usage.pids == 2
    assert usage.cpu_s > 0
    assert container.usage().peak_bytes >= usage.peak_bytes


async def test_zombies_of_double_forks_are_collected(ward):
    code = """
import os, time
for _ in range(20):
    if os.fork() == 0:
        if os.fork() == 0: os._exit(0)
        os._exit(0)
    os.wait()
time.sleep(0.2)
pids = [p for p in os.listdir('/proc') if p.isdigit()]
states = [open(f'/proc/{p}/stat').read().rpartition(')')[2].split()[0] for p in pids]
print(states.count('Z'), len(states))
"""
    _, sink = await ward.python(code)

    assert sink.text() == ["0 2"]


async def test_files_and_core_dumps_are_limited(ward):
    code = "import resource as r; print(r.getrlimit(r.RLIMIT_NOFILE), r.getrlimit(r.RLIMIT_CORE))"
    _, sink = await ward.run("python3", "-c", code)
    import resource

    hard = min(resource.getrlimit(resource.RLIMIT_NOFILE)[1], 1_048_576)
    assert sink.text() == [f"({min(hard, 65536)}, {hard}) (0, 0)"]


async def test_oom_score_prefers_containers(ward):
    _, sink = await ward.run("cat", "/proc/self/oom_score_adj")

    assert sink.text() == ["100"]
    assert int(Path("/proc/self/oom_score_adj").read_text()) < 100
