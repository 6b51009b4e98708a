"""The files in the run directory from which any hostd-fs can serve a changing directory.

<run>/changing/<name>/version       the image that it shows; the daemon replaces this file
<run>/changing/<name>/directories   the paths of the directories that the kernel has looked up
<run>/changing/<name>/<inode>       a file that is open, with the content that its readers see
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

import msgspec

from hostd.fs.ownership import Owner
from hostd.fs.versions.patches import Patch
from hostd.ids import Digest, ImageId

TOP: Final = "changing"
"""This is the name in the run directory, and also in the mount of hostd-fs."""
VERSION: Final = "version"
DIRECTORIES: Final = "directories"


class Version(msgspec.Struct, frozen=True, kw_only=True):
    """What a directory shows. Without an image, it is empty."""

    image: ImageId | None = None
    index: Digest | None = None
    patches: tuple[Patch, ...] = ()
    owner: Owner | None = None
    """All files appear to belong to this account."""


def write(path: Path, value: object) -> None:
    """Replace a note, so that no reader sees a part of it."""
    fresh = path.with_suffix(".new")
    fresh.write_bytes(msgspec.msgpack.encode(value))
    fresh.replace(path)
