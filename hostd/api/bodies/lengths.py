"""Bounds the texts of a request that the daemon takes apart, above all its paths.

Each part of a path costs many times its length. The types cannot have these limits, because stored
rows may exceed them and are decoded with the same types.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise, starmap, takewhile
from operator import eq

import msgspec

from hostd.api.bodies.patterns import texts_in
from hostd.errors import InvalidError
from hostd.shared.limits import BODY_DIRECTORIES_MAX, PATH_CHARS_MAX, TEXT_CHARS_MAX

_PATHS = frozenset(
    ("path", "paths", "sub_path", "target", "directory", "workdir", "file", "key_prefix", "names")
)
_CONTENT = frozenset(("env", "secrets", "heredoc", "doc", "default", "parameters", "options"))
"""These fields are passed on whole, so the size of the body bounds their cost."""


def check_lengths(record: msgspec.Struct) -> None:
    """Raise InvalidError for an overlong text whose type has no limit, or too many directories."""
    paths: list[str] = []
    for field, kind, texts in texts_in(record):
        if field in _CONTENT:
            continue
        limit = kind.max_length or (PATH_CHARS_MAX if field in _PATHS else TEXT_CHARS_MAX)
        longest = max(texts, key=len, default="")
        if len(longest) > limit:
            raise InvalidError(
                f"{field} has a text of {len(longest):,} characters, and may have {limit:,}",
                hint=f"it begins with {longest[:40]!r}",
            )
        if field in _PATHS and field != "target":  # The target of a link makes no directories.
            paths += texts
    if _has_too_many_directories(paths):
        raise InvalidError(
            f"the paths of the request lead through more than {BODY_DIRECTORIES_MAX:,} directories",
            hint="send fewer files in one request",
        )


def _has_too_many_directories(paths: Sequence[str]) -> bool:
    if sum(path.count("/") for path in paths) <= BODY_DIRECTORIES_MAX:
        return False
    # In sorted order, a path's new directories are those that its predecessor does not have.
    count = 0
    for before, path in pairwise(["", *sorted({e.rpartition("/")[0] + "/" for e in paths})]):
        pairs = zip(before.split("/")[:-1], path.split("/")[:-1], strict=False)
        count += path.count("/") - len(list(takewhile(bool, starmap(eq, pairs))))
    return count > BODY_DIRECTORIES_MAX
