"""The files that conda and micromamba install from, read on the client.

These are environment files, lists of specifications, explicit lists of addresses, and the lock
files of conda-lock. ``conda_step.py`` interprets them in the build step.
"""

from __future__ import annotations

import os
import re

from hostd.errors import InvalidError
from hostd.sdk.projects import requirements
from hostd.sdk.source import Entry, one_file
from hostd.sdk.text_files import read_text

_PIP_INCLUDE = re.compile(
    r"(?P<start>\s*-\s+[\"']?(?:-r|-c|--requirement|--constraint)[\s=]*)(?:file:)?"
    r"(?P<path>[^\s\"'#]+)(?P<end>.*)"
)


def entries(local: str, remote: str) -> list[Entry]:
    """Return the file at this remote path, with the requirements files that its pip section names.

    Raises:
        InvalidError: a file cannot be read.
    """
    own = one_file(local, remote)
    included: list[Entry] = []
    lines = read_text(local).split("\n")
    for number, line in enumerate(lines):
        include = _PIP_INCLUDE.fullmatch(line)
        if include is None or "://" in line:
            continue
        path = os.path.join(os.path.dirname(local), include["path"])
        if os.path.isfile(path):
            place = f"{remote}.{number}.txt"
            included += requirements.entries(path, place)
            lines[number] = include["start"] + place + include["end"]
        elif not include["path"].startswith("/"):  # Otherwise the image may have it.
            raise InvalidError(f"{local}, line {number + 1}: {include['path']} is not there")
    return [own._replace(data="\n".join(lines).encode()), *included]
