"""Remembers facts about commits and files in the user's cache of packages."""

from __future__ import annotations

import contextlib
import hashlib
import json
import os
import tempfile
from pathlib import Path
from typing import Any

CACHE = Path("/run/hostd/cache")
"""Where ``hostd/build/attachments.py`` mounts the cache in a build step's container."""


class SourceError(Exception):
    """A source does not give what it is asked for."""


def _path(key: object) -> Path:
    return CACHE / f"source-{hashlib.sha256(json.dumps(key).encode()).hexdigest()}.json"


def read(key: object) -> Any:
    """Return what ``write`` has noted, or None."""
    try:
        return json.loads(_path(key).read_text())
    except (OSError, ValueError):
        return None


def write(key: object, value: object) -> None:
    """Note a value. Without a note, the next step only takes longer."""
    with contextlib.suppress(OSError):
        with tempfile.NamedTemporaryFile("w", dir=CACHE, delete=False) as file:
            json.dump(value, file)
        os.replace(file.name, _path(key))
