"""Writable layers that could not be saved: they stay in ``data_dir/unsaved`` for an admin."""

from __future__ import annotations

import shutil
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from hostd.fs import RootFS


def keep_unsaved(root: RootFS, data_dir: Path) -> Path:
    """Move the layer of an unmounted root where no daemon sweeps; blocking. OSError."""
    place = data_dir / "unsaved" / root.name
    place.parent.mkdir(mode=0o700, exist_ok=True)
    shutil.move(root.upper, place)
    return place
