"""A sandbox that has imported scikit-learn: started anew, and cloned from a snapshot of its memory."""

from __future__ import annotations

import argparse
import os
import time
from collections.abc import Callable

import hostd
from benchmarks.measure import daemon, ratio, report, summary, timed
from tests.newer_gvisor import newer_gvisor

ECHO = "import sklearn.ensemble\nwhile True: print(input(), flush=True)"


def ask(sandbox: hostd.Sandbox) -> None:
    sandbox.stdin.write("there?\n")
    sandbox.stdin.drain()
    assert next(sandbox.stdout) == "there?\n"


def until_it_answers(start: Callable[[], hostd.Sandbox]) -> float:
    """Seconds."""
    begin = time.perf_counter()
    with start() as sandbox:
        ask(sandbox)
        return time.perf_counter() - begin


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=5)
    rounds = range(parser.parse_args().rounds)
    os.environ["PATH"] = f"{newer_gvisor()}:{os.environ['PATH']}"
    image = hostd.Image.debian_slim().pip_install("scikit-learn")

    def create() -> hostd.Sandbox:
        return hostd.Sandbox.create("python3", "-c", ECHO, image=image, enable_memory_snapshot=True)

    with daemon():
        with create() as warm:
            ask(warm)
            saving = summary([timed(warm.snapshot_memory) for _ in rounds], unit="s")
            snapshot = warm.snapshot_memory()
        anew, cloned = (
            summary([until_it_answers(start) for _ in rounds], unit="s")
            for start in (create, lambda: hostd.Sandbox.from_snapshot(snapshot))
        )
    figures = {"anew": anew, "cloned": cloned, "snapshot": saving}
    report(
        "sandbox_clone", {**figures, "cloned_vs_anew": ratio(cloned["median_s"], anew["median_s"])}
    )


if __name__ == "__main__":
    main()
