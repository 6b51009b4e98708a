"""Finds what runs were given: values, arguments, variables and settings. Pure."""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from hostd.control.results.arguments import arguments_of, differing
from hostd.control.results.run import Run
from hostd.jobs.sweeps import program_of_task, values_of
from hostd.model.jobs import JobProgram
from hostd.shared.addresses import hide_passwords

PRIVATE_COLUMNS_MAX: Final = 12
"""So many variables, and as many settings, get a column."""
HIDDEN: Final = "(hidden)"
_SECRET = re.compile(
    r"(?i)(?<![a-z])(?:token|(?:api)?key|secret|passw(?:or)?d|credentials?)(?![a-z])"
)


def inputs_of(
    runs: Sequence[Run], notes: set[str], blanked: Collection[str] = ()
) -> list[dict[str, str]]:
    """Return what each run's program got, by the titles of the columns.

    Args:
        blanked: these placeholders stay as they are in commands and variables.
    """
    # Runs with one command differ only in their values, wherever the command uses those.
    has_one_command = len({run.row.program.command for run in runs}) == 1
    changed = differing([run.row.program.env for run in runs if run.shows_variables])
    found = []
    variables = []
    for run in runs:
        own = values_of(run.row.program, run.position)
        task = _program(run, blanked)
        words = task.command if run.shows_variables else tuple(map(hide_passwords, task.command))
        found.append(own if has_one_command else own | arguments_of(words))
        env = {f"${name}": task.env[name] for name in changed if name in task.env}
        variables.append(env if run.shows_variables else None)
    _add_private(found, variables, notes)
    _add_private(found, [run.settings for run in runs], notes)
    return found


def _program(run: Run, blanked: Collection[str]) -> JobProgram:
    program = run.row.program
    if program.each is None or not blanked:
        return program_of_task(program, run.position)
    pairs = zip(program.each.names, program.each.rows[run.position], strict=True)
    kept = {name: value for name, value in pairs if name not in blanked}
    sweep = replace(program.each, names=list(kept), rows=[list(kept.values())])
    return program_of_task(replace(program, each=sweep), 0)


def _add_private(
    found: list[dict[str, str]], values: Sequence[Mapping[str, str] | None], notes: set[str]
) -> None:
    """Add the values that differ among the runs whose values the caller may see."""
    names = differing(list({id(each): each for each in values if each is not None}.values()))
    if len(names) > PRIVATE_COLUMNS_MAX:
        notes.add("not all differences have a column; hostctl job diff shows those of two runs")
    labels: dict[str, dict[object, str]] = {}

    def label(name: str, value: object) -> str:
        known = labels.setdefault(name, {})
        return known.setdefault(value, f"(value {len(known) + 1})")

    for columns, own in zip(found, values, strict=True):
        for name in names[:PRIVATE_COLUMNS_MAX]:
            if own is None:
                columns[name] = HIDDEN
            elif name in own:  # People pass tables on, so no credential is spelled out.
                columns[name] = label(name, own[name]) if _SECRET.search(name) else own[name]
        # The other differences share a column, so that no mean joins unlike runs.
        if own is not None and (rest := names[PRIVATE_COLUMNS_MAX:]):
            title = f"{rest[0]} and others"
            columns[title] = label(title, tuple(map(own.get, rest)))
