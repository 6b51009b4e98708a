"""The feedback loop as a researcher has it: from a laptop over TLS, on five hosts at 1 Gbit/s.

No two parts build on the same cluster, so that none profits from another's wheels. Each measures
its own floors. The packages are downloaded beforehand, so no figure includes an index's speed.
"""

from __future__ import annotations

import argparse
import hashlib
import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from benchmarks.data_paths import crossings
from benchmarks.measure import ratio, report, timed
from hostd.runner.project.tool_versions import TESTED
from tests.cluster.lab import Lab
from tests.daemon_process import ROOT
from tests.support.pythons import python_of_default_image

PARTS = ("laptop", "dataset", "paths", "requirements", "uv-project", "project")
ROUND_TRIP_S = 0.05
MBIT_PER_S = 1_000
FILE_BYTES = 20_000
COMMAND_TIMEOUT_S = 1_800
SMALL = {
    "hosts": 2,
    "rounds": 1,
    "files": 200,
    "turns": 1,
    "path_megabytes": 4,
    "packages": ["idna"],
    "more": ["six"],
    "more_elsewhere": ["cycler"],
    "imports": "import idna",
}
APP = "import hostd\napp = hostd.App('tiny')\n@app.function()\ndef f():\n    return {}\n"
RELAY = """
import sys
from benchmarks.distance import distant
with distant(7900, float(sys.argv[2]), host=sys.argv[1]) as port:
    print(port, flush=True)
    sys.stdin.read()
"""
EPOCHS = """
import glob, pathlib, random, sys, time
from concurrent.futures import ThreadPoolExecutor
names = glob.glob('/d/*/*/*')
assert len(names) == int(sys.argv[1])
random.shuffle(names)
for _ in range(2):
    begin = time.time()
    with ThreadPoolExecutor(4) as workers:
        sum(workers.map(lambda name: len(pathlib.Path(name).read_bytes()), names))
    print(time.time() - begin)
"""

Rows = Iterator[tuple[str, dict[str, float]]]


class Laptop:
    """A machine outside the cluster, with a project's directory."""

    def __init__(self, lab: Lab, top: Path) -> None:
        self.lab = lab
        self.top = top
        self.project = top / "project"
        self.project.mkdir()
        self.output = ""
        """What the last command has printed."""
        self._env = {name: value for name, value in os.environ.items() if name != "HOSTD_SOCKET"}
        self._env |= lab.access()
        self._env |= {"XDG_CACHE_HOME": str(top / "cache"), "PYTHONPATH": str(ROOT)}

    def run(self, *words: object, **variables: str) -> float:
        """Run a command, and return its seconds."""
        begin = time.perf_counter()
        done = subprocess.run(
            list(map(str, words)),
            cwd=self.project,
            env=self._env | variables,
            capture_output=True,
            text=True,
            timeout=COMMAND_TIMEOUT_S,
            check=False,
        )
        assert done.returncode == 0, (words, done.stderr[-1_500:])
        self.output = done.stdout
        return time.perf_counter() - begin

    def hostctl(self, *words: object, **variables: str) -> float:
        """Run hostctl, and return its seconds."""
        program = Path(sys.executable).with_name("hostctl")
        return self.run(*self.lab.outside, program, "-q", *words, **variables)

    def job(self, number: int, *words: object) -> float:
        """Run a job on one host to its end, and return the seconds."""
        host_id = (self.lab.hosts[number - 1].data_dir / "host-id").read_text().strip()
        return self.hostctl("submit", "--wait", "--host", host_id, *words)

    @contextmanager
    def distant_url(self, round_trip_s: float) -> Iterator[str]:
        """Yield an address at which the first host is this far away."""
        words = [sys.executable, "-c", RELAY, self.lab.address(1), str(round_trip_s)]
        with subprocess.Popen(
            [*self.lab.outside, *words], cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE
        ) as relay:
            assert relay.stdout is not None
            yield f"https://127.0.0.1:{int(relay.stdout.readline())}"


def round_trips(laptop: Laptop, given: argparse.Namespace) -> Rows:
    """Estimate each command's round trips from its times with a delay and without one."""

    def after_edit(command: str, url: str) -> float:
        (laptop.project / "tiny.py").write_text(APP.format(time.time_ns()))
        return laptop.hostctl(*command.split(), HOSTD_URL=url)

    with laptop.distant_url(0) as near, laptop.distant_url(ROUND_TRIP_S) as far:
        for command in ("job list", "submit true", "submit --wait true", "run tiny.py"):
            after_edit(command, near)
            pairs = [[after_edit(command, url) for url in (near, far)] for _ in range(given.rounds)]
            near_s, far_s = map(statistics.median, zip(*pairs, strict=True))
            trips = ratio(far_s - near_s, ROUND_TRIP_S)
            yield command, {"near_s": near_s, "far_s": far_s, "round_trips": trips}


