"""The cluster's keys in a backup, sealed by a passphrase.

scrypt makes an X25519 key of the passphrase. The cluster keeps only the public half: it seals
unattended, and no host can open a backup, so a worker does not come by the keys of members. That
half is itself kept sealed, so whoever has only the backups cannot forge one.
"""

from __future__ import annotations

import hmac
import os
import unicodedata
from collections.abc import Mapping
from pathlib import Path

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.kdf.scrypt import Scrypt

from hostd.cloud.providers import credentials
from hostd.errors import AuthError
from hostd.peer.joining import CLOUD_CREDENTIALS, PKI, SHARED_BY_ALL
from hostd.peer.trust import CA_CERTIFICATE, CA_KEY

SCRYPT_COST = 2**17
"""With r=8 and p=1: 128 MiB. A part of the backups' format."""
KEY_BYTES = 32
NONCE = bytes(12)
"""Each AES key is used once."""
FILES = (*SHARED_BY_ALL, f"{PKI}/{CA_CERTIFICATE}", f"{PKI}/{CA_KEY}")


class PassphraseKey(msgspec.Struct, frozen=True):
    """What the cluster keeps in place of the passphrase."""

    salt: bytes
    public: bytes

    @classmethod
    def of(cls, passphrase: str) -> PassphraseKey:
        """With a new salt. Blocks for up to a second."""
        salt = os.urandom(16)
        return cls(salt, _private(passphrase, salt).public_key().public_bytes_raw())

    def seal(self, files: Mapping[str, str], backup: bytes) -> bytes:
        """The files, encrypted, and bound to the description of one backup."""
        once = X25519PrivateKey.generate()
        sender = once.public_key().public_bytes_raw()
        shared = once.exchange(X25519PublicKey.from_public_bytes(self.public))
        cipher = _cipher(shared, sender, self.public)
        return sender + cipher.encrypt(NONCE, msgspec.json.encode(files), backup)


def open_keys(passphrase: str, salt: bytes, sealed: bytes, backup: bytes) -> dict[str, str]:
    """The reverse of ``PassphraseKey.seal``; AuthError."""
    private, sender = _private(passphrase, salt), sealed[:KEY_BYTES]
    try:
        shared = private.exchange(X25519PublicKey.from_public_bytes(sender))
        cipher = _cipher(shared, sender, private.public_key().public_bytes_raw())
        text = cipher.decrypt(NONCE, sealed[KEY_BYTES:], backup)
    except InvalidTag, ValueError:
        raise AuthError(
            "the passphrase is wrong, or somebody has changed the backup",
            hint="a backup has the passphrase that was set when it was made",
        ) from None
    return msgspec.json.decode(text, type=dict[str, str])


def _private(passphrase: str, salt: bytes) -> X25519PrivateKey:
    text = unicodedata.normalize("NFC", passphrase).encode(errors="surrogateescape")
    key = Scrypt(salt, length=KEY_BYTES, n=SCRYPT_COST, r=8, p=1).derive(text)
    return X25519PrivateKey.from_private_bytes(key)


def _cipher(shared: bytes, sender: bytes, receiver: bytes) -> AESGCM:
    return AESGCM(hmac.digest(shared, b"hostd backup 1" + sender + receiver, "sha256"))


def read_keys(data_dir: Path) -> dict[str, str]:
    """The files that make a machine a member of this cluster, by their path in its data."""
    clouds = (data_dir / CLOUD_CREDENTIALS).glob(f"{credentials.PREFIX}-*")
    paths = (*(data_dir / name for name in FILES), *(each for each in clouds if not each.suffix))
    return {str(each.relative_to(data_dir)): each.read_text() for each in paths if each.exists()}
