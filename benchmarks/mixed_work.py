"""Whether a host's memory and threads come back after a few minutes of mixed work.

python -m benchmarks.mixed_work [KIND ...] [--rest-s 60]

A new daemon does each kind of work once, and then rests. The figures are resident sets: at the
start, at the peak of each kind, and after the rest. The bar is 1.5 times the memory at the start.
"""

from __future__ import annotations

import argparse
import io
import os
import tarfile
import tempfile
import threading
import time
import urllib.request
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any, Final

import psutil

import hostd
from benchmarks.idle import family, name_of
from benchmarks.measure import new_daemon, ratio, report
from tests.daemon_process import CACHE, DaemonProcess, free_port

MIB: Final = 1 << 20
SETTLE_S: Final = 10
TASKS: Final = 160
TRAINER: Final = """
BEGIN {
    srand(seed); f = "metrics.csv"
    printf "step,loss,val_acc" > f; for (m = 0; m < 198; m++) printf ",acc_class%d", m > f
    for (i = 1; i <= 40; i++) {
        printf "\\n%d,%f,%f", i, 1 / i, rand() > f; for (m = 0; m < 198; m++) printf ",%.3f", rand() > f
    }
    print "" > f
}
"""
PROGRAM: Final = """
import os, hostd

app = hostd.App("mixed")

@app.function(max_containers=2)
def echo(value):
    return value

@app.function(max_containers=1)
@hostd.concurrent(max_inputs=100)
@hostd.wsgi_app(requires_proxy_auth=False)
def site():
    def answer(environ, start):
        start("200 OK", [])
        return [bytes(int(environ["QUERY_STRING"]))]
    return answer
"""


def hostctl(host: DaemonProcess, *words: str, cwd: Path | None = None) -> str:
    done = host.hostctl("-q", *words, cwd=cwd, timeout_s=900)
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


def sweep(host: DaemonProcess, folder: Path) -> None:
    (folder / "train.awk").write_text(TRAINER)
    seeds = "seed=" + ",".join(map(str, range(TASKS)))
    options = ("--wait", "--name", "sweep", "--cpu", "0.25", "--each", seeds)
    hostctl(host, "submit", *options, "awk", "-v", "seed={seed}", "-f", "train.awk", cwd=folder)


def lists(host: DaemonProcess, _: Path) -> None:
    hostctl(host, "job", "list", "--all")
    hostctl(host, "job", "compare", "sweep")
    hostctl(host, "job", "compare", "sweep", "--csv")
    host.client().request_bytes("GET", "/api/v1/jobs/sweep/results?curves=12", timeout=300)
    hostctl(host, "image", "list")
    hostctl(host, "disk")


def deployed(host: DaemonProcess, folder: Path, name: str) -> Any:
    (folder / "mixed.py").write_text(PROGRAM)
    hostctl(host, "deploy", "mixed.py", cwd=folder)
    return hostd.Function.from_name("mixed", name)


def calls(host: DaemonProcess, folder: Path) -> None:
    echo = deployed(host, folder, "echo")
    assert sum(1 for _ in echo.map(range(20_000))) == 20_000
    assert sum(map(len, echo.map(os.urandom(200_000) for _ in range(500)))) == 100_000_000
    assert len(echo.remote(os.urandom(100 * MIB))) == 100 * MIB
    hostctl(host, "-y", "app", "stop", "mixed")


def web(host: DaemonProcess, folder: Path) -> None:
    url = deployed(host, folder, "site").get_web_url()

    def fetch(size: int) -> None:
        with urllib.request.urlopen(f"{url}?{size}", timeout=120) as answer:
            assert len(answer.read()) == size

    with ThreadPoolExecutor(16) as clients:
        list(clients.map(fetch, [100] * 1_500 + [4 * MIB] * 32))
    hostctl(host, "-y", "app", "stop", "mixed")


def images(host: DaemonProcess, folder: Path) -> None:
    with tarfile.open(folder / "root.tar", "w") as archive:
        for number in range(60_000):
            entry = tarfile.TarInfo(f"lib/package{number // 100}/module{number}.py")
            entry.size = 5_000 if number % 10 == 0 else 100
            archive.addfile(entry, io.BytesIO(os.urandom(entry.size)))
    hostctl(host, "image", "import", "--files", "--name", "many", str(folder / "root.tar"))
    hostctl(host, "image", "tree", "many")
    image = hostd.Image.debian_slim()
    for step in range(8):
        image = image.run_commands(f"mkdir /s{step}; cd /s{step}; seq 2000 | xargs touch")
    image.build(hostd.App.lookup("builds", create_if_missing=True))


