"""What all records are made of: their base classes, the types of their fields, common limits."""

from __future__ import annotations

from typing import Annotated

import msgspec
from msgspec import Meta

PROTOCOL_VERSION = 1

# Limits that several sides must agree on.
INPUTS_OUTSTANDING_MAX = 1_000
"""Inputs of one call that may be sent and not yet answered (Modal's figure)."""

DigestText = Annotated[str, Meta(pattern=r"^(blake3|sha256):[0-9a-f]{64}$")]
Name = Annotated[str, Meta(pattern=r"^[A-Za-z0-9_][A-Za-z0-9_.-]{0,63}$")]
OwnedName = Annotated[str, Meta(pattern=r"^([^/\n]{1,80}/)?[A-Za-z0-9_][A-Za-z0-9_.-]{0,63}$")]
"""``NAME``, or ``OWNER/NAME`` for something of a colleague."""
AbsolutePath = Annotated[str, Meta(pattern=r"^/[^\0]*$", max_length=4096)]
CallbackURL = Annotated[str, Meta(pattern=r"^https?://[^/\s]\S*$", max_length=2048)]
EnvMap = dict[Annotated[str, Meta(pattern=r"^[A-Za-z_][A-Za-z0-9_]*$")], str]


class Record(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A record that comes from outside: unknown fields are errors."""


class Reply(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=False):
    """A record that goes out: clients must ignore fields they do not know."""


class Problem(msgspec.Struct, frozen=True, kw_only=True):
    """An error reply (RFC 9457, application/problem+json); more fields may follow by code."""

    type: str
    title: str
    status: int
    detail: str
    code: str
    hint: str | None = None
