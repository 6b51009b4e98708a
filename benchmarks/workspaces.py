"""How long a stopped workspace takes to answer, and a command to borrow a free GPU."""

from __future__ import annotations

import argparse
import shutil
import tempfile
from pathlib import Path

from benchmarks.measure import ratio, report, summary, timed
from tests.daemon_process import DaemonProcess, shared_data_dir
from tests.fakes.simulated_driver import SimulatedDriver

INSIDE = """
import subprocess, sys, time
for _ in range(int(sys.argv[1])):
    begin = time.perf_counter()
    subprocess.run(sys.argv[2:], check=True, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL)
    print(time.perf_counter() - begin)
"""


def measure(host: DaemonProcess, rounds: int) -> dict[str, list[float]]:
    """Return the seconds of each round, for both figures and their floors."""

    def hostctl(*words: str) -> str:
        done = host.hostctl(*words, timeout_s=900)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def enter() -> None:
        hostctl("ssh", "bench", "true")

    def inside(*command: str) -> list[float]:
        container = host.client().request("POST", "/api/v1/workspaces/bench/start")["container_id"]
        said = hostctl("exec", container, "--", "python", "-c", INSIDE, str(rounds), *command)
        return [float(line) for line in said.split()]

    hostctl("workspace", "create", "bench")
    stopped, running = [], []
    for _ in range(rounds):
        hostctl("workspace", "stop", "bench")
        stopped.append(timed(enter))
        running.append(timed(enter))
    return {
        "ssh_to_stopped": stopped,
        "ssh_to_running": running,
        "gpu_run_true": inside("hostctl", "gpu", "run", "true"),
        "hostctl_whoami": inside("hostctl", "whoami"),
    }


def main() -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=15)
    host = DaemonProcess(shared_data_dir())
    with tempfile.TemporaryDirectory() as directory, SimulatedDriver(Path(directory), 1) as driver:
        host.prefix = driver.prefix
        try:
            with host:
                times = measure(host, parser.parse_args().rounds)
        finally:
            shutil.rmtree(host.data_dir / "workspaces", ignore_errors=True)
    middle = {name: sorted(each)[len(each) // 2] for name, each in times.items()}
    ratios = {
        "stopped_vs_running": ratio(middle["ssh_to_stopped"], middle["ssh_to_running"]),
        "gpu_run_vs_whoami": ratio(middle["gpu_run_true"], middle["hostctl_whoami"]),
    }
    report("workspaces", {**ratios, **{name: summary(each) for name, each in times.items()}})


if __name__ == "__main__":
    main()
