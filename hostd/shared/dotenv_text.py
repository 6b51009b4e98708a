"""Parses the text of a ``.env`` file with python-dotenv, for the SDK and for the web UI's forms."""

from __future__ import annotations

import io
from collections import ChainMap
from collections.abc import Iterator, Mapping
from typing import NamedTuple

from hostd.runner import libraries

UNSET_HINT = "write ${NAME:-} for a variable that may be unset, and ${:-$}{ for a literal ${"
NO_ASSIGNMENT = "expected NAME=value, with all quotes closed"


class Assignment(NamedTuple):
    """What a line of the text says. Its problem never quotes a value, which may be a password."""

    line: int
    name: str = ""
    """Empty if the line is no assignment."""
    value: str | None = None
    """None if the line has no equals sign."""
    problem: str = ""
    hint: str | None = None


def assignments(text: str, environment: Mapping[str, str]) -> Iterator[Assignment]:
    """Yield all but the comments. ``${NAME}`` is that of a line before, or of ``environment``."""
    # dotenv_values() would only log a wrong line, and put nothing in place of an unknown variable.
    parser, variables = libraries.load("dotenv.parser"), libraries.load("dotenv.variables")
    known = ChainMap({}, dict(environment))
    for binding in parser.parse_stream(io.StringIO(text)):
        source, name = binding.original.string, binding.key
        line = binding.original.line + source.count("\n") - source.lstrip().count("\n")
        if name is None and not binding.error:
            continue  # A comment.
        if binding.error or not (name.isidentifier() and name.isascii()):
            yield Assignment(line, problem=NO_ASSIGNMENT)
            continue
        atoms = list(variables.parse_variables(binding.value or ""))
        references = (atom for atom in atoms if isinstance(atom, variables.Variable))
        is_unset = any(each.default is None and each.name not in known for each in references)
        known[name] = "".join(atom.resolve(known) for atom in atoms)
        found = Assignment(line, name, None if binding.value is None else known[name])
        problem = f"{name} has a ${{...}} that names no variable"
        yield found._replace(problem=problem, hint=UNSET_HINT) if is_unset else found
