"""Starts and reads on machines beyond a long link, beside pulling the image over that link.

The lab and its guests are real daemons on this machine, and the lab reaches the guests only through
``link.py``. The image is the base image with some packages, and the job imports them. A start is
timed from its submission to its end. Each new machine is alone in its site, except in ``sweep``.

- ``start``: an image that has never run, the same on the next machine, and that image with one
  more package on a third. The floors are in ``pulls.py``.
- ``sweep``: how often the shards cross that three guests read at the same time.
- ``photos``: the share of the link that one epoch gets, in random order and in the order of the
  names, when the small files of a data set exceed the guest's store by a fifth.
- ``lab``: the first import on a host of a lab with links of 1 Gbit/s, against the second: for an
  image that has never run, and then on the next host. Each host owns a quarter of the image.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from benchmarks.far_start.link import Link, long_link
from benchmarks.far_start.pulls import docker_pull, streamed_layer
from benchmarks.measure import new_daemon, ratio, report, timed
from hostd.shared.default_image import DEBIAN_PYTHON
from tests.cluster.guests import GuestLab, _daemon, lab_with_guests
from tests.cluster.lab import give_base_image
from tests.daemon_process import CACHE
from tests.support.pythons import python_of_default_image
from tests.support.small_lab import SmallLab

IMPORTS = (
    "import torch; from transformers import AutoModelForCausalLM, AutoTokenizer, GPT2LMHeadModel"
)
JOB_S = 1_800
LAB_MBIT = 1_000
PHOTO_BYTES, SHARD_BYTES = 25_000, 4_000_000
Figures = dict[str, float | None]


@dataclass
class FarLab:
    """A lab of one host, and guests beyond the link that run only when they are asked to."""

    lab: GuestLab
    link: Link

    @contextlib.contextmanager
    def guest(self, name: str, **settings: str) -> Iterator[None]:
        guest = self.lab.guests[name]
        with _daemon(guest.data_dir, guest.address, **settings):
            self.lab.wait_reported(name)
            yield

    def run(self, place: str, options: Sequence[str], command: Sequence[str]) -> None:
        where = "--no-files", "--cpu", "0.1", "--label", f"place={place}"
        self.lab.hostctl("submit", "--wait", *where, *options, "--", *command, timeout_s=JOB_S)

    def measure(self, work: Callable[[], object]) -> tuple[float, float]:
        """Return the seconds that some work takes, and the megabytes that cross meanwhile."""
        before = self.link.carried_bytes()
        seconds = timed(work)
        return seconds, (self.link.carried_bytes() - before) / 1e6

    def put_volume(self, directory: Path, count: int, size: int) -> Sequence[str]:
        """Store random files, and return the options that mount them at /data."""
        directory.mkdir()
        for number in range(count):
            (directory / f"{number:06}").write_bytes(os.urandom(size))
        self.lab.hostctl("volume", "create", "data")
        self.lab.hostctl("volume", "put", "data", str(directory), "/", timeout_s=JOB_S)
        return "--volume", "data:/data:ro"


@contextlib.contextmanager
def far_lab(options: argparse.Namespace, work: Path) -> Iterator[FarLab]:
    asyncio.run(give_base_image(work / "lab"))
    names = "unused", "first", "second", "third"
    with (
        long_link(options.round_trip_ms / 1e3, options.mbit) as link,
        lab_with_guests(*names, data_dir=work / "lab", way_to=link.way_to) as lab,
    ):
        lab.daemon.stop()
        yield FarLab(lab, link)


def install(root: Path, packages: Sequence[str]) -> None:
    """Add packages to an unpacked image."""
    version = f"python{DEBIAN_PYTHON}"
    target = root / "usr/local/lib" / version / "dist-packages"
    pip = [python_of_default_image(), "-m", "pip", "install", "--quiet", "--target", str(target)]
    subprocess.run([*pip, *packages], check=True, stdout=sys.stderr)


def unpacked_image(options: argparse.Namespace) -> Path:
    """Return the image's files. They are installed once for all parts, which must not change them."""
    root: Path = options.shared / "root"
    if root.exists():
        return root
    archive = options.shared / "base.tar"
    root.mkdir()
    with new_daemon() as daemon:

        def hostctl(*words: str) -> str:
            done = daemon.hostctl(*words, timeout_s=JOB_S)
            assert done.returncode == 0, done.stderr
            return done.stdout

        hostctl("submit", "--name", "base", "--wait", "--no-files", "true")
        image = json.loads(hostctl("--json", "job", "show", "base"))["image_id"]
        hostctl("image", "export", "--files", image, str(archive))
    subprocess.run(["tar", "-xf", archive, "-C", root], check=True)
    install(root, options.packages)
    return root


