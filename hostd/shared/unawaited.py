"""Refuses a shell script that would end, and succeed, while its workers have hardly begun."""

from __future__ import annotations

import re

from hostd.errors import InvalidError

_TEXT_OR_COMMENT = r"""\\.|'[^']*'|"(?:\\.|[^"\\])*"|(?<!\S)#[^\n]*"""
_BACKGROUND = r"(?<![&<>|])&(?![&>])"
_NO_WORK = (
    r"(?:done|fi|\}|echo|printf|date|ls|pwd|ps|disown|jobs|popd|exit(?: 0)?)(?:\s.*)?"
    r"|(?:\w+=\S*(?:\s+|$))*"
)
_PAUSE = r"sleep \d(?:\.\d+)?"
"""A few seconds lie between the starts of two workers. A longer sleep may be meant as a limit."""


def refuse_unawaited_workers(name: str, text: str) -> None:
    """Raise InvalidError if a script's end would kill work that it has started with ``&``.

    That is clear if it does nothing afterwards, or only runs the same program once more, as for the
    last of several GPUs. Any other program in the background may be a helper that never ends.
    """
    plain = re.sub(_TEXT_OR_COMMENT, " ", text, flags=re.DOTALL)
    *before, rest = re.split(_BACKGROUND, plain)
    if not before or re.search(r"\bwait\b|<<|\bhostctl\b", plain) or "trap " in plain:
        return
    commands = re.split(r"[;\n]|&&", rest)
    work = [each for each in commands if not re.fullmatch(f"{_PAUSE}|{_NO_WORK}", each.strip())]
    if not work:
        raise InvalidError(
            f"{name} ends right after it starts work with &, and the job's end kills that work",
            hint="end it with the command wait",
        )
    started = {_script_of(re.split(r"[;\n]|&&", each)[-1]) for each in before}
    if len(work) == 1 and (script := _script_of(work[0])) and script in started:
        raise InvalidError(
            f"{name} ends with its last {script}, and the job's end kills the ones that it has"
            " started with &",
            hint="end it with the command wait, or with kill $! if they need not finish",
        )


def _script_of(command: str) -> str:
    found = re.search(r"[\w./-]+\.(?:py|sh|R|jl)(?!\S)", command)
    return found[0] if found else ""
