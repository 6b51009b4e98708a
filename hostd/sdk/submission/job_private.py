"""Lists the files of a job that git ignores, which the lab then shows to its owner alone."""

from __future__ import annotations

import os
import posixpath
from collections import Counter
from collections.abc import Iterable
from typing import TYPE_CHECKING

from hostd.errors import InvalidError
from hostd.sdk.submission.ignore_rules import IgnoreRules
from hostd.sdk.transfer.outer_links import repository_of

if TYPE_CHECKING:
    from hostd.sdk.source import Entry
    from hostd.sdk.submission.job_directory import JobFiles
    from hostd.sdk.submission.job_script import Warn

PATHS_MAX = 1_000
"""The same figure as ``IGNORED_PATHS_MAX`` in ``hostd/model/jobs.py``."""


def ignored_by_git(files: JobFiles, warn: Warn, attached: Iterable[Entry] = ()) -> list[str]:
    """Return the topmost paths in the container whose files git ignores on this machine.

    A file that came through a link counts if git ignores the link or its target.
    """
    entries = sorted([*files.entries(), *attached], key=lambda each: each.remote)
    if not (files.has_met_git or (entries and repository_of(os.path.realpath(files.root)))):
        return []  # Git is not started where it has nothing to say.
    rules, real_directories = IgnoreRules(files.root, obeys_git=True), dict[str, str]()
    ignored: set[str] = set()
    inside: set[str] = set()
    try:
        for entry in entries:
            if posixpath.dirname(entry.remote) in inside:
                inside.add(entry.remote)
            elif entry.local and any(
                rules.is_ignored_by_git(each, is_directory=entry.kind == "dir")
                for each in _places(entry, real_directories, files.followed_links)
            ):
                ignored.add(entry.remote)
                inside.add(entry.remote)
    except InvalidError as error:
        warn(f"if you share the job, its readers get none of its code: {error.text}")
        ignored = {each.remote for each in entries if each.kind != "dir"}
    return _at_most(ignored)


def _places(entry: Entry, real_directories: dict[str, str], links: set[str]) -> list[str]:
    directory, name = os.path.split(os.path.normpath(entry.local))
    if name in (".", ".."):
        return []
    if directory not in real_directories:
        real_directories[directory] = os.path.realpath(directory)
    own = os.path.join(real_directories[directory], name)
    return [own, os.path.realpath(own)] if entry.remote in links else [own]


def _at_most(paths: set[str]) -> list[str]:
    """Replace the files of the fullest directories by those directories, which hides more."""
    while len(paths) > PATHS_MAX:
        counts = Counter(map(posixpath.dirname, paths))
        fullest = max(counts, key=lambda each: (counts[each], len(each)))
        paths = {each for each in paths if not each.startswith(f"{fullest}/")} | {fullest}
    return sorted(paths)
