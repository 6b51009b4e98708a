"""A requirements file of pip with the files that its ``-r`` and ``-c`` lines name."""

from __future__ import annotations

import os
import re

from hostd.errors import InvalidError
from hostd.sdk.source import Entry, one_file
from hostd.sdk.text_files import read_text

_INCLUDE = re.compile(
    r"\s*(?:(-[rc])\s*|(--requirement|--constraint)(?:=|\s+))(?P<path>\S.*?)(?:\s+#.*|\s*)"
)


def entries(local: str, remote: str) -> list[Entry]:
    """The file at this remote path, and beside it those that it includes.

    Raises:
        InvalidError: one cannot be read, or includes itself.
    """
    found: dict[str, Entry] = {}

    def add(path: str, above: tuple[str, ...]) -> str:
        real = os.path.realpath(path)
        if real in found:
            return found[real].remote
        entry = found[real] = one_file(path, f"{remote}.{len(found)}.txt" if found else remote)
        lines = read_text(path).split("\n")
        for number, line in enumerate(lines):
            include = _INCLUDE.fullmatch(line)
            if include is None or "://" in include["path"]:
                continue
            named = include["path"].strip("'\"")
            inner = os.path.join(os.path.dirname(path), named)
            where = f"{path}, line {number + 1}"
            if os.path.realpath(inner) in (*above, real):
                raise InvalidError(f"{where}: {named} includes itself")
            if os.path.isfile(inner):
                lines[number] = f"{include[1] or include[2]} {add(inner, (*above, real))}"
            elif not named.startswith("/"):  # Otherwise the image may have it.
                raise InvalidError(f"{where}: {named} is not there")
        found[real] = entry._replace(data="\n".join(lines).encode())
        return entry.remote

    add(local, ())
    return list(found.values())
