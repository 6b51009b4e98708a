"""examples/dockerfile (apt, pip, COPY) from nothing and with one changed file, against ``buildah bud``.

buildah builds the same text on the same base image, which it gets as an archive from us, with this
machine's package sources bound in. Needs the package buildah.

Then one-line steps and one more small package on an image of 60,000 small files: what they store,
and the daemon's processor time for them and for ``hostctl disk``. ``--only-steps`` needs no buildah.
"""

from __future__ import annotations

import argparse
import os
import shutil
import subprocess
import tempfile
import time
from pathlib import Path

import psutil

from benchmarks.measure import daemon, new_daemon, ratio, report, summary
from hostd.build.site import mounts, stage
from tests.base_image import site_of_this_machine
from tests.daemon_process import DaemonProcess

EXAMPLE = Path(__file__).resolve().parent.parent / "examples" / "dockerfile"
BASE = "debian:bookworm-slim"

PACKAGE = """
import os, sys
for number in range(int(sys.argv[2])):
    folder = f"/opt/site/{sys.argv[1]}/d{number // 30}"
    os.makedirs(folder, exist_ok=True)
    with open(f"{folder}/module_{number}.py", "w") as file:
        file.write(f"{folder} {number}".ljust(1500 if number % 2 else 300))
"""
"""This installs a package of so many files, half of which need a blob."""
STORED = ("cas/objects/*/*", "images/*.json")


class Buildah:
    """buildah with a store of its own."""

    def __init__(self, folder: Path) -> None:
        run = tempfile.mkdtemp(prefix="hostd-b", dir="/run")
        self.run_dir = Path(run)
        self.command = ["buildah", f"--root={folder}/root", f"--runroot={run}"]
        self.command += ["--storage-driver=overlay"]
        # Where cache mounts lie.
        self.environ = {**os.environ, "TMPDIR": str(folder)}
        site = site_of_this_machine()
        staged = stage(site, folder / "site")
        binds = {str(bind.source): bind.target for bind in mounts(site, staged)}
        files = {"sources.list": "apt/sources.list", "apt-options.conf": "apt/apt.conf.d/99site"}
        for name, target in {**files, "pip.conf": "pip.conf"}.items():
            if name in site.files:
                binds[f"{staged}/{name}"] = f"/etc/{target}"
        self.options = [f"--volume={source}:{target}:ro" for source, target in binds.items()]

    def __call__(self, *args: str) -> float:
        begin = time.perf_counter()
        done = subprocess.run(
            [*self.command, *args], env=self.environ, capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, done.stderr[-2000:]
        return time.perf_counter() - begin

    def build(self, context: Path, *more: str) -> float:
        isolation = ["--isolation=chroot", "--network=host", "--pull-never", "--layers"]
        return self("bud", *isolation, *self.options, *more, "-t", "bench", str(context))


def disk_bytes(host: DaemonProcess, *patterns: str) -> int:
    """Return the space that some files of a daemon's data take."""
    paths = (path for each in patterns for path in host.data_dir.glob(each))
    return sum(path.lstat().st_blocks * 512 for path in paths)


def measure_steps(count: int, files: int) -> dict[str, float]:
    """Build steps on a large image, and a tenth as many on the base image."""
    with tempfile.TemporaryDirectory() as context, new_daemon() as host:
        assert host.process is not None
        process = psutil.Process(host.process.pid)
        Path(context, "package.py").write_text(PACKAGE)
        small = [f"FROM {BASE}", "COPY package.py /"]
        large = [*small, f"RUN python3 /package.py large {files}"]

        def run(*arguments: str) -> tuple[float, int]:
            """Return the daemon's processor time, and the growth of its data."""
            size, begin = disk_bytes(host, *STORED), sum(process.cpu_times()[:2])
            done = host.hostctl(*arguments, timeout_s=1_800)
            assert done.returncode == 0, done.stderr[-2000:]
            return sum(process.cpu_times()[:2]) - begin, disk_bytes(host, *STORED) - size

        def build(lines: list[str]) -> tuple[float, int]:
            Path(context, "Dockerfile").write_text("\n".join(lines))
            return run("build", context)

        steps = [f"RUN echo {number} > /step-{number}" for number in range(count)]
        build([*small, "RUN true"])
        small_s, _ = build(small + steps[: count // 10])
        build([*large, "RUN true"])
        large_s, steps_bytes = build(large + steps)
        package_s, package_bytes = build([*large, *steps, "RUN python3 /package.py six 20"])
        return {
            "steps": count,
            "steps_stored_mib": round(steps_bytes / 2**20, 1),
            "step_daemon_ms": round(1e3 * large_s / count, 1),
            "step_on_base_daemon_ms": round(1e3 * small_s / (count // 10), 1),
            "package_stored_mb": round(package_bytes / 1e6, 2),
            "package_daemon_s": round(package_s, 2),
            "cached_indexes_mib": round(disk_bytes(host, "images/derived/*") / 2**20, 1),
            "disk_daemon_s": round(run("disk")[0], 2),
        }


def measure_example(rounds: int) -> dict[str, object]:
    """Build the example with hostd and with buildah."""
    folder = Path(tempfile.mkdtemp(prefix="hostd-bench-", dir="/var/tmp"))
    context = shutil.copytree(EXAMPLE, folder / "context")
    buildah = Buildah(folder)
    ours: dict[str, list[float]] = {"uncached": [], "changed": []}
    theirs: dict[str, list[float]] = {"uncached": [], "changed": []}
    try:
        with daemon() as host:

            def build(*more: str) -> float:
                begin = time.perf_counter()
                done = host.hostctl("build", str(context), *more, timeout_s=600)
                assert done.returncode == 0, done.stderr
                return time.perf_counter() - begin

            (folder / "base").mkdir()
            (folder / "base/Dockerfile").write_text(f"FROM {BASE}\n")
            host.hostctl("build", str(folder / "base"), "--name", "base", timeout_s=600)
            host.hostctl("image", "export", "base", str(folder / "base.tar"), timeout_s=600)
            buildah("pull", f"docker-archive:{folder}/base.tar")
            buildah("tag", "base", BASE)
            for number in range(rounds):
                ours["uncached"].append(build("--no-cache"))
                theirs["uncached"].append(buildah.build(context, "--no-cache"))
                buildah.build(context)
                with (context / "report.py").open("a") as file:
                    file.write(f"# {os.getpid()} {number}\n")
                ours["changed"].append(build())
                theirs["changed"].append(buildah.build(context))
    finally:
        shutil.rmtree(folder, ignore_errors=True)
        shutil.rmtree(buildah.run_dir, ignore_errors=True)
    figures = {f"hostd_{name}": summary(values, unit="s") for name, values in ours.items()}
    figures |= {f"buildah_{name}": summary(values, unit="s") for name, values in theirs.items()}
    ratios = {
        f"{name}_vs_buildah": ratio(
            figures[f"hostd_{name}"]["median_s"], figures[f"buildah_{name}"]["median_s"]
        )
        for name in ours
    }
    return {**figures, **ratios}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--steps", type=int, default=300)
    parser.add_argument("--files", type=int, default=60_000)
    parser.add_argument("--only-steps", action="store_true")
    options = parser.parse_args()
    figures = {} if options.only_steps else measure_example(options.rounds)
    report("build_dockerfile", figures | measure_steps(options.steps, options.files))


if __name__ == "__main__":
    main()
