"""Routes that parse what a person has typed into a form, with the parsers of ``hostctl``."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta

from hostd.api.route import route
from hostd.errors import InvalidError
from hostd.model import Record, Reply
from hostd.shared.command_lines import read_line
from hostd.shared.dotenv_text import NO_ASSIGNMENT, Assignment, assignments

PADDED_TOKEN_CHARS_MIN = 20
"""A name of this length in mixed case, with only ``=`` behind it, is a token in Base64."""


class TypedText(Record, frozen=True, kw_only=True):
    """The content of a field."""

    text: Annotated[str, Meta(max_length=200_000)]


class ParsedText(Reply, frozen=True, kw_only=True):
    """The variables and the command that a text stands for."""

    env: dict[str, str]
    command: list[str]


@route("POST /parse/command", public=False, state_only=True)
async def parse_command(typed: TypedText) -> ParsedText:
    """Read a command line as hostctl submit does."""
    words, env = read_line(typed.text)
    return ParsedText(env=env, command=words)


@route("POST /parse/variables", public=False, state_only=True)
async def parse_variables(typed: TypedText) -> ParsedText:
    """Read variables as the lines of a .env file.

    A line without a value is refused. It may be a pasted token, and names are shown to others.
    """
    env = {}
    for each in assignments(typed.text, {}):  # The daemon's own environment stays out of reach.
        if each.problem or each.value is None or _is_padded_token(each):
            raise InvalidError(f"line {each.line}: {each.problem or NO_ASSIGNMENT}", hint=each.hint)
        env[each.name] = each.value
    if not env:
        raise InvalidError("there is no line of the form NAME=value")
    return ParsedText(env=env, command=[])


def _is_padded_token(found: Assignment) -> bool:
    is_long_and_mixed = len(found.name) >= PADDED_TOKEN_CHARS_MIN and not found.name.isupper()
    return is_long_and_mixed and found.value in ("", "=")
