"""Turns the patterns of ``.gitignore`` and ``.dockerignore`` into regular expressions.

The plain translation, which pathspec also makes, tries every way to divide a name among the stars,
so that twelve of them never finish. Here a star that another one follows takes the shortest text
that fits and is never tried again, as in ``fnmatch``, which knows neither ``/`` nor ``**``.
"""

from __future__ import annotations

import re

GIT = r"(?P<deep>(?:^|(?<=/))\*{2,}(?:/|\Z))|\*+|\[(?P<negation>[!^])?(?P<set>.[^\]]*)\]|\\.|."
"""The elements of git's patterns, in which ``**`` is special only as a whole part of a path."""
DOCKER = r"(?P<deep>\*{2,}/?)|\[(?P<negation>\^)?(?P<set>.[^\]]*)\]|\\.|."
_STAR, _ANYTHING, _DIRECTORIES = "[^/]*?", ".*?", "(?:.*?/)??"


def expression(pattern: str, syntax: str) -> str:
    """Return the expression, for ``re.DOTALL``, of a pattern in the syntax GIT or DOCKER."""
    # Each ** begins a section, and each * begins a piece of that section.
    sections = [[""]]
    for element in re.finditer(syntax, pattern, re.DOTALL):
        if element["deep"]:
            if sections[-1] == [_DIRECTORIES]:
                sections.pop()  # A run of ** means what its last one means.
            sections.append([_DIRECTORIES if element[0].endswith("/") else _ANYTHING])
        elif element[0].startswith("*"):
            sections[-1].append(_STAR)
        else:
            sections[-1][-1] += _one_character(element)
    whole = ""
    for number, (first, *starred) in enumerate(sections):
        settled = (_atomic(piece, f"s{number}p{at}") for at, piece in enumerate(starred[:-1]))
        text = "".join((first, *settled, *starred[-1:]))
        # The earliest match is the best one only if the next section can begin anywhere after it.
        following = sections[number + 1][0] if number + 1 < len(sections) else ""
        is_settled = following.startswith(_ANYTHING) or (following and text.endswith("/"))
        whole += _atomic(text, f"s{number}") if is_settled else text
    return whole


def _atomic(text: str, name: str) -> str:
    """Return an expression that keeps its first match. Python has ``(?>...)`` from 3.11 on."""
    return f"(?=(?P<{name}>{text}))(?P={name})" if text else ""


def _one_character(element: re.Match[str]) -> str:
    if element["set"]:
        members = element["set"].replace("\\", "\\\\").replace("[", "\\[")
        # Python warns of doubled -, &, ~ and |, and may one day read them as operations on sets.
        members = re.sub(r"[&~|]|(?<=-)-|-(?=--)", r"\\\g<0>", members)
        return f"(?!/)[{'^' if element['negation'] else ''}{members}]"
    return "[^/]" if element[0] == "?" else re.escape(element[0][-1])
