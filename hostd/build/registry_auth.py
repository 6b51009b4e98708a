"""Signs in at a registry, and keeps its token fresh during a long transfer."""

from __future__ import annotations

import asyncio
import base64
import contextlib
import math
import re
import time
from typing import Any, Final
from urllib.parse import urlsplit

import aiohttp
import msgspec

from hostd.build.http import HTTPClient
from hostd.build.reference import Reference
from hostd.dockerconfig import REFRESHING_USER
from hostd.errors import AuthError, RegistryError

Credentials = tuple[str, str]
"""User and password."""
TOKEN_LIFE_S: Final = 60.0
"""Docker's token specification gives this lifetime to a token that states none."""
RENEWED_AFTER: Final = 0.8
"""A token is renewed after this part of its lifetime. Some registries refuse an expired token
without saying where a new one is to be had."""
_PARAMETER: Final = re.compile(r'(\w+)="([^"]*)"')


class RegistryAuth:
    """The ``Authorization`` header for one repository, which concurrent requests share."""

    def __init__(
        self, client: HTTPClient, reference: Reference, credentials: Credentials | None
    ) -> None:
        self._client = client
        self._reference = reference
        self._credentials = credentials
        self._headers: dict[str, str] = {}
        self._challenge: dict[str, str] = {}
        """The realm, service and scope from which the present token came."""
        self._renew_at_s = math.inf
        self._lock = asyncio.Lock()

    async def headers(self) -> dict[str, str]:
        """Return the headers for the next request, after renewing a token that expires soon."""
        async with self._lock:
            if time.monotonic() >= self._renew_at_s:
                self._renew_at_s = math.inf
                with contextlib.suppress(AuthError, RegistryError):  # The old one may still work.
                    await self._fetch_token(self._challenge)
            return self._headers

    async def answer_challenge(self, refusal: aiohttp.ClientResponse) -> bool:
        """Do what a status 401 asks for, and return whether another attempt may succeed.

        Raises:
            AuthError, RegistryError: the registry gives no token.
        """
        used = refusal.request_info.headers.get("Authorization")
        kind, _, rest = refusal.headers.get("WWW-Authenticate", "").partition(" ")
        async with self._lock:
            if self._headers.get("Authorization") != used:
                return True  # Another request was refused before this one, and has signed in.
            if kind.lower() == "basic" and self._credentials is not None:
                self._headers = self._basic()
            elif kind.lower() == "bearer" or self._challenge:
                await self._replace_token(dict(_PARAMETER.findall(rest)))
            return self._headers.get("Authorization") != used

    async def _replace_token(self, asked: dict[str, str]) -> None:
        """Prefer the realm that has given a token before.

        NVIDIA's registry answers an expired token with a realm that refuses anonymous clients.
        """
        if self._challenge and asked.get("realm") != self._challenge["realm"]:
            scope = {"scope": asked["scope"]} if "scope" in asked else {}
            try:
                await self._fetch_token(self._challenge | scope)
            except (AuthError, RegistryError) as error:
                if "realm" not in asked or error.fields.get("is_unavailable"):
                    raise
            else:
                return
        await self._fetch_token(asked)

    async def _fetch_token(self, challenge: dict[str, str]) -> None:
        realm, name = challenge.get("realm", ""), self._reference.registry
        if urlsplit(realm).scheme not in ("http", "https"):
            raise RegistryError(f"{name} asks for a token from {realm[:80]!r}")
        wanted = {key: challenge[key] for key in ("service", "scope") if key in challenge}
        if self._credentials is not None and self._credentials[0] == REFRESHING_USER:
            # This is the OAuth 2 form of the token specification. It refuses with status 400 too.
            form = {"grant_type": "refresh_token", "refresh_token": self._credentials[1]}
            form.update([*wanted.items(), ("client_id", "hostd")])
            refusals = {400, 401, 403}
            answer, data = await self._client.request("POST", realm, data=form)
        else:
            refusals = {401, 403}
            answer, data = await self._client.request(
                "GET", realm, params=wanted, headers=self._basic()
            )
        if answer.status in refusals:
            raise access_denied(self._reference)
        try:
            reply = msgspec.json.decode(data, type=dict[str, Any])
            token = reply.get("token") or reply["access_token"]
        except (msgspec.DecodeError, KeyError) as error:
            raise RegistryError(f"{name} gives no token: {error}") from error
        life_s = reply.get("expires_in")
        if not isinstance(life_s, int | float) or not 0 < life_s < 2**32:
            life_s = TOKEN_LIFE_S
        self._headers, self._challenge = {"Authorization": f"Bearer {token}"}, challenge
        self._renew_at_s = time.monotonic() + life_s * RENEWED_AFTER

    def _basic(self) -> dict[str, str]:
        if self._credentials is None:
            return {}
        pair = base64.b64encode(":".join(self._credentials).encode()).decode()
        return {"Authorization": f"Basic {pair}"}


def access_denied(reference: Reference) -> AuthError:
    """Return the error for a registry that refuses the credentials, or wants some."""
    return AuthError(
        f"{reference.registry} does not let us at {reference.path}",
        hint="pass credentials, or run docker login as the user who asks",
    )
