"""The cluster as an OpenID Connect issuer: tokens by which clouds know whose a container is.

They are JWTs signed with ES256. The key is derived from the cluster's secret key, so that every
host signs and publishes the same without a word between them.
"""

from __future__ import annotations

import hashlib
from typing import Any, Final

import jwt
from cryptography.hazmat.primitives.asymmetric import ec

from hostd.clock import Clock
from hostd.errors import ConfigError
from hostd.store.sealing import Sealer

AUDIENCE: Final = "hostd"
KEYS_PATH: Final = "/.well-known/jwks.json"
SKEW_S: Final = 60
"""Tokens are dated back by it: the clock of whoever checks them may be behind."""


def subject_of(environment: str, user: str) -> str:
    """Return the subject of a user's tokens. Work without an owner has only its environment.

    The user is part of the subject because the trust policy of an AWS role sees no custom claim.
    """
    return f"environment:{environment}" + (f":user:{user}" if user else "")


class Issuer:
    """Signs identity tokens. Every method raises ConfigError unless ``api.oidc_issuer`` is set."""

    def __init__(self, url: str, *, sealer: Sealer, clock: Clock) -> None:
        self.set_url(url)
        self._clock = clock
        # 255 bits are below the order of the curve.
        scalar = (int(sealer.sign("identity key"), 16) >> 1) + 1
        private = ec.derive_private_key(scalar, ec.SECP256R1())
        self._key = jwt.Key.load(private, "ES256")
        self._public = jwt.algorithms.ECAlgorithm.to_jwk(private.public_key(), as_dict=True)
        self._key_id = hashlib.sha256(self._public["x"].encode()).hexdigest()[:16]

    def set_url(self, url: str) -> None:
        """Issue tokens under this address from now on."""
        self._url = url.rstrip("/")

    async def token(self, subject: str, *, life_s: float) -> str:
        """Sign a token for a subject that ``subject_of`` has made."""
        now_s = self._clock.wall_us() // 1_000_000
        claims = {
            "iss": self._issuer(),
            "sub": subject,
            "aud": AUDIENCE,
            "iat": now_s - SKEW_S,
            "exp": now_s + int(life_s) + SKEW_S,
        }
        return jwt.encode(claims, self._key, "ES256", headers={"kid": self._key_id})

    def configuration(self) -> dict[str, Any]:
        """The document of OpenID Connect Discovery 1.0, section 3."""
        return {
            "issuer": self._issuer(),
            "jwks_uri": self._issuer() + KEYS_PATH,
            "response_types_supported": ["id_token"],
            "subject_types_supported": ["public"],
            "id_token_signing_alg_values_supported": ["ES256"],
            "claims_supported": ["iss", "sub", "aud", "iat", "exp"],
        }

    def keys(self) -> dict[str, Any]:
        """The public key as a JWK Set (RFC 7517)."""
        self._issuer()
        return {"keys": [{**self._public, "kid": self._key_id, "use": "sig", "alg": "ES256"}]}

    def _issuer(self) -> str:
        if not self._url:
            raise ConfigError(
                "this cluster issues no identity tokens: api.oidc_issuer is not set",
                hint="an admin sets it; docs/reference/sdk.md#roles-instead-of-keys says how",
            )
        return self._url
