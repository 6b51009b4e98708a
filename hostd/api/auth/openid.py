"""Signs people in at the lab's OpenID Connect provider, by the authorization code flow with PKCE.

Authlib builds the requests and checks the ID token's claims, and joserfc checks its signature. Both
are imported at the first sign-in. Nothing is stored between the two steps: the client keeps an
*attempt*, which every host can verify, and from which the nonce and the PKCE verifier are derived.
"""
# ruff: noqa: PLC0415

from __future__ import annotations

import base64
import hmac
import re
import secrets
import ssl
from typing import Any
from urllib.parse import quote

import aiohttp
import msgspec
from aiohttp import web

from hostd.clock import Clock
from hostd.control.access.provider_accounts import Account
from hostd.errors import AuthError, ConnectionError, InvalidError
from hostd.model.joining import ProviderSettings, SignInAttempt, SignInFinish
from hostd.store import Sealer

CALLBACK = "/login/callback"
LOOPBACK_CALLBACK = f"http://127.0.0.1:7909{CALLBACK}"
"""Where ``hostctl login`` listens unless it is given another port."""
SCOPES = ("openid", "profile", "email")
ALGORITHMS = ["RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512"]
"""Only public-key signatures count: never "none", and no MAC under the client's secret."""
ATTEMPT_S = 15 * 60
LEEWAY_S = 120
"""For the difference between the provider's clock and this host's."""
DISCOVERY_KEPT_US = 300 * 1_000_000
"""Anybody may begin a sign-in, and that must not make this host ask the provider each time."""
TIMEOUT_S = 10.0
ANSWER_BYTES_MAX = 2**20
CLAIM_CHARS_MAX = 255
_ON_LOOPBACK = r"http://(127\.0\.0\.1|localhost|\[::1\])(:\d{1,5})?"
_ADMINS_HINT = "an admin can check the settings with hostctl user provider show"


class _Discovery(msgspec.Struct, frozen=True):
    """The part of a provider's discovery document that is used here."""

    issuer: str
    authorization_endpoint: str
    token_endpoint: str
    jwks_uri: str
    userinfo_endpoint: str = ""
    scopes_supported: tuple[str, ...] | None = None
    token_endpoint_auth_methods_supported: tuple[str, ...] = ("client_secret_basic",)


class _Attempt(msgspec.Struct, frozen=True, array_like=True):
    state: str
    issuer: str
    redirect_uri: str
    ends_at_s: int


def check_url(what: str, url: str) -> None:
    """Refuse an address on whose way a secret could be read; InvalidError."""
    if not re.fullmatch(rf"(https://[^\s/?#@]+|{_ON_LOOPBACK})(/[!-~]*)?", url):
        raise InvalidError(f"{what} is {url[:200]!r}, expected an https:// URL")


def redirect_uris(settings: ProviderSettings) -> list[str]:
    """Return the addresses that the provider must allow."""
    return [LOOPBACK_CALLBACK, *(url + CALLBACK for url in settings.web_urls)]


