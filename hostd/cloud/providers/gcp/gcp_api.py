"""Calls to Google's REST APIs as one service account, and what their refusals mean.

Nothing of this host is used: no variable but the proxy's, no file of gcloud, no metadata server.
"""

from __future__ import annotations

import asyncio
import json
import urllib.request
from typing import Any

import aiohttp
import jwt

from hostd.clock import Clock, scaled
from hostd.cloud.providers.provider import CloudError, RefusalKind
from hostd.model.cloud import Pool
from hostd.model.cloud_setup import ServiceAccount
from hostd.shared.backoff import backoff_s

COMPUTE = "https://compute.googleapis.com"
RESOURCE_MANAGER = "https://cloudresourcemanager.googleapis.com"
SCOPE = "https://www.googleapis.com/auth/cloud-platform"
TIMEOUT_S = 30.0
TOKEN_S = 3_600
LOOK_S = 1.0
PAGES_MAX = 1_000

NOT_FOUND, EXISTS = "notFound", "alreadyExists"
_CAUSES = {404: NOT_FOUND, 409: EXISTS}
_KINDS: dict[RefusalKind, tuple[str, ...]] = {
    "no_capacity": (
        "ZONE_RESOURCE_POOL_EXHAUSTED",
        "ZONE_RESOURCE_POOL_EXHAUSTED_WITH_DETAILS",
        "RESOURCE_POOL_EXHAUSTED",
        "IP_SPACE_EXHAUSTED",
        "IP_SPACE_EXHAUSTED_WITH_DETAILS",
        "UNSUPPORTED_OPERATION",  # Preempted while it was made.
    ),
    "quota": ("QUOTA_EXCEEDED", "quotaExceeded"),
    "throttled": (
        "rateLimitExceeded",
        "userRateLimitExceeded",
        "RATE_LIMIT_EXCEEDED",
        "RESOURCE_OPERATION_RATE_EXCEEDED",
        "resourceNotReady",
    ),
}
QUOTA_HINT = "ask for more in Google's console, under IAM & Admin, Quotas"
POLICY_HINT = "give the service account the role that `hostctl cloud policy gcp` prints"
_KEY_HINT = (
    "is the key deleted, disabled or expired, or this host's clock wrong?"
    " `hostctl cloud set POOL --credentials` takes a new key"
)


def _refusal(status: int, code: str, words: str) -> CloudError:
    otherwise: RefusalKind = "setup" if 400 <= status < 500 and code else "unknown"
    kind = next((kind for kind, codes in _KINDS.items() if code in codes), otherwise)
    kind = "throttled" if status == 429 and kind in ("setup", "unknown") else kind
    hint = QUOTA_HINT if kind == "quota" else None
    if code == "accessNotConfigured":
        hint = "enable the API that it names in the project"
    elif kind == "setup":
        hint = {401: _KEY_HINT, 403: POLICY_HINT}.get(status)
    text = f"Google answered {code or status}: {words.rstrip('.')}"
    return CloudError(kind, text, hint=hint, cause=_CAUSES.get(status, code) if code else "")


def failure_of(operation: dict[str, Any]) -> CloudError | None:
    """Why an operation that is done has failed."""
    for error in operation.get("error", {}).get("errors", ()):
        status = operation.get("httpErrorStatusCode", 500)
        return _refusal(status, error["code"], error.get("message", ""))
    return None


def last(url: str) -> str:
    """The name in a resource's URL."""
    return url.rpartition("/")[2]


