"""The web UI's forms have their text parsed as ``hostctl`` parses it."""

import asyncio

import pytest

from hostd.api.routes.typed_text import TypedText, parse_command, parse_variables
from hostd.cli.jobs.submit_words import as_command
from hostd.errors import InvalidError


def parsed(parse, text):
    return asyncio.run(parse(TypedText(text=text)))


@pytest.mark.parametrize(
    "line", ["python a.py --lr 1", 'echo "$HOME"', "a | tee b", "SEED=1 run 'x y'", "source a; b"]
)
def test_a_command_has_the_words_and_variables_that_submit_gives_it(line):
    found = parsed(parse_command, line)
    assert (found.command, list(map("=".join, found.env.items()))) == as_command([line])


def test_variables_are_read_as_a_dotenv_file():
    text = "# a comment\nexport A='x y'\nB=\"${A}\\nz\"\nEMPTY=\n"
    assert parsed(parse_variables, text).env == {"A": "x y", "B": "x y\nz", "EMPTY": ""}


@pytest.mark.parametrize(
    "token", ["sk-abc", "hf_abc", "c2VjcmV0IHRva2VuIHRleHQ=", "a1" * 11 + "=="]
)
def test_a_pasted_token_is_refused_and_not_quoted(token):
    with pytest.raises(InvalidError, match="line 2: expected NAME=value") as refusal:
        parsed(parse_variables, f"A=1\n{token}")
    assert token[:6] not in refusal.value.text


def test_the_daemons_variables_are_out_of_reach():
    with pytest.raises(InvalidError, match="names no variable"):
        parsed(parse_variables, "A=${PATH}")
