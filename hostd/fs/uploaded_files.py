"""The pool's task that checks and stores the small files of an upload.

The module imports little, so that the task starts at once.
"""

from __future__ import annotations

import hashlib
import mmap
import os
from contextlib import suppress
from typing import NamedTuple

from blake3 import blake3

from hostd.fs.behind_program import Group, Written, write_group

Claim = tuple[str, int, int]
"""A claim holds the checksum that the client has stated, and where the file begins and ends."""


class Checked(NamedTuple):
    """The outcome of one task."""

    hashes: list[str]
    """The BLAKE3 of each file. If it ends early, the next file does not fit its checksum."""
    new: Group
    """The files whose blobs the task has written. The store had a file for each of the others."""
    written: Written


def check_and_store(
    claims: list[Claim], by_blake3: bool, stores: list[str], scratch: str, memory_fd: int
) -> Checked:
    """Hash the files in shared memory, and write the new ones into the first of the stores."""
    with suppress(FileNotFoundError):
        os.unlink(scratch)  # A killed process may have left it.
    hashes: list[str] = []
    new: dict[str, tuple[str, int, int]] = {}
    with mmap.mmap(memory_fd, 0, prot=mmap.PROT_READ) as mapped, memoryview(mapped) as memory:
        for claimed, begin, end in claims:
            with memory[begin:end] as content:
                text = blake3(content).hexdigest()
                found = text if by_blake3 else hashlib.sha256(content).hexdigest()
            if claimed != f"{'blake3' if by_blake3 else 'sha256'}:{found}":
                return Checked(hashes, [], [])
            hashes.append(text)
            if not any(os.access(f"{each}/{text[:2]}/{text[2:]}", os.F_OK) for each in stores):
                new[text] = text, begin, end
        group = list(new.values())
        return Checked(hashes, group, write_group(memory, group, stores[0], scratch))
