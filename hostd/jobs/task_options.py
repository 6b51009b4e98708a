"""Records a change of options for one task of an array, or for all of them. Pure.

A task stores only the options that were given for it, so it follows its array in all others. An
option that is given for the whole array replaces the tasks' own.
"""

from __future__ import annotations

from collections.abc import Collection

from msgspec.structs import replace

from hostd.model.jobs import JobProgram, JobTerms, JobUpdate, TaskProgram, TaskTerms, given_fields
from hostd.store.work.job_records import JobRow


def changed_fields(wanted: JobUpdate) -> set[str]:
    """Return the fields of ``TaskTerms`` and ``TaskProgram`` that a request sets."""
    names = set(given_fields(wanted))
    if "more_time_s" in names:
        names.add("time_s")
    if "resume_args" in names or wanted.is_resumable is False:
        names |= {"is_resumable", "resume_args"}
    return names & {*TaskTerms.__struct_fields__, *TaskProgram.__struct_fields__}


def with_task(array: JobRow, position: int, task: JobRow, wanted: JobUpdate) -> JobRow:
    """Return an array in which one task has the requested options, whose values ``task`` has."""
    names = changed_fields(wanted)
    terms = replace(
        array.terms.of_tasks.get(position, TaskTerms()),
        **_values(task.terms, names.intersection(TaskTerms.__struct_fields__)),
    )
    before = array.program.of_tasks.get(position, TaskProgram())
    values = _values(task.program, names.intersection(TaskProgram.__struct_fields__))
    values["env"] = {**(before.env or {}), **(wanted.env or {})} or None
    return _with_own(
        array,
        {**array.terms.of_tasks, position: terms},
        {**array.program.of_tasks, position: replace(before, **values)},
    )


def for_all_tasks(array: JobRow, wanted: JobUpdate) -> JobRow:
    """Return a changed array without the tasks' own values for the requested options.

    More time is added to each task's own limit instead.
    """
    names = changed_fields(wanted)
    terms, programs = {}, {}
    for position, own in array.terms.of_tasks.items():
        rest = replace(own, **dict.fromkeys(names.intersection(TaskTerms.__struct_fields__)))
        if own.time_s and wanted.more_time_s is not None and wanted.time_s is None:
            rest = replace(rest, time_s=own.time_s + wanted.more_time_s)
        terms[position] = rest
    dropped = dict.fromkeys(names.intersection(TaskProgram.__struct_fields__) - {"env"})
    for position, program in array.program.with_variables(wanted.env or {}).of_tasks.items():
        programs[position] = replace(program, **dropped)
    return _with_own(array, terms, programs)


def _values(record: JobTerms | JobProgram, names: Collection[str]) -> dict[str, object]:
    return {name: getattr(record, name) for name in names}


def _with_own(
    array: JobRow, terms: dict[int, TaskTerms], programs: dict[int, TaskProgram]
) -> JobRow:
    terms = {position: own for position, own in terms.items() if own != TaskTerms()}
    programs = {position: own for position, own in programs.items() if own != TaskProgram()}
    return array._replace(
        terms=replace(array.terms, of_tasks=terms),
        program=replace(array.program, of_tasks=programs),
    )
