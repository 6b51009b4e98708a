"""Names the hidden file that a download is writing, and removes those of killed downloads.

The name has the process and the machine, because several machines may share the directory.
"""

from __future__ import annotations

import hashlib
import os
import re
import socket
import time
from contextlib import suppress

ABANDONED_S = 24 * 3600
"""A part file that has not changed for this long is removed, whoever has made it."""
_NAME = r"\.hostd-([0-9]{1,9})@([0-9a-f]{8})\.part"


def own_name() -> str:
    """Return the name of this process's part file."""
    return f".hostd-{os.getpid()}@{_machine()}.part"


def sweep(directory: str) -> list[str]:
    """Remove the abandoned part files of a directory, and return the paths of the others."""
    left = []
    with suppress(OSError), os.scandir(directory) as entries:
        for each in entries:
            if each.name.startswith(".hostd-") and each.name.endswith(".part"):
                with suppress(OSError):  # It has just been finished, or it is another user's.
                    if _is_abandoned(each):
                        os.unlink(each.path)
                    else:
                        left.append(os.path.join(directory, each.name))
    return left


def _is_abandoned(entry: os.DirEntry[str]) -> bool:
    from hostd.sdk.platform.processes import is_running

    if (found := re.fullmatch(_NAME, entry.name)) is None:
        return False  # It is the beginning of a large file, from which a download can resume.
    if found[2] == _machine() and not is_running(int(found[1])):
        return True
    status = entry.stat(follow_symlinks=False)
    return time.time() - max(status.st_mtime, status.st_ctime) > ABANDONED_S


def _machine() -> str:
    return hashlib.sha256(socket.gethostname().encode(errors="replace")).hexdigest()[:8]