def volumes(host: DaemonProcess, folder: Path) -> None:
    for number in range(30_000):
        path = folder / "data" / str(number // 500) / str(number)
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(os.urandom(5_000 if number % 10 == 0 else 100))
    (folder / "data" / "large").write_bytes(os.urandom(256 * MIB))
    hostctl(host, "volume", "create", "data")
    hostctl(host, "volume", "put", "data", str(folder / "data"), "/in")
    script = "find /data -type f | xargs cat | wc -c; cd /data; seq 10000 | xargs touch"
    hostctl(host, "submit", "--wait", "--no-files", "--volume", "data:/data", "sh", "-c", script)
    hostctl(host, "volume", "get", "data", "/in", str(folder / "back"))


def logs(host: DaemonProcess, _: Path) -> None:
    job = hostctl(host, "submit", "--no-files", "seq", "-f", "line %.0f of a long log", "200000")
    hostctl(host, "attach", job)
    hostctl(host, "logs", job)


def sandboxes(_: DaemonProcess, __: Path) -> None:
    def use(_: int) -> None:
        box = hostd.Sandbox.create("sleep", "600", cpu=0.1)
        assert len(box.exec("seq", "300000").stdout.read()) > MIB
        box.terminate()

    with ThreadPoolExecutor(8) as clients:
        list(clients.map(use, range(24)))


def dicts(_: DaemonProcess, __: Path) -> None:
    entries = hostd.Dict.from_name("entries", create_if_missing=True)
    for first in range(0, 50_000, 1_000):
        entries.update({key: os.urandom(200) for key in range(first, first + 1_000)})
    assert sum(1 for _ in entries.items()) == 50_000
    entries.clear()


KINDS: Final[dict[str, Callable[[DaemonProcess, Path], None]]] = {
    each.__name__: each
    for each in (sweep, lists, calls, web, images, volumes, logs, sandboxes, dicts)
}


def own_processes(pid: int) -> dict[str, dict[str, int]]:
    """Return the memory and the threads of the daemon and its helpers, by their modules."""
    found: dict[str, dict[str, int]] = {}
    for each in family(pid).values():
        if each.status() != psutil.STATUS_ZOMBIE and "hostd" in (name := name_of(each)):
            sums = found.setdefault(name, {"mib": 0, "threads": 0})
            sums["mib"] += each.memory_info().rss // MIB
            sums["threads"] += each.num_threads()
    return found


def peak_during(pid: int, work: Callable[[], None]) -> dict[str, float]:
    """Return the daemon's most memory and threads during some work, and its processor time."""
    daemon, has_ended = psutil.Process(pid), threading.Event()

    def most_threads() -> int:
        most = 0
        while not has_ended.wait(0.1):
            most = max(most, daemon.num_threads())
        return most

    Path(f"/proc/{pid}/clear_refs").write_text("5")  # This resets the peak (proc(5)).
    before_s = sum(daemon.cpu_times()[:2])
    with ThreadPoolExecutor(1) as watcher:
        threads = watcher.submit(most_threads)
        try:
            work()
        finally:
            has_ended.set()
    peak_kib = Path(f"/proc/{pid}/status").read_text().partition("VmHWM:")[2].split()[0]
    return {
        "peak_mib": int(peak_kib) >> 10,
        "after_mib": daemon.memory_info().rss // MIB,
        "threads": threads.result(),
        "cpu_s": round(sum(daemon.cpu_times()[:2]) - before_s, 1),
    }


def measure(host: DaemonProcess, kinds: list[str], rest_s: float) -> dict[str, Any]:
    assert host.process is not None
    pid = host.process.pid
    time.sleep(SETTLE_S)
    start = own_processes(pid)
    during = {}
    for kind in kinds:
        with tempfile.TemporaryDirectory(dir=CACHE) as folder:
            during[kind] = peak_during(pid, partial(KINDS[kind], host, Path(folder)))
    time.sleep(rest_s)
    later = own_processes(pid)
    first, last = start["hostd.daemon"], later["hostd.daemon"]
    return {
        "start": start,
        "during": during,
        "later": later,
        "peak_mib": max(each["peak_mib"] for each in during.values()),
        "ratio": ratio(last["mib"], first["mib"]),
        "threads": {"start": first["threads"], "later": last["threads"]},
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("kinds", nargs="*", choices=KINDS, help="lists needs sweep before it")
    parser.add_argument("--rest-s", type=float, default=60)
    options = parser.parse_args()
    with new_daemon(**{"web.listen": f"127.0.0.1:{free_port()}"}) as host:
        report("mixed_work", measure(host, options.kinds or list(KINDS), options.rest_s))


if __name__ == "__main__":
    main()
