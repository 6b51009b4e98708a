"""Translates the commands of earlier releases, which a log may hold without having applied them."""

from __future__ import annotations

from typing import Final

import msgspec

_WITHOUT_EFFECT: Final = frozenset(
    {
        # This raised the schema.
        "RaiseSchema",
        # These ended sandboxes without an attempt, all of which the step to schema 9 ends.
        "EndSandbox",
        "EndSandboxes",
    }
)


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


def translated_batch(value: bytes) -> bytes:
    """Return a batch of the log in etcd as the pair of its writer's schema and its content.

    Releases up to 0.7.0 stored the content alone, as a msgpack map. They cannot read the pair,
    which keeps them from following or leading a lab that has been upgraded.
    """
    is_map = value[:1] == b"\x85"  # The map has five fields.
    return msgspec.msgpack.encode((8, msgspec.Raw(value))) if is_map else value
