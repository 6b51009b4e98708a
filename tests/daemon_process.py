"""A real daemon in its own process, for tests and benchmarks: start, stop, kill -9, restart.

Run directories are short and unique; everything a daemon made is checked to be gone by ``tests.census``.
"""

from __future__ import annotations

import asyncio
import fcntl
import os
import random
import shutil
import signal
import socket
import sqlite3
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from functools import cache
from pathlib import Path
from typing import IO, Any, ClassVar

from hostd.clock import TIME_SCALE_VARIABLE, SystemClock
from hostd.config import RuntimeConfig
from hostd.errors import Error
from hostd.ids import ImageId
from hostd.linux import kernel
from hostd.sdk.client import Client
from hostd.store import RecordLayer, Store
from tests import census
from tests.support import forked_daemons

# Tests and benchmarks take the code paths of a lab's kernel, in this process and in its daemons.
os.environ.setdefault(kernel.SWITCH_VARIABLE, "6.8")
# install.sh then finds a suitable Python, also if this one was fetched for the checkout.
os.environ["PATH"] += f":{sys.base_prefix}/bin"

ROOT = Path(__file__).resolve().parent.parent
CACHE = Path(os.environ.get("HOSTD_TEST_CACHE", f"/var/tmp/hostd-test-{os.getuid()}-v1"))
"""Where the base image and the workers' data directories are kept between runs."""
PORTS = range(10_000, 32_768)
"""Below those that the kernel gives to connections and to ``bind`` with port 0."""
READY_TIMEOUT_S = 180.0
"""A start takes two seconds; a machine may be twenty times as slow when it has much else to do."""
STOP_TIMEOUT_S = 60.0
"""systemd gives the installed service the same time (``TimeoutStopSec`` in install.sh)."""
KEEP_FREE_BYTES = 1 << 30
SHARED_BYTES_MAX = 2 << 30
"""A worker's store also keeps the data of all earlier tests, so it starts anew at this size."""


