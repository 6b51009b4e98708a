"""Decides whether a cached result of a project's step fits the project's files. Pure.

The client and the leader both look such results up, and must arrive at the same identities.
``hostd/sdk/projects/DESIGN.md`` describes the cache.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Callable, Iterable, Sequence

LOOKUPS_MAX = 50
"""A further look-up is needed only where a changed step has read further files."""


def digest_of(*facts: object) -> str:
    """Return a digest of values that JSON can hold."""
    return hashlib.sha256(json.dumps(facts, sort_keys=True).encode()).hexdigest()


def input_digests(
    paths: Sequence[str], entries: Iterable[str], file_digest: Callable[[str], str | None]
) -> dict[str, str]:
    """Return the present values for the ``inputs`` of a step's report.

    Args:
        entries: the paths of all files, directories and links of the project, from its root.
        file_digest: returns the digest of a regular file, and None for any other path.
    """
    found = dict.fromkeys(paths, "")
    names: dict[str, set[str]] = {}
    for path in paths:
        if (digest := file_digest(path)) is not None:
            found[path] = digest
        else:
            names[path] = set()
    for path in entries if names else ():
        while path:
            path, _, name = path.rpartition("/")
            if path in names:
                names[path].add(name)
    for path, listed in names.items():
        if listed:
            content = "\0".join(sorted(listed)).encode()
            found[path] = f"sha256:{hashlib.sha256(content).hexdigest()}"
    return found
