"""The pool's task that looks at the file of every blob of a large index."""

from __future__ import annotations

import os
from collections.abc import Sequence
from struct import Struct
from typing import Final, NamedTuple

from hostd.fs.index import IndexReader
from hostd.fs.stamps import STAMP, stamp_of
from hostd.ids import hex_of

KEY: Final = Struct("32s")
STAMPED_KEY: Final = Struct(f"32s{STAMP.size}s")


class Survey(NamedTuple):
    """The blobs' hashes are packed, so that the daemon does not unpickle a million objects."""

    present: bytearray
    """Records of the form ``STAMPED_KEY``."""
    absent: bytearray
    """Records of the form ``KEY``."""


def survey(directories: Sequence[str], index: int, checked_index: int | None = None) -> Survey:
    """Return the stamps of an index's blobs, apart from those that ``checked_index`` has too."""
    names = IndexReader.of_descriptor(index).digests()
    if checked_index is not None:
        checked = IndexReader.of_descriptor(checked_index).files_with_blobs()
        names.difference_update(name for name, _, _ in checked)
    found = Survey(bytearray(), bytearray())
    for digits in sorted(map(hex_of, names)):
        stamp = _stamp(directories, digits)
        if stamp is None:
            found.absent.extend(bytes.fromhex(digits))
        else:
            found.present.extend(bytes.fromhex(digits) + stamp)
    return found


def _stamp(directories: Sequence[str], digits: str) -> bytes | None:
    for each in directories:
        try:
            return stamp_of(os.stat(f"{each}/{digits[:2]}/{digits[2:]}"))
        except FileNotFoundError:
            continue
        except OSError:
            return bytes(STAMP.size)  # No blob has this stamp, so the daemon looks for itself.
    return None