class Api:
    """One project's Compute Engine. Nothing is repeated: the caller knows what may be."""

    def __init__(self, pool: Pool, account: ServiceAccount, clock: Clock) -> None:
        self._pool, self._account, self._clock = pool, account, clock
        self._session: aiohttp.ClientSession | None = None
        self._token: str = ""
        self._token_until_us = 0

    async def _send(self, method: str, url: str, **options: Any) -> tuple[int, Any]:
        """The status and the document of the answer; None for one that is no JSON."""
        if self._session is None:
            self._session = aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=TIMEOUT_S))
        proxy = None if self._pool.endpoint_url else urllib.request.getproxies().get("https")
        try:
            async with self._session.request(
                method, url, proxy=proxy, allow_redirects=False, **options
            ) as answer:
                body = await answer.read()
        except (aiohttp.ClientError, OSError) as error:
            text = f"Google did not answer: {str(error) or f'nothing came in {TIMEOUT_S:g} s'}"
            raise CloudError("unknown", text, hint="can this host reach the cloud?") from None
        try:
            return answer.status, json.loads(body)
        except ValueError:
            return answer.status, None

    async def _bearer(self) -> str:
        if self._clock.monotonic_us() < self._token_until_us:
            return self._token
        account, now_s = self._account, self._clock.wall_us() // 1_000_000
        endpoint = self._pool.endpoint_url.rstrip("/")
        url = f"{endpoint}/token" if endpoint else account.token_uri
        claims = {"iss": account.email, "scope": SCOPE, "aud": account.token_uri}
        claims_of_time = {"iat": now_s, "exp": now_s + TOKEN_S}
        try:
            key = await asyncio.to_thread(jwt.Key.load, account.private_key, "RS256")
            signed = await asyncio.to_thread(jwt.encode, claims | claims_of_time, key, "RS256")
        except jwt.PyJWTError, ValueError, TypeError, AttributeError:
            raise CloudError(
                "setup",
                f"the private key of {account.email} is no RSA key",
                hint="make a new key of type JSON in Google's console, and give its file unchanged",
            ) from None
        form = {"grant_type": "urn:ietf:params:oauth:grant-type:jwt-bearer", "assertion": signed}
        status, said = await self._send("POST", url, data=form)
        if status in (400, 401, 403) and isinstance(said, dict):
            words = f"{said.get('error')}: {said.get('error_description', '')}".rstrip(".")
            text = f"Google refused the key of {account.email}: {words}"
            raise CloudError("setup", text, hint=_KEY_HINT)
        if status != 200:
            raise _refusal(status, "", "it gave no token")
        self._token = str(said["access_token"])
        self._token_until_us = self._clock.monotonic_us() + int(said["expires_in"]) * 500_000
        return self._token

    async def _call(self, method: str, url: str, body: Any, query: dict[str, str]) -> Any:
        may_renew = self._token_until_us > 0
        headers = {"Authorization": f"Bearer {await self._bearer()}"}
        status, said = await self._send(method, url, json=body, params=query, headers=headers)
        if status == 401:  # The token has ended early, or while this host was suspended.
            self._token_until_us = 0
            if may_renew:
                return await self._call(method, url, body, query)
        if status == 200:
            return said
        error = said.get("error", {}) if isinstance(said, dict) else {}
        reasons = (each.get("reason") for each in error.get("errors", ()))
        code = next(reasons, None) or error.get("status", "")
        raise _refusal(status, code, error.get("message", "an error without words"))

    async def call(self, method: str, path: str, body: Any = None, **query: str) -> dict[str, Any]:
        """One request. A path that does not begin with ``projects/`` is in the pool's project."""
        if not path.startswith("projects/"):
            path = f"projects/{self._pool.project}/{path}".rstrip("/")
        base = self._pool.endpoint_url.rstrip("/") or COMPUTE
        return dict(await self._call(method, f"{base}/compute/v1/{path}", body, query))

    async def find(self, path: str) -> dict[str, Any] | None:
        """A resource; None when there is none."""
        try:
            return await self.call("GET", path)
        except CloudError as error:
            if error.cause != NOT_FOUND:
                raise
            return None

    async def pages(self, path: str, **query: str) -> list[dict[str, Any]]:
        """All of a listing."""
        pages = []
        for _ in range(PAGES_MAX):
            pages.append(page := await self.call("GET", path, **query))
            # An empty list has no items, so an answer of something else would pass for one.
            if not page["kind"].endswith("List"):
                raise ValueError(page["kind"])
            if not page.get("nextPageToken"):
                return pages
            query["pageToken"] = page["nextPageToken"]
        raise CloudError("unknown", f"Google's list of {last(path)} does not end")

    async def granted(self, permissions: list[str]) -> list[str]:
        """Those of these that the account has in the project."""
        base = self._pool.endpoint_url.rstrip("/") or RESOURCE_MANAGER
        url = f"{base}/v1/projects/{self._pool.project}:testIamPermissions"
        answer = await self._call("POST", url, {"permissions": permissions}, {})
        return list(answer.get("permissions", ()))

    async def look(self, operation: dict[str, Any]) -> dict[str, Any]:
        """An operation as it is now."""
        scope = f"zones/{last(operation['zone'])}" if "zone" in operation else "global"
        return await self.call("GET", f"{scope}/operations/{operation['name']}")

    async def finish(self, operation: dict[str, Any], within_s: float) -> None:
        """Wait for an operation, and raise its failure.

        It goes on whether or not it can be looked at, so any other trouble is ``unknown``.
        """
        until_us = self._clock.monotonic_us() + within_s * 1e6
        why = f"Google's operation {operation['name']} is not done after {within_s:g} s"
        polls = 0
        while operation["status"] != "DONE":
            if self._clock.monotonic_us() > until_us:
                raise CloudError("unknown", why)
            polls += 1
            await asyncio.sleep(scaled(backoff_s(polls, LOOK_S / 16, LOOK_S)))
            try:
                operation = await self.look(operation)
            except CloudError as error:
                if error.kind == "setup":
                    raise CloudError("unknown", error.text, hint=error.hint) from None
        if failure := failure_of(operation):
            raise failure

    async def close(self) -> None:
        """Free its connections."""
        if self._session is not None:
            await self._session.close()
