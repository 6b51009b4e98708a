"""Refuses a shell script that would end, and succeed, while its workers have hardly begun."""

from __future__ import annotations

import re

from hostd.errors import InvalidError
from hostd.sdk.submission.job_script import Script

_TEXT_OR_COMMENT = r"""\\.|'[^']*'|"(?:\\.|[^"\\])*"|(?<!\S)#[^\n]*"""
_BACKGROUND = r"(?<![&<>|])&(?![&>])"
_NO_WORK = (
    r"(?:done|fi|\}|echo|printf|date|ls|pwd|ps|disown|jobs|popd|\w+=\S*|exit(?: 0)?)(?:\s.*)?|"
)
_PAUSE = r"sleep \d(?:\.\d+)?"
"""A few seconds lie between the starts of two workers. A longer sleep may be meant as a limit."""


def is_shell_script(script: Script) -> bool:
    """Return whether a shell runs a script."""
    return script.path.endswith(".sh") or bool(re.match(r"#!.*[/ ](?:ba|da|z)?sh\b", script.text))


def refuse_unawaited_workers(name: str, text: str) -> None:
    """Raise InvalidError if the last thing that a script does is to start work with ``&``."""
    plain = re.sub(_TEXT_OR_COMMENT, " ", text, flags=re.DOTALL)
    *before, rest = re.split(_BACKGROUND, plain)
    if not before or re.search(r"\bwait\b|<<|\bhostctl\b", plain) or "trap " in plain:
        return
    commands = re.split(r"[;\n]|&&", rest)
    if all(re.fullmatch(f"{_PAUSE}|{_NO_WORK}", each.strip()) for each in commands):
        raise InvalidError(
            f"{name} ends right after it starts work with &, and the job's end kills that work",
            hint="end it with the command wait",
        )
