"""What a job waits for around its own data, beside the same script in a plain directory.

python -m benchmarks.job_data [--files 20000] [--checkpoint-mib 1024] [--rounds 3] [ROW ...]

A job is timed from ``hostctl submit --wait`` to its end, when its files are on disk. Epochs are
timed inside the first job that mounts a new volume. The page cache is warm on both sides.
"""

from __future__ import annotations

import argparse
import json
import os
import shutil
import statistics
import subprocess
import tempfile
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from benchmarks.measure import new_daemon, ratio, report, timed, touch_memory
from benchmarks.transfers import FILE_BYTES, make_files
from hostd.fs.rootfs import TRASH
from hostd.ids import new_id
from tests.cluster.lab import wait_for
from tests.daemon_process import CACHE, DaemonProcess

PYTHON = "/usr/bin/python3"
"""Debian's, which the base image has too."""

CHECKPOINT = """
import os, sys
block = bytearray(os.urandom(1 << 24))
with open("model.pt", "wb") as file:
    for _ in range(int(sys.argv[1]) // 16):
        block[::4096] = os.urandom(4096)
        file.write(block)
    os.fsync(file.fileno())
"""
MANY_FILES = f"""
import os, sys
for number in range(int(sys.argv[1])):
    with open(f"{{number}}.npy", "wb") as file:
        file.write(os.urandom({FILE_BYTES}))
"""
EPOCHS = """
import os, random, sys, time
paths = [os.path.join(at, name) for at, _, names in os.walk(sys.argv[1]) for name in names]
seconds = []
for _ in range(2):
    random.shuffle(paths)
    begin = time.perf_counter()
    for path in paths:
        with open(path, "rb") as file:
            file.read()
    seconds.append(time.perf_counter() - begin)
print([len(paths), *seconds])
"""
BARE_OVERLAY = 'mkdir "$0-empty" && mount -t overlay overlay -o "lowerdir=$0:$0-empty" "$0"'
"""The simplest overlay of a directory, without hostd and without a container."""

Pairs = dict[str, tuple[float, float]]
"""By row, the seconds with hostd and those without."""


@dataclass(frozen=True)
class Round:
    """One measurement of a row, with a directory of its own."""

    daemon: DaemonProcess
    top: Path
    files: int
    checkpoint_mib: int

    def hostctl(self, *words: object) -> str:
        done = self.daemon.hostctl("-q", *map(str, words), timeout_s=3_600)
        done.check_returncode()
        return str(done.stdout)

    def settle(self, size: int) -> None:
        """Let what went before end, so that neither side pays for the other."""
        trash = self.daemon.data_dir / TRASH
        wait_for("ended jobs are cleared away", lambda: not any(trash.iterdir()))
        os.sync()
        touch_memory(size)

    def writing(self, script: str, count: int, size: int) -> tuple[float, float]:
        plain = ["sh", "-c", '"$@" && sync -f .', "sh", PYTHON, "-c", script, str(count)]
        self.settle(size)
        floor_s = timed(lambda: subprocess.run(plain, cwd=self.top, check=True))
        self.settle(size)
        job = ("submit", "--wait", "--no-files", "python", "-c", script, count)
        return timed(lambda: self.hostctl(*job)), floor_s

    def checkpoint(self) -> Pairs:
        mib = self.checkpoint_mib
        return {"checkpoint": self.writing(CHECKPOINT, mib, mib << 20)}

    def many_files(self) -> Pairs:
        return {"many_files": self.writing(MANY_FILES, self.files, self.files * FILE_BYTES)}

    def epochs_in_volume(self, data: Path, option: str) -> list[float]:
        name = new_id("vo")
        self.hostctl("volume", "create", name)
        self.hostctl("volume", "put", name, data)
        self.settle(self.files * FILE_BYTES)
        job = ("submit", "--wait", "--no-files", "--volume", f"{name}:/data{option}")
        ours = json.loads(self.hostctl(*job, "python", "-c", EPOCHS, "/data").splitlines()[-1])
        self.hostctl("--yes", "volume", "delete", name)
        return list(ours)

    def writable(self) -> Pairs:
        """Compare a writable mount with a read-only one, in place of a plain directory."""
        writable = self.epochs_in_volume(make_files(self.top / "rw", self.files), "")
        read_only = self.epochs_in_volume(make_files(self.top / "ro", self.files), ":ro")
        assert writable[0] == read_only[0] == self.files
        return {"second_epoch_writable_against_read_only": (writable[2], read_only[2])}

    def epochs(self) -> Pairs:
        data = make_files(self.top / "data", self.files)
        ours = self.epochs_in_volume(data, ":ro")
        plain = self.epochs_in_copy(data, "plain", "true")
        bare = self.epochs_in_copy(data, "bare", BARE_OVERLAY)
        assert ours[0] == plain[0] == bare[0] == self.files
        return {
            "first_epoch": (ours[1], plain[1]),
            "second_epoch": (ours[2], plain[2]),
            "first_epoch_of_a_bare_overlay": (bare[1], plain[1]),
            "second_epoch_of_a_bare_overlay": (bare[2], plain[2]),
        }

    def epochs_in_copy(self, data: Path, name: str, mount: str) -> list[float]:
        """The kernel reads a page faster from its third time on, so each reader has new files."""
        copy = shutil.copytree(data, self.top / name)
        self.settle(self.files * FILE_BYTES)
        script = f'{mount} && exec "$@" "$0"'
        command = ["unshare", "--mount", "sh", "-c", script, str(copy), PYTHON, "-c", EPOCHS]
        return list(json.loads(subprocess.check_output(command)))


ROWS: dict[str, Callable[[Round], Pairs]] = {
    "epochs": Round.epochs,
    "writable": Round.writable,
    "checkpoint": Round.checkpoint,
    "many_files": Round.many_files,
}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("rows", nargs="*", metavar="ROW", help=", ".join(ROWS))
    parser.add_argument("--files", type=int, default=20_000)
    parser.add_argument("--checkpoint-mib", type=int, default=1_024)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    if unknown := set(options.rows) - set(ROWS):
        parser.error(f"there is no row {min(unknown)}; choose among {', '.join(ROWS)}")
    found: dict[str, list[tuple[float, float]]] = {}
    with new_daemon() as daemon:
        daemon.hostctl("submit", "--wait", "--no-files", "python", "-V").check_returncode()
        for row in options.rows or ROWS:
            for _ in range(options.rounds):
                with tempfile.TemporaryDirectory(dir=CACHE) as top:
                    one = Round(daemon, Path(top), options.files, options.checkpoint_mib)
                    for name, pair in ROWS[row](one).items():
                        found.setdefault(name, []).append(pair)
    figures = {}
    for name, pairs in found.items():
        ours, floor = (statistics.median(side) for side in zip(*pairs, strict=True))
        figures[name] = {
            "s": round(ours, 3),
            "plain_s": round(floor, 3),
            "times": ratio(ours, floor),
        }
    report("job_data", figures)


if __name__ == "__main__":
    main()
