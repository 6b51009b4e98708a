"""Names the symbolic links that lead out of a project, before what they lead to is sent.

A cloned project can have a link to ``~/.ssh``. So this warning goes to standard error whatever the
caller's options are: neither ``--quiet`` nor a filter of Python's warnings hides it.
"""

from __future__ import annotations

import os
import sys
from typing import TYPE_CHECKING

from hostd.sdk.transfer.walk import Found, lies_in
from hostd.shared.terminal_text import plain

if TYPE_CHECKING:
    from collections.abc import Iterator

NAMED_PER_DIRECTORY = 10
"""So many links to the files of one directory are named. A data set can have a million."""
_named: dict[str, set[str]] = {}
"""The links that this process has named, by the directory that they lead to or into."""


def announce_found(found: Found) -> None:
    """Name an entry of a walk, if it is a link that leaves the directories of that walk."""
    if not found.is_link:
        return
    target = found.real_path()
    if not any(lies_in(target, each) for each in found.ancestors()):
        _announce(os.path.abspath(found.local), target)


def announce_path(path: str) -> None:
    """Name the link by which a single file or the top of a walk lies outside its project."""
    absolute = os.path.join(os.getcwd(), path) if not os.path.isabs(path) else path
    links = [each for each in _upwards(absolute.rstrip(os.sep)) if os.path.islink(each)]
    for link in reversed(links):
        project = _project_of(link)
        if project is None and link != absolute:
            continue  # The machine's own links, such as /tmp on macOS, are in no project.
        target = os.path.realpath(link)
        if not lies_in(target, os.path.realpath(project or os.path.dirname(link))):
            _announce(os.path.normpath(link), target)


def _upwards(path: str) -> Iterator[str]:
    while path != os.path.dirname(path):
        yield path
        path = os.path.dirname(path)


def repository_of(directory: str) -> str | None:
    """Return the top of the nearest git repository that an absolute directory lies in."""
    tops = (each for each in _upwards(directory) if os.path.lexists(os.path.join(each, ".git")))
    return next(tops, None)


def _project_of(link: str) -> str | None:
    """Return the link's git repository, or else the current directory if the link lies in it."""
    here = os.getcwd()
    return repository_of(os.path.dirname(link)) or (here if lies_in(link, here) else None)


def _announce(link: str, target: str) -> None:
    directory = target if os.path.isdir(target) else os.path.dirname(target)
    named = _named.setdefault(directory, set())
    if link in named or len(named) > NAMED_PER_DIRECTORY:
        return
    named.add(link)
    if len(named) > NAMED_PER_DIRECTORY:
        text = f"more links lead to files in {directory}, and those are sent too"
    else:
        shown = link.removeprefix(os.path.join(os.getcwd(), ""))
        text = f"{shown} is a link that leads outside, to {target}; that content is sent"
    printable = os.fsencode(text).decode(errors="backslashreplace")
    sys.stderr.write(f"warning: {plain(printable)}\n")
