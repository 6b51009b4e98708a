"""Decides which of this machine's paths ``.hostdignore`` and, on request, git leave out.

A path is judged where it lies, so the answer is the same from a subdirectory, through a link, and
in a Dockerfile's context. Paths are absolute here, and have forward slashes on every system.
"""

from __future__ import annotations

import os
from typing import NamedTuple

from hostd.sdk.submission import job_ignore
from hostd.sdk.submission.job_ignore import IGNORE_FILE, Rule
from hostd.sdk.transfer.outer_links import repository_of


class _OfGit(NamedTuple):
    """What git ignores in a directory."""

    paths: frozenset[str]
    """Git's own answer."""
    rules: tuple[Rule, ...] | None
    """The lines of ``.gitignore`` files, where git has no answer."""


class IgnoreRules:
    """The rules for one upload. Each file is read once."""

    def __init__(self, root: str, *, obeys_git: bool) -> None:
        """``root`` is the directory that is sent. No rule leaves it out, or one above it."""
        self.root = _directory(os.path.realpath(root))
        """The real path of that directory, which ends with a slash."""
        self._obeys_git = obeys_git
        self._own: dict[str, tuple[Rule, ...]] = {}
        self._of_git: dict[str, _OfGit] = {}
        self._listed: dict[str, bool] = {}
        self._in_ignored: dict[str, bool] = {}

    def verdict(self, path: str, *, is_directory: bool) -> bool | None:
        """Return whether a path is left out, or None if nothing is said about it.

        The caller has judged the directories above it.

        Raises:
            InvalidError: an ignore file cannot be read, or git refuses the repository.
        """
        directory = _parent(path)
        own = job_ignore.verdict(self._own_rules(directory), path, is_directory=is_directory)
        if own is not None or not self._obeys_git:
            return own
        return True if self._git_verdict(path, is_directory=is_directory) else None

    def _git_verdict(self, path: str, *, is_directory: bool) -> bool:
        paths, rules = self._git_rules(_parent(path))
        return path in paths or bool(
            job_ignore.verdict(rules or (), path, is_directory=is_directory)
        )

    def is_ignored_by_git(self, local: str, *, is_directory: bool) -> bool:
        """Return whether git ignores an absolute path, whatever ``.hostdignore`` says."""
        path = local.replace(os.sep, "/").rstrip("/")
        if self.root.startswith(f"{path}/") or (above := _parent(path)) == f"{path}/":
            return False
        if above not in self._in_ignored:
            self._in_ignored[above] = self.is_ignored_by_git(above, is_directory=True)
        return self._in_ignored[above] or self._git_verdict(path, is_directory=is_directory)

    def leaves_out(self, local: str) -> bool:
        """Return whether an absolute path is left out, by itself or with a directory above it."""
        path = local.replace(os.sep, "/").rstrip("/")
        if self.root.startswith(f"{path}/") or _parent(path) == f"{path}/":
            return False
        if path not in self._listed:
            self._listed[path] = self.leaves_out(_parent(path)) or bool(
                self.verdict(path, is_directory=os.path.isdir(path))
            )
        return self._listed[path]

    def _own_rules(self, directory: str) -> tuple[Rule, ...]:
        if directory not in self._own:
            above = self._own_rules(_parent(directory)) if self._inherits(directory) else ()
            self._own[directory] = above + _read(directory + IGNORE_FILE, directory)
        return self._own[directory]

    def _inherits(self, directory: str) -> bool:
        """A stranger's file above the project, such as one in /tmp, has no say."""
        if (parent := _parent(directory)) == directory:
            return False
        return (
            parent.startswith(self.root)
            or os.stat(parent).st_uid == os.stat(directory).st_uid
            or repository_of(parent) is not None
        )

    def _git_rules(self, directory: str) -> _OfGit:
        if directory in self._of_git:
            return self._of_git[directory]
        found = self._of_git.get(_parent(directory))
        # An outer repository knows nothing of one inside it.
        if found is None or os.path.lexists(f"{directory}.git"):
            if (paths := job_ignore.ignored_by_git(directory)) is None:
                found = _OfGit(frozenset(), _git_lines_above(directory))
            else:
                found = _OfGit(frozenset(directory + each for each in paths), None)
        if found.rules is not None:
            found = _OfGit(found.paths, found.rules + _read(f"{directory}.gitignore", directory))
        elif os.path.isfile(f"{directory}.gitignore"):
            job_ignore.require_readable_by_git(f"{directory}.gitignore")
        self._of_git[directory] = found
        return found


def _git_lines_above(directory: str) -> tuple[Rule, ...]:
    """Return the rules that a repository has for a directory, apart from that directory's own."""
    if (repository := repository_of(directory)) is None:
        return ()
    above = _directory(repository)
    rules = _read(f"{above}.git/info/exclude", above)
    for name in directory[len(above) :].split("/")[:-1]:
        rules += _read(f"{above}.gitignore", above)
        above += f"{name}/"
    if any(rule.keeps for rule in rules):
        return rules
    # Somebody who works in an ignored directory does not mean to send nothing.
    return tuple(rule for rule in rules if not rule.regex.fullmatch(f"{directory}\0"))


def _read(path: str, directory: str) -> tuple[Rule, ...]:
    return job_ignore.read_rules(path, directory) if os.path.lexists(path) else ()


def _directory(local: str) -> str:
    return local.replace(os.sep, "/").rstrip("/") + "/"


def _parent(path: str) -> str:
    """Return the directory in which a path lies, with a final slash. The top is its own parent."""
    return _directory(os.path.dirname(path.rstrip("/")) or path)
