"""Starts a job through its image's ENTRYPOINT if that only prepares for a command. Pure.

Such an entrypoint activates an environment or sets variables, and the job would be wrong without
it. One that is the image's own program would take the job's command for its arguments.
"""

from __future__ import annotations

import posixpath
import re
import shlex
from collections.abc import Callable, Sequence
from typing import Final

_PREFIXES: Final = (
    r"(?>(?:\S*/)?(?:"
    r"(?:tini|dumb-init|catatonit)(?: +-\S*)*"
    r"|env(?: +\w+=[^\s']*| +'\w+=[^']*')*"
    r"|(?:gosu|su-exec) +\S+"
    r"|(?:conda|mamba|micromamba|pixi|poetry|uv) +run(?: +(?:-[nep]|--name|--prefix) +\S+| +-\S*)*"
    r")(?: +|$))*"
)
"""These programs run the command that follows them."""
_PASSES_ON: Final = re.compile(
    rf"(?:^|[;&]|\b(?:then|else)\b)\s*+(?:exec +)?{_PREFIXES}" r'"?\$\{?@\}?"?\s*(?:$|[;#])'
)
LINES_MAX, LINE_CHARS_MAX = 100, 500
"""So much of a script is searched, in lines that name its arguments."""
_SHELLS: Final = ("sh", "bash", "dash", "ash")


def wraps_commands(entrypoint: Sequence[str], read: Callable[[str], str]) -> bool:
    """Return whether an entrypoint runs its arguments as a command.

    Args:
        read: returns the text of a script, by the name with which it is started.
    """
    try:
        rest = shlex.split(re.sub(f"^{_PREFIXES}", "", shlex.join(entrypoint)[:4096]))
    except ValueError:  # A prefix has ended inside a quotation, so it was none.
        return False
    if not rest:
        return bool(entrypoint)
    if posixpath.basename(rest[0]) not in _SHELLS:
        return rest[1:] in ([], ["--"]) and _passes_on(read(rest[0]))
    flags = [each for each in rest[1:] if re.fullmatch(r"--?[a-z]+", each)]
    words = [each for each in rest[1:] if each not in flags]
    if any(re.fullmatch(r"-[a-z]*c[a-z]*", each) for each in flags):  # The next word is $0.
        return len(words) == 2 and _passes_on(words[0])
    return len(words) == 1 and _passes_on(read(words[0]))


def _passes_on(script: str) -> bool:
    lines = [each for each in script.splitlines() if "@" in each and len(each) <= LINE_CHARS_MAX]
    return any(_PASSES_ON.search(each) for each in lines[-LINES_MAX:])
