"""Refuses to send a pointer of Git LFS in the place of the file that it stands for."""

from __future__ import annotations

import os
import re
from collections.abc import Sequence

from hostd.errors import InvalidError
from hostd.sdk.submission.job_ignore import IGNORE_FILE, tracked_without_filter
from hostd.shared.terminal_text import plain

POINTER_BYTES = range(126, 146)
"""A pointer has three lines, of which only the size and the line ends vary in length."""
_POINTER = rb"version https://git-lfs\.github\.com/spec/v1\r?\noid sha256:[0-9a-f]{64}\r?\nsize \d+"


def is_pointer(path: str) -> bool:
    """Return whether a file of a size in ``POINTER_BYTES`` is a pointer."""
    with open(path, "rb") as file:
        return re.match(_POINTER, file.read(POINTER_BYTES.stop)) is not None


def refuse_pointers(root: str, paths: Sequence[str]) -> None:
    """Raise InvalidError for these pointers below a directory, unless a clone has them too."""
    plain_files = tracked_without_filter(root) if paths else frozenset()
    if not (found := sorted(set(paths) - plain_files)):
        return
    first = plain(os.path.normpath(os.path.join(root, found[0])))
    what = f"and {len(found) - 1:,} more are pointers" if found[1:] else "is a pointer"
    raise InvalidError(
        f"{first} {what} of Git LFS, without the content",
        hint=f"run git lfs install and git lfs pull, or list in {IGNORE_FILE} what is not needed",
    )
