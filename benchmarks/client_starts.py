"""The processor time of hostctl and squeue, from the interpreter's start to its exit.

Most of it goes into imports, and a busy machine changes it far less than the time on the clock.
Each line of input names a command, and gets that command's seconds as its answer.

``against_release`` runs this file in the last release's tree too, so it uses only what that has.
"""

from __future__ import annotations

import argparse
import resource
import subprocess
import sys
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path

from benchmarks.cli_startup import TRIVIAL
from benchmarks.measure import daemon

HOSTCTL = (sys.executable, "-m", "hostd.cli")
DRY_RUN = (*HOSTCTL, "submit", "--project", "--dry-run", "python", "train.py")
COMMANDS = {
    "hostctl_help_cpu": ("plain", (*HOSTCTL, "--help")),
    "hostctl_list_cpu": ("plain", (*HOSTCTL, "job", "list")),
    "hostctl_run_cpu": ("plain", (*HOSTCTL, "run", "trivial.py")),
    "hostctl_submit_cpu": ("plain", (*HOSTCTL, "submit", "--hold", "python", "trivial.py")),
    "hostctl_pyproject_cpu": ("pyproject", DRY_RUN),
    "hostctl_requirements_cpu": ("requirements", DRY_RUN),
    "hostctl_conda_cpu": ("conda", DRY_RUN),
    "squeue_cpu": ("plain", ("../bin/squeue",)),
}
"""The directory and the words of each command. No submission starts a container or a build."""
NAMES = tuple(COMMANDS)
FILES = {
    "plain/trivial.py": TRIVIAL,
    "pyproject/train.py": "import numpy\n",
    "pyproject/pyproject.toml": (
        '[project]\nname = "fit"\nversion = "1"\nrequires-python = ">=3.9"\n'
        'dependencies = ["numpy", "typing_extensions"]\n'
    ),
    "requirements/train.py": "import numpy\n",
    "requirements/requirements.txt": "numpy\ntyping_extensions\n",
    "conda/train.py": "import numpy\n",
    "conda/environment.yml": "dependencies:\n  - python=3.11\n  - pip:\n      - numpy\n",
}


def cpu_s(words: Sequence[str], directory: Path, environ: Mapping[str, str]) -> float:
    """Run a command, and return its processor time with that of the programs that it has run."""

    def used_s() -> float:
        usage = resource.getrusage(resource.RUSAGE_CHILDREN)
        return usage.ru_utime + usage.ru_stime

    before_s = used_s()
    done = subprocess.run(words, cwd=directory, env=environ, capture_output=True, check=False)
    if done.returncode:
        sys.exit(f"{' '.join(words)} has failed: {done.stderr.decode()}")
    return used_s() - before_s


def main() -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--in-turns", action="store_true", required=True)
    parser.parse_args()
    with daemon() as process, tempfile.TemporaryDirectory() as top:
        for name, text in FILES.items():
            Path(top, name).parent.mkdir(exist_ok=True)
            Path(top, name).write_text(text)
        process.hostctl("slurm", "install", f"{top}/bin", check=True)
        for line in sys.stdin:
            directory, words = COMMANDS[line.strip()]
            print(cpu_s(words, Path(top, directory), process.environ), flush=True)


if __name__ == "__main__":
    main()
