"""Reads the dependencies of conda's environment files with PyYAML, and replaces single entries.

An entry is replaced in the file's own text, so that comments and line numbers stay as they are.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from functools import lru_cache
from typing import Any, NamedTuple

from hostd.errors import InvalidError
from hostd.runner import libraries
from hostd.sdk.platform.files import shown_path


class Dependency(NamedTuple):
    """One entry below ``dependencies:``, for conda or for pip."""

    text: str
    is_for_pip: bool
    line_index: int
    start: int
    end: int
    """The file's text has the entry between these offsets, with its quotation marks."""
    needs_quotes: bool


@lru_cache(maxsize=16)
def dependencies(text: str, path: str) -> tuple[Dependency, ...]:
    """Return the entries of an environment file. conda's other kinds of files have none.

    Raises:
        InvalidError: the file is not valid YAML.
    """
    is_lock = re.search(r"(?m)^package:", text)  # conda-lock's files take seconds to parse.
    if is_lock or not re.search(r"(?m)(^|[{,])[ \"']*dependencies[ \"']*:(?!:)", text):
        return ()
    yaml = libraries.load("yaml")
    try:
        document = yaml.compose(text, yaml.SafeLoader)
    except yaml.MarkedYAMLError as error:
        place = f"{shown_path(path)}, line {error.problem_mark.line + 1}"
        raise InvalidError(f"{place}: not valid YAML: {error.problem}") from None
    except yaml.YAMLError as error:
        raise InvalidError(f"{shown_path(path)} is not valid YAML: {error}") from None
    found = []
    for of_conda in _lists(document, "dependencies"):
        found += _entries(of_conda, is_for_pip=False)
        for item in of_conda.value:
            for of_pip in _lists(item, "pip"):
                found += _entries(of_pip, is_for_pip=True)
    return tuple(found)


def _lists(node: Any, name: str) -> list[Any]:
    """Return the lists that a mapping has under a name."""
    pairs = node.value if node is not None and node.id == "mapping" else []
    return [value for key, value in pairs if key.value == name and value.id == "sequence"]


def _entries(sequence: Any, *, is_for_pip: bool) -> list[Dependency]:
    return [
        Dependency(
            text=node.value.strip(),
            is_for_pip=is_for_pip,
            line_index=node.start_mark.line,
            start=node.start_mark.index,
            end=node.end_mark.index,
            needs_quotes=bool(node.style or sequence.flow_style),
        )
        for node in sequence.value
        if node.id == "scalar" and node.value.strip()
    ]


def replaced(text: str, changes: Mapping[Dependency, str]) -> str:
    """Return the text of a file with other texts in the places of some of its entries."""
    for entry in sorted(changes, key=lambda each: each.start, reverse=True):
        if (new := changes[entry]) != entry.text:
            written = json.dumps(new, ensure_ascii=False) if entry.needs_quotes else new
            # A block scalar, which begins with | or >, includes the end of its last line.
            end = entry.start + len(text[entry.start : entry.end].rstrip())
            text = text[: entry.start] + written + text[end:]
    return text
