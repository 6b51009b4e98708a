"""Errors whose class differs under the name ``modal``."""

from __future__ import annotations

from hostd import errors


class NotFoundError(errors.NotFoundError, errors.ConflictError):
    """A sandbox has ended. Libraries tell that from other failures by the name of this class."""
