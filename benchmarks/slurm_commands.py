"""Slurm's commands from start to exit, beside a bare interpreter and Debian's own in the same run.

Each has a queue of 20 held jobs to show. sbatch submits another held one, which scancel cancels.
srun is timed to its refusal of an unknown job: all of its imports and one request.
"""

from __future__ import annotations

import argparse
import shutil
import subprocess
from collections.abc import Sequence
from contextlib import nullcontext
from pathlib import Path

from benchmarks.measure import report, summary
from hostd.slurm.stubs import interpreter
from tests.real_slurm import real_slurm
from tests.slurm_site import SYSTEM_PATH, one_host

LINES = {
    "python": f"{interpreter()} -IS -c pass",
    "sbatch": "job=$(sbatch --parsable --hold --wrap true)",
    "squeue": "squeue",
    "sacct": "sacct -o JobID,State,NodeList --parsable2 -j $job",
    "scontrol": "scontrol show job $job",
    "sinfo": "sinfo",
    "scancel": "scancel $job",
    "srun": "! srun --jobid 999999 true 2>&1",
}
QUEUE = 20


def measure(prefix: Sequence[str], directory: Path, path: str, rounds: int) -> dict[str, object]:
    """One shell times all commands, so that nothing else is started in between."""
    timed = "".join(
        f"from=$EPOCHREALTIME; {{ {line}; }} >/dev/null || exit; echo {name} $from $EPOCHREALTIME\n"
        for name, line in LINES.items()
    )
    script = f"cd {directory}; for _ in $(seq {QUEUE}); do {LINES['sbatch']}; done\n"
    script += f"for _ in $(seq {rounds}); do {timed} done"
    output = subprocess.check_output([*prefix, "bash", "-c", script], env={"PATH": path}, text=True)
    rows = [line.split() for line in output.splitlines()]
    return {
        name: summary([float(end) - float(begin) for key, begin, end in rows if key == name])
        for name in LINES
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=21)
    parser.add_argument("--no-peer", action="store_true", help="leave Debian's Slurm out")
    options = parser.parse_args()
    has_peer = shutil.which("apt-get") is not None and not options.no_peer
    with one_host() as site:
        figures = {"hostd": measure([], site.home, f"{site.bin}:{SYSTEM_PATH}", options.rounds)}
        with real_slurm(cores=2, has_accounting=True) if has_peer else nullcontext() as peer:
            if peer is not None:
                figures["slurm"] = measure(peer.enter, site.home, SYSTEM_PATH, options.rounds)
    report("slurm_commands", {**figures, "bars": {"each": "< 60 ms"}})


if __name__ == "__main__":
    main()
