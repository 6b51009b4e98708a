"""Join tokens: ``hj1.<hash of the CA's key>.<token id>.<secret>``, in lower-case base32.

The first part lets a joining host check that it talks to the right cluster before it says anything
secret. The state keeps the id and the secret's hash; the token itself is shown once.
"""

from __future__ import annotations

import base64
import hashlib
import secrets
from dataclasses import dataclass

from hostd.errors import InvalidError

VERSION = "hj1"
ID_BYTES = 5
SECRET_BYTES = 20


@dataclass(frozen=True, slots=True, kw_only=True)
class JoinToken:
    """A token in parts."""

    ca_pin: bytes
    id: str
    secret: str

    @classmethod
    def new(cls, ca_pin: bytes) -> JoinToken:
        """Draw a token for the cluster whose CA has this key hash."""
        ident, secret = secrets.token_bytes(ID_BYTES), secrets.token_bytes(SECRET_BYTES)
        return cls(ca_pin=ca_pin, id=_text(ident), secret=_text(secret))

    @classmethod
    def parse(cls, text: str) -> JoinToken:
        """Read a token.

        Raises:
            InvalidError: it is not whole.
        """
        parts = text.strip().split(".")
        if len(parts) != 4 or parts[0] != VERSION:
            raise InvalidError(
                f"join token has {len(parts)} parts, expected {VERSION}.….….…",
                hint="copy the whole token; hostctl host token makes one",
            )
        try:
            pin = base64.b32decode(parts[1].upper() + "=" * (-len(parts[1]) % 8))
        except ValueError:
            pin = b""
        if len(pin) != hashlib.sha256().digest_size:
            raise InvalidError("join token is damaged: its first part is not a key hash")
        return cls(ca_pin=pin, id=parts[2], secret=parts[3])

    def __str__(self) -> str:
        return f"{VERSION}.{_text(self.ca_pin)}.{self.id}.{self.secret}"

    @property
    def secret_hash(self) -> str:
        """What the state keeps of the secret: 160 random bits need no slow hash."""
        return hashlib.sha256(self.secret.encode()).hexdigest()


def _text(data: bytes) -> str:
    return base64.b32encode(data).decode().rstrip("=").lower()
