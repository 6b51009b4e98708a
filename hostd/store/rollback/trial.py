"""Tries the migration on a copy of a host's state, which may be in use. Nothing else is changed.

The installer of a new release runs this program with that release's Python, before anything
switches to it. So does the running daemon, for a release that is installed already::

    python -m hostd.store.rollback.trial DATA_DIR PRESENT_VERSION

The release before this one depends on the module's name, its arguments, and the lines that begin
with ``error:``.
"""

from __future__ import annotations

import fcntl
import sys
from pathlib import Path

from hostd import __version__
from hostd.errors import Error
from hostd.log import configure
from hostd.migrations.running_hosts import require_adoptable
from hostd.store import snapshot
from hostd.store.disk import Disk
from hostd.store.location import state_path
from hostd.store.rollback.copies import scratch_for_copy, unmigrated


def try_migration(data_dir: Path) -> None:
    """Migrate a copy of the state, open it as a daemon would, and delete it."""
    if unmigrated(data_dir) is None:
        return
    with scratch_for_copy(data_dir) as scratch:
        copy = Path(scratch, "state.db")
        snapshot.copy_state(state_path(data_dir), copy)
        snapshot.prepare_for_reading(copy)
        disk = Disk(copy, ballast_bytes=0)
        disk.open()
        disk.close()


def _has_daemon(data_dir: Path) -> bool:
    try:
        with (data_dir / "lock").open() as lock:
            fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except FileNotFoundError:
        return False
    except BlockingIOError:
        return True
    return False


def main(data_dir: Path, present_version: str) -> int:
    """Return 0 if this release can take the host over, and print the cause if it cannot."""
    configure("error")
    try:
        if _has_daemon(data_dir):
            require_adoptable(present_version)
        try_migration(data_dir)
    except Exception as error:  # noqa: BLE001 - The admin must hear of any failure, even a bug.
        cause = str(error) if isinstance(error, Error) else f"{type(error).__name__}: {error}"
        hint = f" ({error.hint})" if isinstance(error, Error) and error.hint else ""
        sys.stderr.write(f"error: the trial of hostd {__version__} failed: {cause}{hint}\n")
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1]), sys.argv[2]))
