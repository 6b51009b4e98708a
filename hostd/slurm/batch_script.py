"""The options of sbatch, and those that a script has in its ``#SBATCH`` lines. Pure."""

from __future__ import annotations

import re

from hostd.slurm import CommandError, container
from hostd.slurm.arguments import USAGE_STATUS, Table
from hostd.slurm.job_options import FILES, SHARED, heterogeneous

TABLE = Table(
    "sbatch",
    "[OPTIONS] [SCRIPT [ARGUMENTS]]",
    SHARED
    + FILES
    + container.OPTIONS
    + """array a INDEXES | a task for each: 0-99%8
requeue - [MODE] | start it again after a preemption or the loss of its host (default)
no-requeue - | do not
wrap - COMMAND | in place of a script
parsable - | print only the id
wait W | end when the job does, with its exit status
test-only - | check the job, and submit nothing
get-user-env - [MODE] | add the variables of a login shell, as --export without ALL does
export-file - FILE | more variables, each ended by a NUL character
ignore-pbs - | do not warn of #PBS and #BSUB lines
""",
    status=USAGE_STATUS,
)
_WORD = r"""(?:"[^"]*"|'[^']*'|\\.|[^\s"'\\#])+|\S"""
_QUOTED = r""""([^"]*)"|'([^']*)'|\\(.)"""


def directives(script: str, name: str) -> list[tuple[str, str]]:
    """The options before the script's first command; nothing in them is expanded."""
    found: list[tuple[str, str]] = []
    for number, line in enumerate(script.split("\n"), 1):
        if line.strip() and not line.lstrip().startswith("#"):
            break
        if line.startswith("#SBATCH"):
            try:
                found += _options(line.removeprefix("#SBATCH"))
            except CommandError as error:
                error.text = f"{name}, line {number}: {error.text}"
                raise
    return found


def _options(text: str) -> list[tuple[str, str]]:
    words = []
    for word in re.findall(_WORD, text):
        if word == "#":
            break
        if word in ("'", '"'):
            raise CommandError("a quotation has no end", status=USAGE_STATUS)
        words.append(re.sub(_QUOTED, lambda found: found[1] or found[2] or found[3] or "", word))
    found, others = TABLE.read(words)
    if others[:1] in (["hetjob"], ["packjob"]):
        raise heterogeneous()
    if others:
        text = f"Invalid directive found in batch script: {others[0]}"
        raise CommandError(text, status=USAGE_STATUS)
    return found
