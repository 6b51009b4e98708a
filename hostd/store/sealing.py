"""Encryption of secrets: what the log, the tables, snapshots and backups hold cannot be read alone.

AES-256-GCM with one key for the cluster, in a file that only root reads (``secret-key`` in the data
directory). A sealed value is 12 random bytes and the ciphertext with its tag.
"""

from __future__ import annotations

import base64
import hmac
import json
import os
from collections.abc import Mapping
from typing import Final

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from hostd.errors import InvalidError

KEY_BYTES: Final = 32
NONCE_BYTES: Final = 12
PURPOSE: Final = b"hostd secret 1"
ORDER_PURPOSE: Final = b"hostd order 1"
"""Keeps the order of an attempt from being opened as somebody's secret."""
PREFIX: Final = "sealed:"
"""Of sealed variables as text, to tell them from an id."""


class Sealer:
    """Encrypts and decrypts environment variables."""

    def __init__(self, key_hex: str) -> None:
        key = bytes.fromhex(key_hex)
        assert len(key) == KEY_BYTES, len(key)
        self._cipher = AESGCM(key)
        self._signing_key = hmac.digest(key, b"hostd signature 1", "sha256")

    def sign(self, purpose: str, *parts: str) -> str:
        """A MAC that every host can check. Sealing would not do: anybody may have things sealed."""
        return hmac.digest(
            self._signing_key, json.dumps([purpose, *parts]).encode(), "sha256"
        ).hex()

    def seal(self, env: Mapping[str, str]) -> bytes:
        """The variables, encrypted; different each time."""
        return self.seal_bytes(msgspec.json.encode(env), PURPOSE)

    def seal_bytes(self, data: bytes, purpose: bytes) -> bytes:
        """Encrypt bytes that only ``open_bytes`` with the same purpose can read."""
        nonce = os.urandom(NONCE_BYTES)
        return nonce + self._cipher.encrypt(nonce, data, purpose)

    def open(self, sealed: bytes) -> dict[str, str]:
        """The variables again.

        Raises:
            InvalidError: they were not sealed with this cluster's key.
        """
        return msgspec.json.decode(self.open_bytes(sealed, PURPOSE), type=dict[str, str])

    def open_bytes(self, sealed: bytes, purpose: bytes) -> bytes:
        """Undo ``seal_bytes``, or raise InvalidError as ``open`` does."""
        try:
            return self._cipher.decrypt(sealed[:NONCE_BYTES], sealed[NONCE_BYTES:], purpose)
        except InvalidTag, ValueError:
            raise InvalidError(
                "a secret cannot be decrypted: it was made with another key",
                hint="every host needs the same secret-key in its data directory",
            ) from None

    def seal_text(self, env: Mapping[str, str]) -> str:
        """The same as text, for the specification of a function."""
        return PREFIX + base64.b64encode(self.seal(env)).decode()

    def open_text(self, text: str) -> dict[str, str]:
        """The reverse of ``seal_text``."""
        try:
            sealed = base64.b64decode(text.removeprefix(PREFIX), validate=True)
        except ValueError:
            raise InvalidError("a sealed secret is damaged") from None
        return self.open(sealed)