class DaemonProcess:
    """One ``hostd agent``; a context manager that stops it and removes its run directory."""

    time_scale = 1.0
    """Shortens the daemon's pauses and grace periods; tests set it, benchmarks do not."""
    is_forked = False
    """Tests fork their daemons after the imports; see ``tests/support/forked_daemons.py``."""
    checks_leaks = False
    """Tests fail if a daemon's last stop leaves a mount, process, cgroup, link or firewall table."""
    unclosed: ClassVar[set[DaemonProcess]] = set()
    """These daemons have started, and their context has not ended."""

    def __init__(self, data_dir: Path, **settings: Any) -> None:
        self.data_dir = data_dir
        self.run_dir = Path(
            tempfile.mkdtemp(prefix="hostd-t-", dir="/run" if os.getuid() == 0 else None)
        )
        # Other daemons of this machine may have the usual ports.
        quiet = {"api.listen": "", "web.listen": "", "peer.listen": "127.0.0.1:0"}
        # No test asks the real Docker Hub.
        quiet["build.registries"] = '{ "docker.io" = "127.0.0.1:1" }'
        quiet["runtime.stop_grace_s"] = str(RuntimeConfig().stop_grace_s * self.time_scale)
        self.settings = {**quiet, **settings}
        self.kernel = os.environ.get(kernel.SWITCH_VARIABLE, "")
        """The daemon uses only what this version of Linux offers."""
        self.prefix: list[str] = []
        """Runs the daemon in another namespace."""
        self.netns: list[str] = []
        """This prefix enters the daemon's network namespace, if that outlasts the daemon."""
        self.python = sys.executable
        self.program = [self.python, "-m", "hostd.daemon"]
        self.client_source = ROOT
        """hostctl runs from this tree. The daemon of a release needs the client of that release."""
        self.process: subprocess.Popen[bytes] | None = None
        self.log_path = self.run_dir.parent / f"{self.run_dir.name}.log"
        self._client = Client(socket_path=str(self.socket))
        self._client.accepts_older_lab = True  # Some tests run the daemon of a release.

    @property
    def socket(self) -> Path:
        return self.run_dir / "hostd.sock"

    @property
    def is_running(self) -> bool:
        """Whether there is a process."""
        return self.process is not None and self.process.poll() is None

    @property
    def environ(self) -> dict[str, str]:
        """The environment in which hostctl and the SDK talk to this daemon."""
        kept = {key: value for key, value in os.environ.items() if not key.startswith("HOSTD_")}
        if self.client_source != ROOT:
            kept["PYTHONSAFEPATH"] = "1"  # The working directory may be this checkout.
        return {**kept, "HOSTD_SOCKET": str(self.socket), "PYTHONPATH": str(self.client_source)}

    def use_source(self, source: Path) -> None:
        """Take the next daemon and its clients from a release's tree, or from this checkout."""
        from tests.releases import python_for  # It imports this module.

        self.python = python_for(source)
        in_tree = [] if source == ROOT else ["env", "-C", str(source), f"PYTHONPATH={source}"]
        self.program = [*in_tree, self.python, "-m", "hostd.daemon"]
        self.client_source = source

    def client(self) -> Client:
        """A client of this daemon; closed with it."""
        return self._client

    def start(self) -> DaemonProcess:
        flags = []
        for key, value in {**self._disk_settings(), **self.settings}.items():
            flags += ["--" + key.replace(".", "-").replace("_", "-"), str(value)]
        places = ["--data-dir", str(self.data_dir), "--run-dir", str(self.run_dir)]
        with self.log_path.open("ab") as log:
            self.process = self.launch(self.program, ["agent", *places, *flags], log, log)
        self.unclosed.add(self)
        self.wait_ready()
        return self

    def launch(
        self, program: list[str], arguments: list[str], stdout: IO[Any], stderr: IO[Any]
    ) -> subprocess.Popen[bytes]:
        """Start a command of ``hostd`` on this daemon's host."""
        environ = {k: v for k, v in os.environ.items() if not k.startswith("HOSTD_")}
        environ[TIME_SCALE_VARIABLE] = str(self.time_scale)
        environ[kernel.SWITCH_VARIABLE] = self.kernel
        start: Callable[..., subprocess.Popen[bytes]]
        start = forked_daemons.start if self.is_forked else forked_daemons.spawn
        # In this checkout, an installed release would start our modules with ``python -m``.
        cwd = Path("/") if program[0].endswith("/bin/hostd") else ROOT
        return start(
            self.prefix, program, arguments, cwd=cwd, env=environ, stdout=stdout, stderr=stderr
        )

    def _disk_settings(self) -> dict[str, int]:
        """Keep caches and read versions also where the machine's own disk is nine tenths full.

        A small disk that a test has made keeps the default, and so does an earlier release.
        """
        place = next(each for each in (self.data_dir, *self.data_dir.parents) if each.exists())
        is_large = shutil.disk_usage(place).total > 10 * KEEP_FREE_BYTES
        is_current = self.program == [sys.executable, "-m", "hostd.daemon"]
        return {"cache.keep_free_bytes": KEEP_FREE_BYTES} if is_large and is_current else {}

    def wait_ready(self) -> None:
        assert self.process is not None
        began_s = time.monotonic()
        deadline = began_s + READY_TIMEOUT_S
        while True:
            if self.process.poll() is not None:
                raise AssertionError(
                    f"the daemon ended with {self.process.returncode}:\n{self.log()}"
                )
            try:
                self.client().request("GET", "/healthz", timeout=2)
            except (Error, OSError):
                if time.monotonic() > deadline:
                    raise AssertionError(f"the daemon is not ready:\n{self.log()}") from None
                # Frequent requests would slow a start further that is slow already.
                time.sleep(max(0.02, (time.monotonic() - began_s) / 30))
            else:
                return

    def log(self) -> str:
        return self.log_path.read_text(errors="replace")[-20_000:]

    def kill9(self) -> None:
        """Kill the daemon alone: what it started stays."""
        assert self.process is not None
        self.process.send_signal(signal.SIGKILL)
        self.process.wait(STOP_TIMEOUT_S)

    def stop(self) -> int:
        assert self.process is not None
        if self.process.poll() is None:
            self.process.terminate()
        try:
            return self.process.wait(STOP_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            self.process.kill()
            self.process.wait(STOP_TIMEOUT_S)
            raise AssertionError(f"the daemon did not stop:\n{self.log()}") from None

    def __enter__(self) -> DaemonProcess:
        return self.start() if self.process is None else self

    def __exit__(self, *_: object) -> None:
        if self.process is not None and self.process.poll() is not None:
            self.start()  # It was killed: a restart cleans up what it left.
        with closing(self._client):
            self.stop()
        self.unclosed.discard(self)
        if self.checks_leaks and (left := census.leftovers(self.run_dir, self.netns)):
            raise AssertionError(f"the daemon has left behind {left}:\n{self.log()[-4_000:]}")
        shutil.rmtree(self.run_dir, ignore_errors=True)
        self.log_path.unlink(missing_ok=True)

    def begin(self, *args: str) -> subprocess.Popen[bytes]:
        """Start hostctl against this daemon; the caller ends it."""
        return subprocess.Popen(
            [self.python, "-m", "hostd.cli", *args], env=self.environ,
            stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL,
        )  # fmt: skip

    def hostctl(
        self, *args: str, timeout_s: float = 120, **kwargs: Any
    ) -> subprocess.CompletedProcess[str]:
        """Run hostctl against this daemon."""
        return subprocess.run(
            [self.python, "-m", "hostd.cli", *args], env={**self.environ, **kwargs.pop("env", {})},
            capture_output=True, text=True, timeout=timeout_s, **kwargs,
        )  # fmt: skip


def free_port() -> int:
    """A port of this machine that nothing listens on, and that no other test gets."""
    for port in random.SystemRandom().sample(PORTS, 100):
        with socket.socket(socket.AF_UNIX) as claim, suppress(OSError):
            claim.bind(f"\0hostd-test-port-{port}")
            socket.create_server(("", port)).close()
            claim.detach()  # Held until this process ends.
            return port
    raise AssertionError(f"no free port in {PORTS}")


@cache
def shared_data_dir() -> Path:
    """This worker's data directory: the base image, and the images that earlier tests have built.

    The daemons of one module of tests share its state; ``tests/conftest.py`` has it emptied for the
    next. One daemon at a time may use it.
    """
    path = CACHE / f"data-{os.environ.get('PYTEST_XDIST_WORKER', 'main')}"
    path.mkdir(parents=True, exist_ok=True)
    with (path / "lock").open("w") as lock, suppress(BlockingIOError):
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        _keep_images(path)
    return path


def _keep_images(data_dir: Path) -> None:
    layers = {}
    if (state := data_dir / "state.db").exists():
        with closing(sqlite3.connect(state)) as kept:
            layers = dict(kept.execute("SELECT key, image_id FROM layers").fetchall())
    key, base = _base_image()
    has_base = layers.get(key) == base and (data_dir / "images" / f"{base}.json").exists()
    has_base = has_base and _bytes_below(data_dir / "cas") < SHARED_BYTES_MAX
    for path in data_dir.iterdir():
        if path.is_dir() and not (has_base and path.name in ("cas", "images", "build-cache")):
            shutil.rmtree(path)
        elif path.is_file() and path.name != "lock":
            path.unlink()
    if not has_base:
        layers = {key: base}
        # No hard links: each new link to a blob would make every daemon hash it again.
        with _linked_base_image() as (linked, _, _):
            subprocess.run(["cp", "-a", linked / "cas", linked / "images", data_dir], check=True)
    with ThreadPoolExecutor(1) as pool:  # This thread may have an event loop.
        pool.submit(asyncio.run, record_layers(data_dir, layers)).result()


def _bytes_below(directory: Path) -> int:
    used = subprocess.run(["du", "-sk", directory], capture_output=True, text=True, check=True)
    return int(used.stdout.split()[0]) << 10


@cache
def _base_image() -> tuple[str, ImageId]:
    with _linked_base_image() as (_, key, image):
        return key, image


@contextmanager
def _linked_base_image() -> Iterator[tuple[Path, str, ImageId]]:
    from tests.base_image import copy_base_image  # It imports this module.

    with tempfile.TemporaryDirectory(dir=CACHE) as linked, ThreadPoolExecutor(1) as pool:
        yield Path(linked), *pool.submit(copy_base_image, Path(linked), is_whole=True).result()


async def record_layers(data_dir: Path, layers: Mapping[str, ImageId]) -> None:
    """Let a host without a state know which build steps lead to images that it has."""
    clock = SystemClock()
    store = await Store.open(data_dir / "state.db", clock=clock)
    for key, image in layers.items():
        await store.propose(RecordLayer(key=key, image_id=image, at_us=clock.wall_us()))
    await store.close()
