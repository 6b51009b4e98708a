"""The keys of cloud accounts, in files that only root reads.

A file never changes: new keys get a new name, and the pool in the state says which is its own.
"""

from __future__ import annotations

import re
from collections.abc import Collection
from pathlib import Path
from threading import Lock

import msgspec

from hostd import ids
from hostd.errors import InvalidError
from hostd.model.cloud_setup import AccessKey, Credentials, ServiceAccount
from hostd.peer.joining import CLOUD_CREDENTIALS
from hostd.peer.trust import write_secret

PREFIX = "cc"
UNNAMED_KEPT_US = 600 * 1_000_000
"""A file is written before the state names it."""
_writing = Lock()


class CredentialFiles:
    """Those of one host. Blocking."""

    def __init__(self, data_dir: Path) -> None:
        self._directory = data_dir / CLOUD_CREDENTIALS

    def _path(self, name: str) -> Path:
        if not re.fullmatch(f"{PREFIX}-[0-9a-z]+", name):
            raise InvalidError(f"{name!r} is no name of a cloud's credentials")
        return self._directory / name

    def read(self, name: str) -> Credentials | None:
        """None: this host lacks the file, or it is damaged."""
        try:
            found: Credentials = msgspec.json.decode(
                self._path(name).read_bytes(), type=AccessKey | ServiceAccount
            )
        except FileNotFoundError, msgspec.DecodeError:
            return None
        return found

    def write(self, name: str, credentials: Credentials) -> None:
        """Keep them, whole and on disk."""
        self._directory.mkdir(mode=0o700, exist_ok=True)
        with _writing:
            write_secret(self._path(name), msgspec.json.encode(credentials).decode())

    def keep_only(self, names: Collection[str], now_us: int) -> None:
        """Delete the others, except those that the state may be about to name."""
        for path in self._directory.glob(f"{PREFIX}-*"):
            if path.name not in names and now_us - ids.made_at_us(path.name, 0) > UNNAMED_KEPT_US:
                path.unlink(missing_ok=True)
