"""Lists the values of a configuration file, so that two versions can be compared. Pure.

Values stay text, and nothing is evaluated. So one reader serves YAML, TOML, INI, gin and Python.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from typing import Final

from blake3 import blake3

VALUE_CHARS_MAX: Final = 60
DEPTH_MAX: Final = 8
_SECTION = re.compile(r"\[+([\w. -]{1,80})\]+")
_ENTRY = re.compile(r"""(?:- )?["']?([\w./@-]{1,80})["']?(?:(?:: \w+)? *=|:(?= |$))(.*)""")
_COMMENT = re.compile(r"""("[^"]*"|'[^']*')|(?:^|\s)#.*|^;.*""")


def settings_in(text: str) -> dict[str, str]:
    """Return the values by names such as ``optimizer.lr``."""
    try:
        pairs = list(_of_json(json.loads(text), []))
    except ValueError, RecursionError:
        pairs = list(_of_lines(text))
    found: dict[str, list[str]] = {}
    for path, value in pairs:
        found.setdefault(_shortened(".".join(path)), []).append(value)
    return {name: _shortened(", ".join(values)) for name, values in found.items()}


def _of_json(value: object, path: list[str]) -> Iterator[tuple[list[str], str]]:
    if isinstance(value, dict) and len(path) < DEPTH_MAX:
        for key, inner in value.items():
            yield from _of_json(inner, [*path, key])
    else:
        yield path, value if isinstance(value, str) else json.dumps(value)


def _of_lines(text: str) -> Iterator[tuple[list[str], str]]:
    parents: list[tuple[int, str]] = []
    for line in text.splitlines():
        value = _COMMENT.sub(r"\1", line).strip()
        indent = len(line) - len(line.lstrip(" \t-"))
        if section := _SECTION.fullmatch(value):
            parents = [(-1, section[1])]
            continue
        if entry := _ENTRY.fullmatch(value):
            above = [each for each in parents[:DEPTH_MAX] if each[0] < indent]
            parents = [*above, (indent, entry[1])]
            value = entry[2]
        if value := value.removeprefix("- ").strip(" \t,\"'"):
            yield [name for _, name in parents], value


def _shortened(text: str) -> str:
    """Cut a long text so that different ones stay different."""
    data = text.encode(errors="replace")
    if len(text) <= VALUE_CHARS_MAX:
        return data.decode()
    return f"{data.decode()[: VALUE_CHARS_MAX - 8]}… {blake3(data).hexdigest(3)}"
