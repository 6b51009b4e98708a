"""Translates the commands of earlier releases, which a log may hold without having applied them."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final

import msgspec

_WITHOUT_EFFECT: Final = frozenset(
    {
        # This raised the schema.
        "RaiseSchema",
        # These ended sandboxes without an attempt, all of which the step to schema 9 ends.
        "EndSandbox",
        "EndSandboxes",
        # These served the expiry of dicts' entries and of the files of earlier attempts.
        "NoteEntryRead",
        "DropUnusedEntries",
        "ExpireAttemptFiles",
    }
)


def _share_object(old: dict[str, Any]) -> dict[str, Any]:
    """A volume whose protection was to stay is shared for reading, which never gives too much."""
    if old["is_private"]:
        return {"kind": "Share", "subjects": [old["id"]], "grantees": [], "access": "none"}
    is_writable = old["id"].startswith("vo-") and old.get("is_protected") is False
    access = "change" if is_writable else "read"
    return {"kind": "Share", "subjects": [old["id"]], "grantees": ["*"], "access": access}


def _share_job(old: dict[str, Any]) -> dict[str, Any]:
    ends_all = not old["is_shared"] and "*" in old["user_ids"]
    return {
        "kind": "Share",
        "subjects": [old["job_id"]],
        "grantees": [] if ends_all else old["user_ids"],
        "access": "read" if old["is_shared"] else "none",
    }


def _write_secret(old: dict[str, Any]) -> dict[str, Any]:
    """The names of secrets had a suffix after a slash, if several people had the same one."""
    return {"name": old["name"].partition("/")[0], "is_shared": not old.get("is_private")}


def _without_stop_orders(field: str, old: dict[str, Any]) -> dict[str, Any]:
    """The list of volumes' writers had further events, which set and lifted fences."""
    return {field: [each for each in old[field] if each[1] in ("open", "ended", "lost", "closed")]}


def _skipped_fire(old: dict[str, Any]) -> dict[str, Any]:
    """Today's command finds the open run for which this one was skipped."""
    return {"kind": "RecordDueTimes", "due_at_us": [old["due_at_us"]]}


_TRANSLATIONS: Final[dict[str, Callable[[dict[str, Any]], dict[str, Any]]]] = {
    "ChangeWriters": partial(_without_stop_orders, "changes"),
    "RecordAttempts": partial(_without_stop_orders, "volume_writers"),
    "RecordFire": _skipped_fire,
    "ShareObject": _share_object,
    "ShareJob": _share_job,
    "WriteSecret": _write_secret,
}
"""Each function returns the fields that differ today. Decoding ignores those that are left over."""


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
    if kind in _TRANSLATIONS:
        old = msgspec.json.decode(data, type=dict[str, Any])
        try:
            return msgspec.json.encode(old | _TRANSLATIONS[kind](old))
        except KeyError as error:
            raise msgspec.DecodeError(f"this command {kind} lacks the field {error}") from None
    raise msgspec.DecodeError(f"no earlier release wrote a command {kind} in this form")


def translated_batch(value: bytes) -> bytes:
    """Return a batch of the log in etcd as the pair of its writer's schema and its content.

    Releases up to 0.7.0 stored the content alone, as a msgpack map. They cannot read the pair,
    which keeps them from following or leading a lab that has been upgraded.
    """
    is_map = value[:1] == b"\x85"  # The map has five fields.
    return msgspec.msgpack.encode((8, msgspec.Raw(value))) if is_map else value
