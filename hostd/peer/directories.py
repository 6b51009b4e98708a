"""The lock on a daemon's directories, and the secrets that it stores in them."""

from __future__ import annotations

import fcntl
import os
from collections.abc import Callable
from pathlib import Path

from hostd.errors import ConflictError
from hostd.peer.trust import write_secret


def lock_directory(path: Path) -> int:
    """Take the directory for this process; the lock ends with the process.

    Raises:
        ConflictError: another daemon has it.
    """
    path.mkdir(parents=True, exist_ok=True, mode=0o700)
    descriptor = os.open(path / "lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        os.close(descriptor)
        raise ConflictError(
            f"{path} is in use by another hostd", hint="hostd status shows the running daemon"
        ) from None
    return descriptor


def kept_secret(path: Path, make: Callable[[], str]) -> str:
    """The text in a file that only root reads; made on first use, and never half."""
    text = path.read_text().strip() if path.exists() else ""
    if not text:
        text = make()
        write_secret(path, text + "\n")
    return text
