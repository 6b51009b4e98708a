"""Run the benchmarks one after the other, with the options that the manual names.

They take hours, so each result is kept under its commit, and the next run goes on with those that
have none. A benchmark that fails does not stop the others.
"""

from __future__ import annotations

import argparse
import os
import signal
import subprocess
import sys
from pathlib import Path

from tests.releases import LAST
from tests.support.resume.journal import current_revision

ROOT = Path(__file__).resolve().parent.parent
RESULTS = ".test-data/benchmarks"
LEFT_OUT = (
    "__main__",
    "old_lab.__main__",
    "old_lab.make",
    "client_starts",
    "peer_calls",
    "dagster_runs",
    "data_paths",
    "model_sharing",
    "token_cost",
    "web_requests",
    "feedback_loop",
    "queue_replay",
)
"""The last two need the user's files, and the others are parts of other benchmarks."""
OPTIONS = {
    "absent_volume": ["--files 10000"],
    "against_release": ["--rounds 3 --starts 20"],
    "comparison": ["--rounds 1"],
    "container_create": ["", "--oci crun"],
    "export": ["--files 30000"],
    "failover": ["--kills 7"],
    "gangs": ["--rounds 7"],
    "image_import": ["--rounds 1"],
    "import_sklearn": ["--cold --rounds 3 --together 0"],
    "job_data": ["epochs checkpoint many_files", "writable --files 10000 --rounds 5"],
    "job_ends": ["--rounds 1 --seconds 18"],
    "lab_storage": ["--idle-s 60"],
    "large_file": [
        "--rounds 1",
        "--rounds 1 --mib 1024 --link-mbit 1000",
        "--rounds 1 --mib 1024 --link-mbit 2500",
        "--rounds 1 --mib 1024 --link-mbit 10000",
    ],
    "live_volumes": ["--rounds 4"],
    "logs": ["--lines 70000"],
    "many_hosts": [
        f"idle kills --hosts 3 --seconds 5 --against {LAST}",
        "idle --seconds 30",
        "busy --seconds 30",
        "faults --hosts 32",
    ],
    "placement_rate": ["--rounds 1"],
    "projects": ["--builds 1"],
    "remote_model": ["--rounds 1"],
    "shared_dir": ["--mib 16 --rounds 3 --mbit 0 5"],
    "slow_disks": ["--minutes 3"],
    "slurm": ["--rounds 10"],
    "slurm_commands": ["--no-peer"],
    "ssh": ["--copies 2"],
    "store_cluster": ["--seconds 2 --kills 3"],
    "volume_commit": ["", "--per-directory 500", "--way log --hours 6"],
    "volume_start": ["--rounds 3"],
    "warm_jobs": ["", "--in-image"],
    "weights": ["--only processor --rounds 2", "--only holders --mib 1024"],
}
"""The options of each run of a benchmark. The other benchmarks run once, without options."""
TIMEOUT_S = 3_600
CLEAN_UP_S = 120


def all_runs(root: Path) -> list[str]:
    """Return the name and the options of each run."""
    folder = root / "benchmarks"
    names = {path.parent.name for path in folder.glob("*/__main__.py")}
    for path in (*folder.glob("*.py"), *(folder / "old_lab").glob("*.py")):
        if '"__main__"' in path.read_text():
            names.add(".".join(path.relative_to(folder).with_suffix("").parts))
    names -= set(LEFT_OUT)
    return [f"{name} {each}".strip() for name in sorted(names) for each in OPTIONS.get(name, [""])]


def results_folder(root: Path) -> Path:
    """Return the folder for this commit and for the kernel that the benchmarks imitate."""
    kernel = os.environ.get("HOSTD_TEST_KERNEL")
    return root / RESULTS / f"{current_revision(root)}{f'-linux-{kernel}' if kernel else ''}"


def measure(root: Path, run: str, result: Path) -> bool:
    """Run one benchmark, and return whether it succeeded. Only a success writes ``result``."""
    command = [sys.executable, "-m", *f"benchmarks.{run}".split()]
    partial = result.with_suffix(".partial")
    with partial.open("wb") as output:
        process = subprocess.Popen(command, cwd=root, stdout=output, start_new_session=True)
    try:
        process.wait(TIMEOUT_S)
    except subprocess.TimeoutExpired:
        print(f"{run} did not end within {TIMEOUT_S} seconds.", file=sys.stderr)
        return False
    finally:
        interrupt(process)
    if process.returncode == 0:
        partial.rename(result)
    return process.returncode == 0


def interrupt(process: subprocess.Popen[bytes]) -> None:
    """End a benchmark that still runs, after time to stop its daemons and remove its mounts."""
    process.send_signal(signal.SIGINT)
    try:
        process.wait(CLEAN_UP_S)
    except subprocess.TimeoutExpired:
        process.kill()


def main(arguments: list[str], root: Path = ROOT) -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help="run only these benchmarks")
    parser.add_argument("--pending", action="store_true", help="only list what has no result")
    parser.add_argument("--again", action="store_true", help="also run what has a result")
    options = parser.parse_args(arguments)
    runs = all_runs(root)
    if unknown := set(options.names) - {run.split()[0] for run in runs}:
        parser.error(f"{min(unknown)} is not among the benchmarks; --pending --again lists them")
    left = []
    for run in runs:
        if options.names and run.split()[0] not in options.names:
            continue
        result = results_folder(root) / f"{run.replace(' ', '_')}.json"
        if result.exists() and not options.again:
            continue
        if options.pending:
            left.append(run)
            continue
        print(f"== {run}", flush=True)
        result.parent.mkdir(parents=True, exist_ok=True)
        if measure(root, run, result):
            print(result.read_text(), flush=True)
        else:
            left.append(run)
    for run in left:
        print(f"{'pending' if options.pending else 'FAILED'}: {run}")
    print(f"The results are in {results_folder(root)}.")
    return 1 if left else 0


if __name__ == "__main__":
    # A shell makes its background jobs ignore SIGINT, and the benchmarks would inherit that.
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.default_int_handler)
    try:
        sys.exit(main(sys.argv[1:]))
    except KeyboardInterrupt:
        sys.exit("Interrupted. The same command goes on with the benchmarks that are left.")
