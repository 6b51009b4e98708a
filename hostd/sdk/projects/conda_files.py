"""The files that conda and micromamba install from, read on the client.

These are environment files, lists of specifications, explicit lists of addresses, and the lock
files of conda-lock. ``conda_step.py`` interprets them in the build step.
"""

from __future__ import annotations

import os
import re

from hostd.errors import InvalidError
from hostd.sdk.projects import environment_files, requirements
from hostd.sdk.source import Entry, one_file
from hostd.sdk.text_files import read_text

_PIP_INCLUDE = re.compile(
    r"(?P<start>(?:-r|-c|--requirement|--constraint)[\s=]*)(?:file:)?"
    r"(?P<path>[^\s\"'#]+)(?P<end>.*)"
)


def entries(local: str, remote: str) -> list[Entry]:
    """Return the file at this remote path, with the requirements files that its pip section names.

    Raises:
        InvalidError: a file cannot be read.
    """
    own = one_file(local, remote)
    included: list[Entry] = []
    changes: dict[environment_files.Dependency, str] = {}
    text = read_text(local)
    for entry in environment_files.dependencies(text, local):
        include = _PIP_INCLUDE.fullmatch(entry.text)
        if include is None or not entry.is_for_pip or "://" in entry.text:
            continue
        path, number = os.path.join(os.path.dirname(local), include["path"]), entry.line_index
        if os.path.isfile(path):
            # A list in brackets can have several entries on one line.
            earlier = sum(each.line_index == number for each in changes)
            place = f"{remote}.{number}{'_' * earlier}.txt"
            included += requirements.entries(path, place)
            changes[entry] = include["start"] + place + include["end"]
        elif not include["path"].startswith("/"):  # Otherwise the image may have it.
            raise InvalidError(f"{local}, line {number + 1}: {include['path']} is not there")
    return [own._replace(data=environment_files.replaced(text, changes).encode()), *included]