def stored_mb(lab: Lab) -> float:
    """Return the size of the cluster's blobs, each counted once."""
    paths = (path for host in lab.hosts for path in host.data_dir.glob("cas/objects/*/*"))
    return sum({path.name: path.stat().st_size for path in paths}.values()) / 1e6


def received_mb(lab: Lab, number: int) -> float:
    """Return what a host has received through its network interface."""
    command = [*lab.hosts[number - 1].prefix, "cat", "/proc/net/dev"]
    table = subprocess.check_output(command, text=True)
    return int(table.partition("eth0:")[2].split()[0]) / 1e6


def processor_s(lab: Lab) -> list[float]:
    """Return the processor time of each daemon's own process, without its pool and containers."""
    used = []
    for host in lab.hosts:
        assert host.process is not None
        fields = Path(f"/proc/{host.process.pid}/stat").read_text().rpartition(")")[2].split()
        used.append((int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK"))
    return used


def busiest_daemon_s(lab: Lab, before: list[float]) -> float:
    """Return the most processor time that one daemon has used since ``processor_s``."""
    return max(now - then for now, then in zip(processor_s(lab), before, strict=True))


def environments(laptop: Laptop, given: argparse.Namespace, part: str) -> Rows:
    """Time a first image, one more package, and the first imports on other hosts."""
    lab, top = laptop.lab, laptop.top
    options = ["--requirements", "requirements.txt"] if part == "requirements" else ["--project"]
    laptop.run(sys.executable, "-m", "pip", "install", "-q", "--target", top / "uv", "uv")
    uv = (top / "uv/bin/uv", "--no-config", "--cache-dir", top / "uv-cache")
    laptop.run(*uv, "venv", "--python", python_of_default_image(), top / "venv")

    def build(packages: list[str], host: int = 1) -> dict[str, float]:
        if part == "uv-project":
            (laptop.project / "uv.toml").write_text("no-index = true\n")
        # With an option for the index in the list, a project is installed by pip.
        lines = packages if part == "uv-project" else ["--no-index", *packages]
        (laptop.project / "requirements.txt").write_text("\n".join(lines) + "\n")
        install = ("pip", "install", "--no-index", "--python", top / "venv", "--compile-bytecode")
        uv_s = laptop.run(*uv, *install, *packages)
        before_mb = stored_mb(lab)
        before = processor_s(lab)
        took_s = laptop.job(host, *options, "true")
        row = {"s": took_s, "uv_s": uv_s, "vs_uv": ratio(took_s, uv_s)}
        row["daemon_s"] = busiest_daemon_s(lab, before)
        lab.wait_for_copies()  # They would slow the next measurement down.
        row["daemon_with_copies_s"] = busiest_daemon_s(lab, before)
        return {**row, "stored_mb": stored_mb(lab) - before_mb}

    def add_package(packages: list[str], host: int) -> dict[str, float]:
        pip = (sys.executable, "-m", "pip", "--python", top / "venv")
        pip_s = 0.0 if part == "uv-project" else laptop.run(*pip, "install", "--dry-run", *packages)
        plain_s = statistics.median(laptop.job(host, "true") for _ in range(3))
        before_mb = received_mb(lab, host)
        row = build(packages, host)
        row["received_mb"] = received_mb(lab, host) - before_mb
        row |= {"plain_submit_s": plain_s, "vs_plain_submit": ratio(row["s"], plain_s)}
        return {**row, "pip_resolves_s": pip_s} if pip_s else row

    def add_packages(installed: list[str], more: list[str], host: int) -> dict[str, float]:
        rows = [add_package(installed + more[: n + 1], host) for n in range(len(more))]
        return {key: statistics.median(row[key] for row in rows) for key in rows[0]}

    def first_import(number: int) -> dict[str, float]:
        words = (*options, "python", "-c", given.imports)
        before_mb = received_mb(lab, number)
        first_s = laptop.job(number, *words)
        megabytes = received_mb(lab, number) - before_mb
        second_s = laptop.job(number, *words)
        return {
            "s": first_s,
            "second_s": second_s,
            "vs_second": ratio(first_s, second_s),
            "received_mb": megabytes,
        }

    yield "first image", build(given.packages)
    for number in range(1, min(4, given.hosts)) if part == "requirements" else ():
        yield f"first import on host {number}", first_import(number)
    yield "one more package", add_packages(given.packages, given.more, 1)
    if part == "requirements":
        yield "first import on a new host after one more package", first_import(given.hosts)
    laptop.job(2, *options, "true")
    row = add_packages(given.packages + given.more, given.more_elsewhere, 2)
    yield "one more package, with the job on another host", row


def dataset(laptop: Laptop, given: argparse.Namespace) -> Rows:
    """Time the upload of many small files, and their first shuffled epoch."""
    data = laptop.top / "data"
    for number in range(given.files):
        path = data / f"{number % 100}/{number}.jpg"
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(os.urandom(FILE_BYTES))
    link_s = given.files * FILE_BYTES * 8 / (MBIT_PER_S * 1e6)
    laptop.hostctl("volume", "create", "data")
    os.sync()
    rsyncs_s = sum(laptop.run("rsync", "-a", data, laptop.top / name) for name in ("one", "two"))
    rsyncs_s += laptop.run("sync")
    # The laptop and the receiving host each compute the SHA-256 of every file.
    content = os.urandom(FILE_BYTES)
    hashes_s = timed(lambda: [hashlib.sha256(content).digest() for _ in range(2 * given.files)])
    before = processor_s(laptop.lab)
    took_s = laptop.hostctl("volume", "put", "data", data, "/data")
    used = {"s": took_s, "daemon_s": busiest_daemon_s(laptop.lab, before)}
    floors = {"two_rsyncs_s": rsyncs_s, "link_s": link_s, "hashes_s": hashes_s}
    yield "volume put", {**used, **floors, "vs_floor": ratio(took_s, max(rsyncs_s, link_s))}
    program = ("python", "-c", EPOCHS, given.files)
    laptop.job(given.hosts, "--no-files", "--volume", "data:/d:ro", *program)
    first_s, second_s = map(float, laptop.output.split())
    yield "first epoch", {"s": first_s, "second_s": second_s, "vs_link": ratio(first_s, link_s)}


@contextmanager
def cluster(hosts: int) -> Iterator[Laptop]:
    """Start a cluster whose base image has its copies, and yield a laptop that uses it."""
    with tempfile.TemporaryDirectory(prefix="loop-") as top, Lab(hosts) as lab:
        lab.join_all()
        laptop = Laptop(lab, Path(top))
        laptop.job(1, "true")
        lab.wait_for_copies()
        lab.throttle_both_ways(MBIT_PER_S)
        yield laptop


def measure(given: argparse.Namespace) -> dict[str, dict[str, dict[str, float]]]:
    """Run the parts. Their rows go to standard error as they come."""
    figures: dict[str, dict[str, dict[str, float]]] = {part: {} for part in given.parts}
    parts = [part for part in PARTS if part in given.parts]
    while parts:
        with cluster(given.hosts) as laptop:
            is_spent = False
            while parts and not is_spent:
                part = parts.pop(0)
                other = {"laptop": round_trips, "dataset": dataset, "paths": crossings}.get(part)
                is_spent = other in (None, crossings)  # The lab has wheels, or slow links.
                rows = other(laptop, given) if other else environments(laptop, given, part)
                for name, row in rows:
                    figures[part][name] = {key: round(value, 2) for key, value in row.items()}
                    print(f"{part}: {name}: {json.dumps(figures[part][name])}", file=sys.stderr)
    return figures


def offer_wheels(directory: Path) -> None:
    """Point pip and uv at the wheels in ``files``. pip gets their hashes, as from an index."""
    links = []
    for path in sorted(directory.glob("files/*")):
        with path.open("rb") as file:
            sha256 = hashlib.file_digest(file, "sha256").hexdigest()
        links.append(f'<a href="{path.as_uri()}#sha256={sha256}">{path.name}</a>')
    (directory / "index.html").write_text("\n".join(["<!DOCTYPE html>", *links]))
    directory.chmod(0o755)
    os.environ.update(PIP_NO_INDEX="1", PIP_FIND_LINKS=str(directory))
    os.environ.update(UV_FIND_LINKS=str(directory / "files"))


def main() -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--parts", nargs="+", choices=PARTS, default=PARTS)
    parser.add_argument(
        "--small", action="store_true", help="two hosts, and tiny packages and data"
    )
    parser.add_argument("--hosts", type=int, choices=range(2, 10), default=5)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--files", type=int, default=20_000)
    parser.add_argument("--turns", type=int, default=3, help="of the part paths")
    parser.add_argument("--path-megabytes", type=int, default=64, help="the data of each path")
    parser.add_argument("--packages", nargs="+", default=["torch==2.13.0+cpu", "transformers"])
    parser.add_argument(
        "--more", nargs="+", default=["einops", "six", "toolz"], help="added one at a time"
    )
    parser.add_argument(
        "--more-elsewhere",
        nargs="+",
        default=["cycler", "iniconfig", "pluggy"],
        help="added after those, with the job on another host",
    )
    parser.add_argument(
        "--imports", default="import torch; from transformers import AutoModel, Trainer"
    )
    if parser.parse_args().small:
        parser.set_defaults(**SMALL)
    given = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="loop-wheels-") as wheels:
        if set(given.parts) - {"laptop", "dataset", "paths"}:
            download = [
                python_of_default_image(),
                "-m",
                "pip",
                "download",
                "-q",
                "-d",
                f"{wheels}/files",
            ]
            packages = [*given.packages, *given.more, *given.more_elsewhere]
            subprocess.run([*download, f"uv=={TESTED['uv']}", *packages], check=True)
            offer_wheels(Path(wheels))
        figures = measure(given)
    report("feedback_loop", {"hosts": given.hosts, "packages": given.packages, **figures})


if __name__ == "__main__":
    main()
