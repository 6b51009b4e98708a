"""What a job's directory leaves out: caches, ``.hostdignore``, and on request what git ignores."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable
from typing import NamedTuple

from hostd.errors import InvalidError
from hostd.runner.text_decoding import HINT, decode, encoding_of
from hostd.sdk.text_files import read_bytes, read_text
from hostd.sdk.transfer import globs
from hostd.shared.limits import IGNORE_PATTERNS_MAX

IGNORE_FILE = ".hostdignore"
NAMES = frozenset(
    [
        ".git",
        ".venv",
        "__pycache__",
        ".mypy_cache",
        ".pytest_cache",
        ".ruff_cache",
        ".ipynb_checkpoints",
        ".tox",
        ".nox",
        ".hostd",
    ]
)
"""Left out at any depth."""
TOP_NAMES = frozenset(("venv", "node_modules"))
GIT_TIMEOUT_S = 60.0


class Rule(NamedTuple):
    """One line of an ignore file."""

    regex: re.Pattern[str]
    keeps: bool
    is_for_directories: bool


def read_rules(path: str, prefix: str) -> tuple[Rule, ...]:
    """The rules of a file in the syntax of ``.gitignore``; ``prefix`` is its directory.

    Raises:
        InvalidError: it cannot be read, or a pattern is malformed.
    """
    rules: list[Rule] = []
    for number, line in enumerate(read_text(path).split("\n"), 1):
        pattern = line if line.endswith("\\ ") else line.rstrip()
        keeps = pattern.startswith("!")
        pattern = pattern.removeprefix("!")
        if not pattern.strip("/") or line.startswith("#"):
            continue
        if len(rules) == IGNORE_PATTERNS_MAX and path.endswith(IGNORE_FILE):
            raise InvalidError(f"{path} has more than {IGNORE_PATTERNS_MAX:,} patterns")
        anywhere = "" if "/" in pattern.rstrip("/") else "**/"
        body = globs.expression(anywhere + pattern.removeprefix("./").strip("/"), globs.GIT)
        try:
            regex = re.compile(re.escape(prefix) + body, re.DOTALL)
        except re.error as error:
            raise InvalidError(f"{path}, line {number}: {pattern}: {error.msg}") from None
        rules.append(Rule(regex, keeps, pattern.endswith("/")))
    return tuple(rules)


def require_readable_by_git(path: str) -> None:
    """Refuse a ``.gitignore`` that is not UTF-8, because git would not ignore all that it lists.

    Raises:
        InvalidError: it cannot be read, or has another encoding.
    """
    data = read_bytes(path)
    if (encoding := encoding_of(data)) != "utf-8":
        raise InvalidError(f"{path} is {encoding.upper()}, which git cannot read", hint=HINT)
    decode(data, path)


def verdict(rules: Iterable[Rule], path: str, *, is_directory: bool) -> bool | None:
    """Whether the last rule that is about a path leaves it out; None: no rule is."""
    found = None
    for rule in rules:
        if (is_directory or not rule.is_for_directories) and rule.regex.fullmatch(path):
            found = not rule.keeps
    return found


def is_environment(path: str) -> bool:
    """Whether a directory is a virtual or conda environment, which runs only where it was made."""
    return os.path.isfile(f"{path}/pyvenv.cfg") or os.path.isdir(f"{path}/conda-meta")


def ignored_by_git(directory: str) -> frozenset[str] | None:
    """The topmost paths below a directory that git ignores; None: git does not look after it.

    Raises:
        InvalidError: git fails, as in the repository of another user.
    """
    paths = _list_files(directory, "--others", "--ignored", "--exclude-standard", "--directory")
    return None if paths is None or "." in paths else paths


def tracked_by_git(directory: str) -> frozenset[str]:
    """Return the paths below a directory that git tracks.

    Raises:
        InvalidError: git fails, as in the repository of another user.
    """
    return _list_files(directory) or frozenset()


def tracked_without_filter(directory: str) -> frozenset[str]:
    """Return the tracked paths below a directory that a clone has just as they are stored.

    Raises:
        InvalidError: git fails, as in the repository of another user.
    """
    return _list_files(directory, "--", ":(attr:!filter)") or frozenset()


def _list_files(directory: str, *options: str) -> frozenset[str] | None:
    """Return the answer of ``git ls-files``, or None without git or a repository."""
    import subprocess

    try:
        done = subprocess.run(
            ["git", "ls-files", "-z", *options],
            cwd=directory,
            env={**os.environ, "LC_ALL": "C"},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=GIT_TIMEOUT_S,
            check=False,
        )
    except OSError:
        return None
    except subprocess.TimeoutExpired:
        raise InvalidError(f"git has not listed {directory} in {GIT_TIMEOUT_S:.0f} s") from None
    if done.returncode == 0:
        return frozenset(os.fsdecode(each).rstrip("/") for each in done.stdout.split(b"\0") if each)
    if b"not a git repository" in done.stderr:
        return None
    reason = done.stderr.decode(errors="replace").partition("\n")[0].removeprefix("fatal: ")
    raise InvalidError(
        f"git cannot list the files of {directory}: {reason}",
        hint="run git status there, which says what to do",
    )
