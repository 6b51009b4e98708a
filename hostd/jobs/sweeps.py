"""Gives each task of a sweep its values. Pure.

``{NAME}`` is replaced within the words of the command, so a value is never split or expanded. In
the line of ``sh -c``, a value with special characters becomes a quoted reference to its variable.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from functools import partial

from msgspec.structs import replace

from hostd.errors import InvalidError
from hostd.jobs.options import parse_array
from hostd.jobs.replaced_values import values_in
from hostd.jobs.resuming import line_position
from hostd.model.jobs import JobProgram, Sweep, TaskProgram
from hostd.shared.limits import SWEEP_CHARS_MAX

VARIABLE_PREFIX = "HOSTD_EACH_"
_PLACEHOLDER = r"(?<!\$)\{([^{}'\"\\]+)\}"
_PLAIN = re.compile(r"[\w.+/:@%-]+", re.ASCII)
_READ_AGAIN = re.compile(r"[`]|\$[('\[]|\(\(|<<|\b(?:eval|ssh)\b|sh\s+-\w*c")
"""After one of these, a shell has other rules of quoting, or reads a word a second time."""
_invalid = partial(InvalidError, option="each")


def variable_of(name: str) -> str:
    """Return the variable in which a task finds a value."""
    return VARIABLE_PREFIX + re.sub(r"\W", "_", name, flags=re.ASCII).upper()


def _row_of(program: JobProgram, position: int | None) -> dict[str, str]:
    if program.each is None or position is None:
        return {}
    return dict(zip(program.each.names, program.each.rows[position], strict=True))


def values_of(program: JobProgram, position: int | None) -> dict[str, str]:
    """Return the values that a task runs with. A whole job, and a plain array's task, have none.

    A value that a changed variable has replaced is left out, because variables are private.
    """
    program, values = program.of_task(position), _row_of(program, position)
    first = program.placeholders
    if first is None or not values:
        return values
    command = first.command or ()
    used = values if command == program.command else values_in(program.command, command, values)
    replaced = set()
    for variable, text in (first.env or {}).items():
        if _filled(text, values) != _filled(program.env.get(variable, ""), values):
            replaced.update(re.findall(_PLACEHOLDER, text))
    replaced.difference_update(re.findall(_PLACEHOLDER, " ".join((*command, *program.command))))
    return {name: value for name, value in used.items() if name not in replaced}


def placeholders_of(program: JobProgram) -> TaskProgram | None:
    """Return what a sweep must remember of its submission when its program changes."""
    if program.each is None or program.placeholders is not None:
        return program.placeholders
    env = {name: text for name, text in program.env.items() if re.search(_PLACEHOLDER, text)}
    return TaskProgram(command=program.command, env=env)


def program_of_task(program: JobProgram, position: int | None) -> JobProgram:
    """Return the program of one task, with its values in its command and its variables."""
    program, values = program.of_task(position), _row_of(program, position)
    if not values:
        return program
    env = {name: _filled(text, values) for name, text in program.env.items()}
    return replace(
        program,
        command=_command(program.command, values),
        resume_args=tuple(_filled(word, values) for word in program.resume_args),
        env=env | {variable_of(name): value for name, value in values.items()},
        each=None,
    )


def array_of(sweep: Sweep, array: str) -> str:
    """Check a new sweep, and return its ``--array``. That option may choose or throttle tasks."""
    if any(len(row) != len(sweep.names) for row in sweep.rows):
        raise _invalid("--each needs a value for every name in every row")
    for name in sweep.names:
        if not (name.isprintable() and re.fullmatch(_PLACEHOLDER, f"{{{name}}}")):
            raise _invalid(f"--each: {name!r} cannot be a name", hint="use letters, digits and _")
        alike = [other for other in sweep.names if variable_of(other) == variable_of(name)]
        if len(alike) > 1:
            raise _invalid(f"--each: {' and '.join(alike)} would both be ${variable_of(name)}")
    text = " ".join(value for row in sweep.rows for value in row)
    if "\0" in text:
        raise _invalid("a value of --each has a NUL character")
    if len(text) > SWEEP_CHARS_MAX:
        raise _invalid(f"the values of --each have more than {SWEEP_CHARS_MAX:,} characters")
    last = len(sweep.rows) - 1
    if not array.partition("%")[0].strip():
        return f"0-{last}{array}"
    if parse_array(array).indexes[-1] > last:
        raise _invalid(
            f"--array {array} goes beyond the tasks of --each, which are 0-{last}",
            hint="leave it out, or give --array %4 to run 4 tasks at a time",
        )
    return array


def check_sweep(program: JobProgram) -> None:
    """Raise InvalidError if a value could not reach the job's program unchanged."""
    if program.each is not None:
        columns = zip(program.each.names, zip(*program.each.rows, strict=True), strict=True)
        hardest = {name: min(values, key=_is_plain) for name, values in columns}
        _command(program.command, hardest)


def _is_plain(value: str) -> bool:
    return bool(_PLAIN.fullmatch(value))


def _filled(text: str, values: Mapping[str, str]) -> str:
    return re.sub(_PLACEHOLDER, lambda found: values.get(found[1], found[0]), text)


def _command(words: Sequence[str], values: Mapping[str, str]) -> tuple[str, ...]:
    filled: list[str] = []
    # Behind an ENTRYPOINT, another shell may follow the first.
    while (position := line_position(words)) is not None:
        filled += [_filled(word, values) for word in words[:position]]
        filled.append(_shell_line(words[position], values))
        words = words[position + 1 :]
    return (*filled, *(_filled(word, values) for word in words))


def _shell_line(line: str, values: Mapping[str, str]) -> str:
    quote = ""
    is_escaped = False
    parts = []
    for found in re.finditer(f"{_PLACEHOLDER}|.", line, re.DOTALL):
        text, name = found.group(0, 1)
        if name in values and not is_escaped:
            parts.append(_reference(name, values[name], quote, line[: found.start()]))
            continue
        parts.append(text)
        if text in ("'", '"') and quote in ("", text) and not is_escaped:
            quote = "" if quote else text
        is_escaped = text == "\\" and quote != "'" and not is_escaped
    return "".join(parts)


def _reference(name: str, value: str, quote: str, before: str) -> str:
    if _is_plain(value):
        return value
    variable = f"${{{variable_of(name)}}}"
    if _READ_AGAIN.search(before):
        raise _invalid(
            f"a shell could take the value {value!r:.80} of {{{name}}} for code in this line",
            hint=f'write "{variable}" there, or put the line into a script',
        )
    return {"": f'"{variable}"', '"': variable, "'": f"'\"{variable}\"'"}[quote]
