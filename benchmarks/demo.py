"""`make demo` with empty caches, beside that of an earlier commit.

Each runs in a fresh Debian 12 that has only Python, git and make, so each installs its system
packages too. The processor time is that of make and of all that it has waited for.
"""

from __future__ import annotations

import argparse

from benchmarks.measure import ratio, report
from tests.releases import COMMITS, LAST
from tests.support.lab_machines import CLONE, lab_machine


def demo_of(commit: str) -> dict[str, float]:
    """Return the seconds that the demo of a commit takes."""
    with lab_machine(12, commit=commit) as machine:
        said = machine.run(f"cd {CLONE}; bash -c 'TIMEFORMAT=\"%R %U %S\"; time make demo'").stderr
    wall_s, user_s, system_s = map(float, said.split()[-3:])
    return {"wall_s": round(wall_s), "processor_s": round(user_s + system_s)}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--against", default=COMMITS[LAST], metavar="COMMIT")
    earlier, ours = demo_of(parser.parse_args().against), demo_of("HEAD")
    ratios = {name.removesuffix("_s"): ratio(ours[name], earlier[name]) for name in ours}
    report("demo", {"earlier": earlier, "ours": ours, "to_earlier": ratios})


if __name__ == "__main__":
    main()