def start(options: argparse.Namespace, work: Path) -> Figures:
    root, command = work / "root", ["python3", "-c", options.imports]
    subprocess.run(["cp", "-al", unpacked_image(options), root], check=True)
    seen: dict[str, tuple[float, float]] = {}
    with far_lab(options, work) as far:

        def import_image() -> None:
            far.lab.hostctl("image", "import", str(root), "--name", "env", timeout_s=JOB_S)

        def run_on(place: str) -> tuple[float, float]:
            return far.measure(partial(far.run, place, ["--image", "env"], command))

        import_image()
        with streamed_layer(root, work, far.link) as pull:
            seen["pull"] = far.measure(partial(pull, command))
        with docker_pull(far.lab.members[0], "env", work, far.link) as pull_with_docker:
            if pull_with_docker is None:
                print("Docker or its registry is not installed", file=sys.stderr)
            else:
                seen["docker"] = far.measure(partial(pull_with_docker, command))
        with far.guest("first"):
            seen["new_image"] = run_on("first")
            seen["again"] = run_on("first")
        with far.guest("second"):
            seen["next_machine"] = run_on("second")
        install(root, [options.one_more])
        import_image()
        with far.guest("third"):
            seen["one_more_package"] = run_on("third")
    figures: Figures = {}
    for name, (seconds, megabytes) in seen.items():
        figures |= {f"{name}_s": round(seconds, 1), f"{name}_mb": round(megabytes, 1)}
    for name in ("new_image", "next_machine", "one_more_package"):
        figures[f"{name}_vs_pull"] = ratio(seen[name][0], seen["pull"][0])
        figures[f"{name}_bytes_vs_pull"] = ratio(seen[name][1], seen["pull"][1])
        docker = seen.get("docker")
        figures[f"{name}_vs_docker"] = docker and ratio(seen[name][0], docker[0])
    return figures


def sweep(options: argparse.Namespace, work: Path) -> Figures:
    places = "first", "second", "third"
    with far_lab(options, work) as far, contextlib.ExitStack() as guests:
        mount = far.put_volume(work / "shards", options.shards, SHARD_BYTES)
        for place in places:
            guests.enter_context(far.guest(place))
            far.run(place, mount, ["sh", "-c", "date | cat"])  # The image must not count.
        script = f"while [ $(date +%s) -lt {int(time.time()) + 15} ]; do sleep 0.1; done"
        command = ["sh", "-c", f"{script}; cat /data/shards/* > /dev/null"]
        with ThreadPoolExecutor(len(places)) as pool:
            run = partial(far.run, options=mount, command=command)
            _, megabytes = far.measure(lambda: list(pool.map(run, places)))
    return {"crossings": ratio(megabytes * 1e6, options.shards * SHARD_BYTES)}


def photos(options: argparse.Namespace, work: Path) -> Figures:
    size = options.photos * PHOTO_BYTES
    figures: Figures = {}
    with far_lab(options, work) as far:
        mount = far.put_volume(work / "photos", options.photos, PHOTO_BYTES)
        for place, order, name in (("first", "shuf", "random"), ("second", "sort", "in_order")):
            script = f"find /data -type f | {order} | xargs -n 100 -P 4 cat > /dev/null"
            with far.guest(place, **{"fs.cas_bytes_max": str(int(size / 1.2))}):
                seconds, _ = far.measure(partial(far.run, place, mount, ["sh", "-c", script]))
            figures[f"{name}_share_of_link"] = ratio(size * 8 / 1e6 / seconds, options.mbit)
    return figures


def lab(options: argparse.Namespace, work: Path) -> Figures:
    root = unpacked_image(options)
    figures: Figures = {}
    with SmallLab(4, settings={"peer.replicas": 1}) as small:
        small.ctl("image", "import", root, "--name", "env")
        small.wait_for_copies()
        for number, name in ((3, "new_image"), (4, "next_host")):
            small.throttle(number, LAB_MBIT)
            words = "--wait", "--no-files", "--image", "env", "--host", small.id(number), "--"
            run = partial(small.ctl, "submit", *words, "python3", "-c", options.imports)
            first_s = timed(run)
            second_s = statistics.median(timed(run) for _ in range(3))
            figures[f"{name}_s"] = round(first_s, 1)
            figures[f"{name}_again_s"] = round(second_s, 1)
            figures[f"{name}_vs_again"] = ratio(first_s, second_s)
    return figures


PARTS = {each.__name__: each for each in (start, sweep, photos, lab)}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("parts", nargs="*", metavar="PART", help=f"of {', '.join(PARTS)}")
    parser.add_argument("--mbit", dest="rates", nargs="+", type=float, default=[100, 1_000])
    parser.add_argument("--round-trip-ms", type=float, default=40)
    parser.add_argument("--packages", nargs="+", default=["torch==2.13.0", "transformers"])
    parser.add_argument("--imports", default=IMPORTS, help="the Python code of the job")
    parser.add_argument("--one-more", default="einops", help="the package that is added later")
    parser.add_argument("--shards", type=int, default=30)
    parser.add_argument("--photos", type=int, default=14_000)
    options = parser.parse_args()
    if unknown := set(options.parts) - PARTS.keys():
        parser.error(f"there is no part {min(unknown)}")
    figures = {}
    with tempfile.TemporaryDirectory(prefix="far-start-", dir=CACHE) as shared:
        options.shared = Path(shared)
        for name in options.parts or PARTS:
            for mbit in [LAB_MBIT] if name == "lab" else options.rates:
                options.mbit = mbit
                key = f"{name}_at_{mbit:g}_mbit"
                with tempfile.TemporaryDirectory(dir=shared) as work:
                    figures[key] = PARTS[name](options, Path(work))
                print(key, json.dumps(figures[key]), file=sys.stderr)
    report("far_start", {"round_trip_ms": options.round_trip_ms, **figures})


if __name__ == "__main__":
    main()
