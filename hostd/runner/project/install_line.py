"""Reads from the arguments of ``pip install`` which packages they want in a particular build."""

from __future__ import annotations

import os
import re
from pathlib import Path
from typing import Collection, Iterator, NamedTuple, Sequence

from hostd.runner.project.locks import normalized

_LISTS = ("-r", "--requirement", "--requirements")
_NO_OPTIONS = (*_LISTS, "-e", "--editable", "--group", "--extra", "--report", "--exact")
_TAKES_VALUE = re.compile(
    r"-[rceifCP]|--(requirements?|constraints?|build-constraints?|overrides?|editable|group|extra"
    r"|(extra-|default-)?index(-url|-strategy)?|find-links|torch-backend|(no|only)-binary|src"
    r"|config-settings?|(global|install)-option|upgrade-(strategy|package)|trusted-host|proxy"
    r"|(resume-)?retries|(default-)?timeout|(client-)?cert|cache-dir|log|progress-bar|report"
    r"|root-user-action|exists-action|use-(feature|deprecated)|keyring-provider|link-mode|color"
    r"|prerelease|resolution|exclude-newer|reinstall-package|no-build-isolation-package)"
)
_NEEDS_NO_HELP = re.compile(
    r"-[Itph]|--(force(-reinstall)?|reinstall|ignore-installed|target|prefix|root|python|dry-run"
    r"|help)"
)
"""With these, the installer replaces packages by itself, or leaves this environment alone."""
_SOLE_SOURCES = {
    *("-i", "--index-url", "--no-index", "--index", "--default-index", "--torch-backend"),
    *("PIP_INDEX_URL", "PIP_NO_INDEX", "UV_INDEX_URL", "UV_INDEX", "UV_DEFAULT_INDEX"),
    "UV_TORCH_BACKEND",
}
_OTHER_BUILDS = {
    *("-f", "--find-links", "--extra-index-url", "--no-binary", "-C", "--config-settings"),
    *("--config-setting", "PIP_FIND_LINKS", "PIP_EXTRA_INDEX_URL", "PIP_NO_BINARY"),
    *("UV_FIND_LINKS", "UV_EXTRA_INDEX_URL", "CMAKE_ARGS"),
}
_REQUIREMENT = re.compile(r"([A-Za-z0-9][\w.-]*)\s*(?:[\[<>=!~;(].*)?")
_LIST_DEPTH_MAX = 10


class InstallLine(NamedTuple):
    """An installation that says where its packages come from, or how they are built."""

    options: list[str]
    wanted: dict[str, str]
    """The requirement or the wheel for each name."""
    has_sole_source: bool
    """Its source takes the place of the usual index."""


def read_line(
    words: Sequence[str], variables: Collection[str], *, is_uv: bool
) -> InstallLine | None:
    """Return None if the arguments are no installation, or one that may keep what is installed.

    Args:
        words: what follows ``pip`` or ``uv pip``.
        variables: the names of those that the user's command has set.
    """
    pairs = list(_pairs(words, Path(), 0))
    plain = [value for flag, value in pairs if not flag]
    flags = {flag for flag, _ in pairs}
    if plain[:1] != ["install"] or any(map(_NEEDS_NO_HELP.fullmatch, flags)):
        return None
    has_sole_source = not _SOLE_SOURCES.isdisjoint({*flags, *variables})
    names_build = has_sole_source or not _OTHER_BUILDS.isdisjoint({*flags, *variables})
    wanted = {}
    for word in plain[1:]:
        if word.endswith(".whl"):
            # pip keeps the same version in the place of a wheel, and uv does not.
            if not is_uv and "@" not in word:
                wanted[normalized(os.path.basename(word).partition("-")[0])] = word
        elif names_build and (found := _REQUIREMENT.fullmatch(word)):
            wanted[normalized(found[1])] = word
    options = [e for pair in pairs if pair[0] and pair[0] not in _NO_OPTIONS for e in pair if e]
    return InstallLine(options, wanted, has_sole_source) if wanted else None


def _pairs(words: Sequence[str], start: Path, depth: int) -> Iterator[tuple[str, str]]:
    """Yield each option with its value, and each other word without one, also those of lists."""
    rest = iter(words)
    for word in rest:
        if not word.startswith("-"):
            yield "", word
            continue
        flag, _, value = word.partition("=")
        if not word.startswith("--") and _TAKES_VALUE.fullmatch(word[:2]):
            flag, value = word[:2], word[2:]
        if not value and _TAKES_VALUE.fullmatch(flag):
            value = next(rest, "")
        if flag in ("-f", "--find-links", "-c") and (start / value).exists():
            value = str(start / value)
        yield flag, value
        if flag in _LISTS and depth < _LIST_DEPTH_MAX and (start / value).is_file():
            yield from _pairs(_words_in(start / value), (start / value).parent, depth + 1)


def _words_in(path: Path) -> list[str]:
    text = re.sub(r"(?m)(^|\s)#.*", "", path.read_text(errors="replace").replace("\\\n", " "))
    lines = [line.strip() for line in os.path.expandvars(text).splitlines() if line.strip()]
    return [
        word
        for line in lines
        for word in (line.split() if line[0] == "-" else [line.partition(" --")[0].strip()])
    ]
