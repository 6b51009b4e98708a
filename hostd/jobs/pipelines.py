"""Makes a quoted line fail when any stage of one of its pipelines fails. Pure.

``submit`` stores such a line as ``sh -o pipefail -c LINE``. Plain pipefail would also fail
``ls | head -1``, whose writer only finds its pipe closed, and would so cut ``a | head && b`` short.
Each pipeline therefore gets a function behind it that turns this one failure into success.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

from hostd.jobs.resuming import line_position

PARSED_CHARS_MAX: Final = 8192
_STORED: Final = ("sh", "-o", "pipefail", "-c")
_PIPEFAIL: Final = "(set -o pipefail) 2>/dev/null && set -o pipefail; "
"""Older releases of dash lack the option, but their images have bash."""
_FUNCTIONS: Final = (
    "hostd_forgive() { set -- $?; return $(($1 == 141 ? 0 : $1)); }; "
    'hostd_reader() { "$@" || return; [ "$(head -c 1 | wc -c)" -eq 0 ] || return 141; }; '
)
"""141 is death by SIGPIPE. Python exits with 1 or 120 instead, so a reader that has left input
unread reports 141 itself: the last status that is not 0 counts."""
_AWAITS_READERS: Final = (
    "exec {hostd_open}> >(cat); hostd_last=$!; trap 'exec {hostd_open}>&-; wait $hostd_last' EXIT; "
)
"""bash does not wait for the reader in ``tee >(gzip >log.gz)``, which the job's end would kill. All
its children inherit this pipe, which ends with the last of them."""
_EARLY_READER: Final = re.compile(r"\s*(?:head\b|grep(?:\s+-[\w-]+)*?\s+-(?:\w*[qm]|-quiet))")
_TOKEN: Final = re.compile(
    r"""\\.|'[^']*'|"(?:\\.|[^"\\])*"|`[^`]*`|\$\{[^}]*\}|[<>]&|&>|>\|"""
    r"|(?P<end>&&|\|\||[;&\n)]|(?<![^\s;&|])#[^\n]*|\Z)|(?P<pipe>\|&?)|(?P<open>\()",
    re.DOTALL,
)
_UNCLEAR: Final = re.compile(r"\b(?:case|select)\s|\|\s*for\s|\(\(|\[\[|<<|\$'|(?<![^\s;&|(])!\s")
"""After these, it takes a whole parser to find where a pipeline ends."""


def with_pipefail(command: Sequence[str], *, has_bash: bool) -> tuple[str, ...]:
    """Return what a container executes for a job's command."""
    at = line_position(command)
    if at is None or tuple(command[at - len(_STORED) : at]) != _STORED:
        return tuple(command)
    shell, line = "bash" if has_bash else "sh", _strict(command[at])
    if has_bash and ">(" in line and not re.search(r"(?<![&<>|])&(?![&>])", command[at]):
        line = _AWAITS_READERS + line
    return (*command[: at - len(_STORED)], shell, "-c", line, *command[at + 1 :])


def _strict(line: str) -> str:
    tokens = list(_TOKEN.finditer(line)) if len(line) <= PARSED_CHARS_MAX else []
    has_nested_quotes = any(
        each[0][:1] == '"' and _ends_in_substitution(each[0]) for each in tokens
    )
    if tokens and not (has_nested_quotes or _UNCLEAR.search(line)):
        return _PIPEFAIL + _FUNCTIONS + _forgiving(line, tokens)
    # A condition such as "! ls | grep -q x" must not take the wrong branch.
    may_close = any(_EARLY_READER.match(each) for each in line.split("|")[1:])
    return line if may_close else _PIPEFAIL + line


def _ends_in_substitution(text: str) -> bool:
    return "$(" in text and text.count("(") != text.count(")")


def _forgiving(line: str, tokens: Sequence[re.Match[str]]) -> str:
    """Return a line with the calls of ``_FUNCTIONS`` in it."""
    pieces: list[str] = []
    copied = command_at = stage_at = 0
    has_pipe, outer = False, list[tuple[bool, int]]()
    for token in tokens:
        addition, at = "", token.start()
        if token["pipe"]:
            has_pipe, stage_at = True, token.end()
            if _EARLY_READER.match(line, stage_at):
                addition, at = " hostd_reader ", stage_at
        elif token["open"]:
            outer.append((has_pipe, command_at))
            has_pipe, command_at = False, token.end()
        elif token["end"] is None:  # The status of x="$(ls | head)" is that of the pipeline.
            is_substitution = "|" in token[0] and token[0][0] in '"`' and line[at - 1 : at] == "="
            has_pipe |= is_substitution and not re.search(r"\bfor\s", line[command_at:at])
        elif not has_pipe or _has_command(line[stage_at:at]):
            if has_pipe and token[0] != "&":  # $! must stay the pipeline's last program.
                addition = " || hostd_forgive "
            has_pipe, command_at = False, token.end()
            if token[0] == ")" and outer:
                has_pipe, command_at = outer.pop()
        pieces += line[copied:at], addition
        copied = at
    return "".join(pieces) + line[copied:]


def _has_command(text: str) -> bool:
    return bool(re.sub(r"#.*", "", text).strip())
