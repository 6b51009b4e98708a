"""The steps for the files of a data directory other than its state."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Final

from hostd.migrations import history, logs

STEPS: Final[tuple[Callable[[Path], None], ...]] = (history.migrate, logs.migrate)
"""In their order. Each recognises its old format by itself, and otherwise changes nothing."""


def migrate_directory(data_dir: Path) -> None:
    """Bring a data directory that no daemon is using to today's formats.

    Raises:
        StorageFullError: there is no space. A later call continues the work.
    """
    for step in STEPS:
        step(data_dir)
