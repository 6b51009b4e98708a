"""From ``hostctl submit`` to the first own line of a script that imports torch and transformers.

python -m benchmarks.warm_jobs [--rounds 7] [--in-image]

The floor is the time of the same imports in an ordinary job, which the script measures itself. The
script is edited before each submission. The packages lie in a host directory, where each start
checks every imported file for changes, or with ``--in-image`` in the image.
"""

from __future__ import annotations

import argparse
import statistics
import tempfile
import time
from pathlib import Path

import hostd
from benchmarks.measure import daemon, ratio, report, summary
from hostd.sdk.building import build_whole
from tests.daemon_process import CACHE, DaemonProcess
from tests.ml_libraries import ml_libraries

IMPORTS = """\
import time
import torch
from transformers import AutoModelForCausalLM, AutoTokenizer
"""
ORDINARY_ROUNDS = 3


def last_number(process: DaemonProcess, script: str, options: list[str]) -> float:
    """Run a script as a job, and return the number that it prints."""
    with tempfile.TemporaryDirectory() as project:
        Path(project, "train.py").write_text(f"{script}# {time.time()}\n")
        words = ("-q", "submit", "--wait", *options, "python", "train.py")
        begun = time.time()
        done = process.hostctl(*words, cwd=Path(project), timeout_s=600)
    assert done.returncode == 0, done.stderr
    assert "the ordinary way" not in done.stderr, done.stderr
    printed = float(done.stdout)
    return printed - begun if printed > begun else printed


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--in-image", action="store_true")
    given = parser.parse_args()
    libraries = str(ml_libraries())
    with daemon(**{"runtime.host_directories": f"{CACHE / 'kept'}:ro"}) as process:
        process.hostctl("cas", "verify", check=True)  # Else the check after a boot runs meanwhile.
        options = ["--host-dir", f"{libraries}:/ml:ro", "--env", "PYTHONPATH=/ml/lib"]
        if given.in_image:
            image = hostd.Image.debian_slim().run_commands(
                "cp -a /ml/lib/. $(python -c 'import site; print(site.getsitepackages()[0])')",
                volumes={"/ml": hostd.HostDirectory(libraries, read_only=True)},
            )
            options = ["--image", build_whole(process.client(), image, verbose=False)]
        timing = f"import time; begun = time.time()\n{IMPORTS}print(time.time() - begun)\n"
        floor = [last_number(process, timing, options) for _ in range(ORDINARY_ROUNDS + 1)][1:]
        train = f"{IMPORTS}print(time.time())\n"
        ordinary = [last_number(process, train, options)]
        first, *warm = (
            last_number(process, train, [*options, "--warm"]) for _ in range(given.rounds + 1)
        )
        empty = [
            last_number(process, "import time; print(time.time())\n", options)
            for _ in range(given.rounds)
        ]
    unit = statistics.median(floor)
    rows = {"ordinary": ordinary, "first_warm": [first], "warm": warm, "no_imports": empty}
    figures = {
        name: {**summary(times, unit="s"), "vs_import": ratio(statistics.median(times), unit)}
        for name, times in rows.items()
    }
    bars = {"warm": "<= 0.1 imports"}
    report("warm_jobs", {"imports": summary(floor, unit="s"), **figures, "bars": bars})


if __name__ == "__main__":
    main()