class OpenID:
    """The provider's client on one host."""

    def __init__(self, sealer: Sealer, clock: Clock) -> None:
        self._sealer, self._clock = sealer, clock
        self._discovered: tuple[ProviderSettings, int, _Discovery] | None = None

    async def discover(self, settings: ProviderSettings) -> _Discovery:
        """Return the provider's endpoints.

        Raises:
            ConnectionError: it cannot be reached.
            InvalidError: it calls itself another issuer, or has an endpoint without TLS.
        """
        now_us, kept = self._clock.wall_us(), self._discovered
        if kept is not None and kept[0] == settings and now_us < kept[1]:
            return kept[2]
        url = settings.issuer.rstrip("/") + "/.well-known/openid-configuration"
        try:
            found = msgspec.convert(await _ask(settings, url), _Discovery)
        except (msgspec.ValidationError, AuthError) as error:
            hint = "give the issuer's URL, without /.well-known/openid-configuration"
            raise InvalidError(f"{url} is no discovery document: {error}", hint=hint) from None
        if found.issuer != settings.issuer:
            raise InvalidError(
                f"the provider calls itself {found.issuer[:200]!r}, not {settings.issuer!r}",
                hint="the issuer must be the same, letter for letter",
            )
        endpoints = found.authorization_endpoint, found.token_endpoint, found.jwks_uri
        for each in filter(None, (*endpoints, found.userinfo_endpoint)):
            check_url("an endpoint of the provider", each)
        self._discovered = settings, now_us + DISCOVERY_KEPT_US, found
        return found

    async def begin(self, settings: ProviderSettings, redirect_uri: str) -> SignInAttempt:
        """Return where to send the browser; InvalidError if it would come back elsewhere."""
        from authlib.oauth2.rfc6749.parameters import prepare_grant_uri
        from authlib.oauth2.rfc7636 import create_s256_code_challenge

        is_local = re.fullmatch(_ON_LOOPBACK + CALLBACK, redirect_uri)
        if not is_local and redirect_uri not in redirect_uris(settings):
            raise InvalidError(
                f"the provider may not send people back to {redirect_uri[:200]}",
                hint="an admin lists the web UI's addresses: hostctl user provider set --web-url",
            )
        provider, state = await self.discover(settings), secrets.token_urlsafe(24)
        url = prepare_grant_uri(
            provider.authorization_endpoint,
            settings.client_id,
            "code",
            redirect_uri=redirect_uri,
            scope=list(dict.fromkeys((*SCOPES, *settings.scopes))),
            state=state,
            nonce=self._sealer.sign("openid nonce", state),
            code_challenge=create_s256_code_challenge(self._sealer.sign("openid verifier", state)),
            code_challenge_method="S256",
        )
        attempt = _Attempt(state, settings.issuer, redirect_uri, self._now_s() + ATTEMPT_S)
        text = base64.urlsafe_b64encode(msgspec.json.encode(attempt)).decode()
        return SignInAttempt(url=url, attempt=f"{text}.{self._sealer.sign('openid attempt', text)}")

    async def finish(self, settings: ProviderSettings, secret: str, given: SignInFinish) -> Account:
        """Exchange the provider's code, and return the account that has signed in.

        Raises:
            AuthError: the answer does not belong to this attempt, or its ID token is not valid.
            ConnectionError: the provider cannot be reached.
        """
        attempt = self._open(settings, given)
        provider = await self.discover(settings)
        tokens = await self._exchange(settings, secret, provider, attempt, given.code)
        keys = await _ask(settings, provider.jwks_uri)
        claims = self._verify(settings, attempt, tokens, keys)
        needed = {"email", *([settings.groups_claim] if settings.group_roles else [])}
        if provider.userinfo_endpoint and not needed <= claims.keys():
            bearer = {"Authorization": f"Bearer {quote(str(tokens.get('access_token')), '+/=')}"}
            more = await _ask(settings, provider.userinfo_endpoint, headers=bearer)
            if more.get("sub") != claims["sub"]:
                raise AuthError("the provider's user information is about somebody else")
            claims = more | claims
        return _account(settings, claims)

    def _now_s(self) -> int:
        return self._clock.wall_us() // 1_000_000

    def _open(self, settings: ProviderSettings, given: SignInFinish) -> _Attempt:
        text, _, signature = given.attempt.partition(".")
        expected = self._sealer.sign("openid attempt", text)
        if not hmac.compare_digest(signature.encode(errors="replace"), expected.encode()):
            raise AuthError("this sign-in did not begin at this lab", hint="sign in again")
        attempt = msgspec.json.decode(base64.urlsafe_b64decode(text), type=_Attempt)
        if attempt.ends_at_s <= self._now_s():
            raise AuthError("this sign-in has taken over 15 minutes", hint="sign in again")
        if attempt.state != given.state:
            raise AuthError("the provider's answer has the state of another sign-in")
        if attempt.issuer != settings.issuer or given.iss not in (None, settings.issuer):
            raise AuthError("the answer comes from another issuer than the lab's provider")
        return attempt

    async def _exchange(
        self,
        settings: ProviderSettings,
        secret: str,
        provider: _Discovery,
        attempt: _Attempt,
        code: str,
    ) -> dict[str, Any]:
        from authlib.oauth2.auth import ClientAuth
        from authlib.oauth2.rfc6749.parameters import prepare_token_request

        body = prepare_token_request(
            "authorization_code",
            redirect_uri=attempt.redirect_uri,
            code=code,
            code_verifier=self._sealer.sign("openid verifier", attempt.state),
        )
        method = "client_secret_basic"
        if method not in provider.token_endpoint_auth_methods_supported:
            method = "client_secret_post"
        form = {"Content-Type": "application/x-www-form-urlencoded"}
        client = ClientAuth(settings.client_id, secret, method if secret else "none")
        url, headers, body = client.prepare("POST", provider.token_endpoint, form, body)
        return await _ask(settings, url, headers=dict(headers), body=body)

    def _verify(
        self, settings: ProviderSettings, attempt: _Attempt, tokens: dict[str, Any], keys: Any
    ) -> dict[str, Any]:
        from authlib.oidc.core import CodeIDToken
        from joserfc import jwt
        from joserfc.errors import JoseError
        from joserfc.jwk import KeySet
        from joserfc.jws import JWSRegistry

        # Providers add header fields of their own, which a strict check would refuse.
        registry = JWSRegistry(algorithms=ALGORITHMS, strict_check_header=False)
        options: dict[str, Any] = {
            "iss": {"essential": True, "value": settings.issuer},
            "aud": {"essential": True, "value": settings.client_id},
            "sub": {"essential": True},
        }
        parameters = {
            "client_id": settings.client_id,
            "nonce": self._sealer.sign("openid nonce", attempt.state),
            "access_token": tokens.get("access_token"),
        }
        try:
            text = str(tokens.get("id_token", ""))
            token = jwt.decode(text, KeySet.import_key_set(keys), registry=registry)
            claims = CodeIDToken(token.claims, token.header, options, parameters)
            claims.validate(now=self._now_s(), leeway=LEEWAY_S)
        except (JoseError, ValueError, KeyError, TypeError) as error:
            raise AuthError(
                f"the provider's ID token is refused: {_plain(str(error))}", hint=_ADMINS_HINT
            ) from None
        return dict(claims)


