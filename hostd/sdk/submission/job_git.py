"""Asks git from which commit a job's files come, and which of them differ from it."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Any

from hostd.sdk.submission.job_directory import DIRECTORY

if TYPE_CHECKING:
    from hostd.sdk.submission.job_directory import JobFiles
    from hostd.sdk.submission.job_script import Warn

GIT_TIMEOUT_S = 20.0
PATHS_MAX = 100
_FIELDS_BEFORE_PATH = {"1": 8, "u": 10, "?": 1}
"""For each kind of line of ``git status --porcelain=v2``."""


def git_state(files: JobFiles, warn: Warn, *, is_in_place: bool = False) -> dict[str, Any] | None:
    """Return a GitState record; None if the files come from no commit.

    A file that git does not track counts as changed if it goes along and git does not ignore it.
    With ``is_in_place``, the job has all files of the directory although none is sent.
    """
    sent = files.remotes()
    if not (is_in_place or DIRECTORY in sent):
        return None
    if (top := _repository(os.path.abspath(files.root))) is None:
        return None
    lines = _status(files.root, warn)
    facts = dict(line[2:].split(" ", 1) for line in lines if line.startswith("# branch."))
    if facts.get("branch.oid", "(initial)") == "(initial)":
        return None
    changed = []
    for line in lines:
        if line[:1] in _FIELDS_BEFORE_PATH:
            from_top = line.split(" ", _FIELDS_BEFORE_PATH[line[0]])[-1]
            path = os.path.relpath(os.path.join(top, from_top), files.root).replace(os.sep, "/")
            if line[0] != "?" or is_in_place or f"{DIRECTORY}/{path}" in sent:
                changed.append(path[:4_096])
    branch = facts.get("branch.head", "")
    return {
        "commit": facts["branch.oid"],
        "branch": "" if branch == "(detached)" else branch[:4_096],
        "changed": changed[:PATHS_MAX],
        "changed_count": len(changed),
    }


def _repository(directory: str) -> str | None:
    """Return the top of the work tree, without the cost of starting git where there is none."""
    while not os.path.lexists(os.path.join(directory, ".git")):
        if directory == (directory := os.path.dirname(directory)):
            return None
    return directory


def _status(root: str, warn: Warn) -> list[str]:
    import subprocess

    options = ("--porcelain=v2", "--branch", "--no-ahead-behind", "--no-renames", "-uall", "-z")
    command = ["git", "--no-optional-locks", "status", *options, "--", "."]
    try:
        done = subprocess.run(
            command, cwd=root, capture_output=True, timeout=GIT_TIMEOUT_S, check=False
        )
    except subprocess.TimeoutExpired:
        why = f"git status took more than {GIT_TIMEOUT_S:g} s"
    except OSError as error:
        why = f"git cannot be run: {error.strerror}"
    else:
        if not done.returncode:
            return done.stdout.decode(errors="replace").split("\0")
        why = done.stderr.decode(errors="replace").strip().partition("\n")[0]
    warn(f"the job's git commit is not recorded: {why}")
    return []
