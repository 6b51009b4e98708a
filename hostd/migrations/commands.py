"""Translates the commands of earlier releases, which a log may hold without having applied them."""

from __future__ import annotations

from typing import Final

import msgspec

_WITHOUT_EFFECT: Final = frozenset({"RaiseSchema", "KeepRollbackContent", "ReleaseRollbackContent"})
"""With these, releases up to 0.7.0 raised the schema and kept the content of a rollback copy."""


class _Command(msgspec.Struct):
    kind: str


def translated(data: bytes) -> bytes | None:
    """Return today's encoding of a log entry that does not decode as one of today's commands.

    Returns:
        None if the command has no effect any more.

    Raises:
        msgspec.DecodeError: no earlier release had such a command.
    """
    kind = msgspec.json.decode(data, type=_Command).kind
    if kind in _WITHOUT_EFFECT:
        return None
    raise msgspec.DecodeError(f"no earlier release wrote a command {kind} in this form")