OPENID = web.AppKey("openid", OpenID)


def _plain(value: object) -> str:
    """Return a claim as text that is safe in a terminal; empty if it is not text."""
    text = value if isinstance(value, str) else ""
    return "".join(each for each in text[:CLAIM_CHARS_MAX] if each.isprintable())


def _account(settings: ProviderSettings, claims: dict[str, Any]) -> Account:
    if not claims["sub"] or _plain(claims["sub"]) != claims["sub"]:
        raise AuthError("the provider's ID token has no usable subject", hint=_ADMINS_HINT)
    given = claims.get(settings.groups_claim)
    elsewhere = claims.get("_claim_names")
    is_left_out = isinstance(elsewhere, dict) and settings.groups_claim in elsewhere
    if given is None and is_left_out and settings.group_roles:
        # Entra does this above 200 groups. To read it as "no groups" would disable the user.
        raise AuthError(
            "the provider has left your groups out of its answer, as it does when there are many",
            hint="an admin lets it send only the groups that are assigned to this application",
        )
    groups = given if isinstance(given, list) else [given]  # ADFS sends a single group as text.
    return Account(
        issuer=settings.issuer,
        subject=claims["sub"],
        name=_plain(claims.get("preferred_username") or claims.get("name")),
        email=_plain(claims.get("email")),
        is_email_verified=claims.get("email_verified") is True,
        groups=tuple(each for each in groups if isinstance(each, str)),
    )


async def _ask(
    settings: ProviderSettings,
    url: str,
    *,
    headers: dict[str, str] | None = None,
    body: str | None = None,
) -> dict[str, Any]:
    """Return the provider's JSON answer. Redirects are not followed, since secrets would go along.

    Raises:
        AuthError: it has refused the request.
        ConnectionError: it cannot be reached.
    """
    try:
        context = ssl.create_default_context(cadata=settings.ca_certificates or None)
    except ssl.SSLError, ValueError, TypeError:
        raise InvalidError("the provider's CA file holds no certificates in PEM format") from None
    timeout, content = aiohttp.ClientTimeout(total=TIMEOUT_S), b""
    try:
        async with (
            aiohttp.ClientSession(timeout=timeout, trust_env=url.startswith("https:")) as session,
            session.request(
                "GET" if body is None else "POST",
                url,
                data=body,
                headers={"Accept": "application/json", **(headers or {})},
                ssl=context,
                allow_redirects=False,
            ) as answer,
        ):
            while len(content) <= ANSWER_BYTES_MAX and (more := await answer.content.readany()):
                content += more
    except (aiohttp.ClientError, OSError, ValueError) as error:
        raise ConnectionError(
            f"the provider cannot be reached at {url}: {str(error) or 'it does not answer'}",
            hint=_ADMINS_HINT,
        ) from None
    try:
        found = msgspec.json.decode(content, type=dict[str, Any])
    except msgspec.DecodeError, UnicodeError, RecursionError:
        found = {"error": "it is not a JSON object"}
    if answer.status != web.HTTPOk.status_code or "error" in found:
        why = _plain(found.get("error_description") or found.get("error"))
        raise AuthError(
            f"the provider has answered with the status {answer.status}: {why}", hint=_ADMINS_HINT
        )
    return found
