"""Routes by which people join: invitations, and the lab's OpenID Connect provider."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

from aiohttp import web
from msgspec.structs import replace
from yarl import URL

from hostd.api.auth.admission import SIGN_INS, Who, warn
from hostd.api.auth.openid import OPENID, check_url, redirect_uris
from hostd.api.auth.sessions import Statement, check_own_page, identity_in
from hostd.api.route import reply, route
from hostd.api.routes.events import (
    add_to_event,
    note_about,
    note_change,
    note_differences,
    note_name,
    record_sign_in,
)
from hostd.api.routes.login import SESSION_LIFETIME_S, session_for, with_cookie
from hostd.clock import Clock
from hostd.config import Config
from hostd.control.access import invitations, provider_accounts
from hostd.control.access.expiry import certificate_notices, notices_for
from hostd.control.access.identities import Identities
from hostd.control.access.users import Users
from hostd.errors import AuthError, InvalidError, NotFoundError
from hostd.ids import new_id
from hostd.model import EventInfo, UserInfo
from hostd.model.events import FieldChange
from hostd.model.joining import (
    AcceptRequest,
    AccessRequestInfo,
    Approval,
    InvitationInfo,
    InvitationRequest,
    Notice,
    ProviderInfo,
    ProviderSettings,
    SignedIn,
    SignInAttempt,
    SignInFinish,
    SignInOptions,
    SignInStart,
)
from hostd.peer.people import PeopleTLS, is_beyond_loopback
from hostd.store import History, Sealer, Store

SECRET_PURPOSE = b"hostd openid client secret 1"


@asynccontextmanager
async def _signing_in(request: web.Request, means: str) -> AsyncIterator[None]:
    """Refuse the pages of other sites, and record a failure as every failed sign-in is."""
    if "Origin" in request.headers or "Sec-Fetch-Site" in request.headers:
        check_own_page(request)
    try:
        yield
    except AuthError:
        asked = f"{request.method} {request.path}"
        await request.app[SIGN_INS].refuse(request.remote or "", means, asked)
        raise


@route("POST /invitations", public=False, role="admin", event="invited {}")
async def invite_people(
    store: Store,
    clock: Clock,
    config: Config,
    tls: PeopleTLS,
    request: web.Request,
    who: Who,
    wanted: InvitationRequest,
) -> list[InvitationInfo]:
    """Invite people, each with a link that works once."""
    note_about(request, *(each.name for each in wanted.people))
    known = {row.name for row in await store.users.all()}
    ca = tls.ca_fingerprint if is_beyond_loopback(config.api.listen) else ""
    made = await invitations.invite(store, clock, who, wanted, ca)
    people = (f"{e.user} ({'existing' if e.user in known else 'new'} {e.role})" for e in made)
    note_name(request, ", ".join(people))
    return made


@route("POST /invitations/accept", public=False, reply=SignedIn, without_token=True, here=True)
async def accept_invitation(
    store: Store,
    clock: Clock,
    identities: Identities,
    history: History,
    request: web.Request,
    wanted: AcceptRequest,
) -> web.Response:
    """Accept an invitation: sign the browser in, and get a token for the laptop."""
    async with _signing_in(request, "an invitation"):
        token = await invitations.accept(store, clock, wanted.code.strip())
        session, who = await session_for(store, clock, identities, request, token)
    row = await store.users.token(next(iter(who.makers)), clock.wall_us())
    text = "accepted an invitation"
    if row is not None:
        note_about(request, *row.inviters[:1])
        text += f" from {row.inviters[0]}" if row.inviters else ""
        text += f", and got the token {row.id}"
    record_sign_in(clock, history, request, who, text)
    ends_at_us = invitations.early_end_us(session.standing.ends_at_us, clock.wall_us())
    signed_in = SignedIn(who=who, token=token, token_ends_at_us=ends_at_us)
    return with_cookie(reply(signed_in), request, clock, session)


@route("GET /session/notices", public=False, here=True)
async def list_notices(config: Config, store: Store, clock: Clock, who: Who) -> list[Notice]:
    """List the caller's credentials that expire soon, and for admins whether people wait."""
    found = await notices_for(store, who, clock.wall_us())
    if who.role == "admin" and (path := config.api.certificate):
        found += await asyncio.to_thread(certificate_notices, path, clock.wall_us())
    return found


async def _provider(store: Store) -> tuple[ProviderSettings, bytes]:
    if (found := await store.joining.provider()) is None:
        raise NotFoundError(
            "this lab has no OpenID Connect provider",
            hint="an admin can invite you (hostctl user invite) or set one (hostctl user provider)",
        )
    return found


@route("GET /sign-in/provider", public=False, role="admin")
async def show_provider(store: Store) -> ProviderInfo:
    """Show the lab's OpenID Connect provider."""
    settings, secret = await _provider(store)
    return ProviderInfo(
        settings=settings, has_secret=bool(secret), redirect_uris=redirect_uris(settings)
    )


@route("PUT /sign-in/provider", public=False, role="admin", event="set the sign-in provider")
async def set_provider(
    store: Store, clock: Clock, sealer: Sealer, request: web.Request, wanted: ProviderSettings
) -> ProviderInfo:
    """Set the lab's OpenID Connect provider, after checking that it answers."""
    check_url("the issuer", wanted.issuer)
    urls = [each.rstrip("/") for each in wanted.web_urls]
    for url in urls:
        check_url("an address of the web UI", url)
        if "/" in url.partition("://")[2]:
            raise InvalidError(f"{url} has a path, expected https://HOST:PORT")
    settings = replace(wanted, client_secret="", web_urls=urls)
    offered = (await request.app[OPENID].discover(settings)).scopes_supported
    # A provider need not list all its scopes, so this is no error.
    if offered and (unknown := [each for each in settings.scopes if each not in offered]):
        warn(
            request,
            f"the provider does not list the scope {', '.join(unknown)}, and may refuse every"
            f" sign-in: leave out --scope, or choose among {', '.join(offered)}",
        )
    secret = wanted.client_secret.encode()
    sealed = secret and sealer.seal_bytes(secret, SECRET_PURPOSE)
    before = await store.joining.provider()
    await provider_accounts.save_provider(store, clock, settings, sealed)
    note_differences(request, before[0] if before else None, settings, is_private=True)
    return await show_provider(store)


@route("DELETE /sign-in/provider", public=False, role="admin", event="removed the sign-in provider")
async def remove_provider(store: Store, clock: Clock, request: web.Request) -> ProviderInfo:
    """Remove the provider. Its users and their tokens stay."""
    before = await show_provider(store)
    await provider_accounts.save_provider(store, clock, None)
    note_change(request, "issuer", before.settings.issuer, None, is_private=True)
    return before


@route("GET /sign-in", public=False, without_token=True, here=True)
async def show_sign_in_options(store: Store) -> SignInOptions:
    """Say whether people can sign in at a provider."""
    if (found := await store.joining.provider()) is None:
        return SignInOptions()
    return SignInOptions(provider=URL(found[0].issuer).host or "", web_urls=found[0].web_urls)


@route("POST /sign-in/start", public=False, without_token=True, here=True)
async def start_sign_in(store: Store, request: web.Request, wanted: SignInStart) -> SignInAttempt:
    """Begin to sign in at the provider."""
    settings, _ = await _provider(store)
    return await request.app[OPENID].begin(settings, wanted.redirect_uri)


@route("POST /sign-in/finish", public=False, reply=SignedIn, without_token=True, here=True)
async def finish_sign_in(
    store: Store,
    clock: Clock,
    sealer: Sealer,
    identities: Identities,
    history: History,
    request: web.Request,
    given: SignInFinish,
) -> web.Response:
    """Finish signing in at the provider: a browser gets a session, a laptop a token."""
    settings, sealed = await _provider(store)
    secret = sealer.open_bytes(sealed, SECRET_PURPOSE).decode() if sealed else ""
    async with _signing_in(request, "the provider"):
        account = await request.app[OPENID].finish(settings, secret, given)
    async with _recording_changes_by_groups(store, clock, history, request, account):
        user = await provider_accounts.user_of(store, clock, settings, account)
    now_us = clock.wall_us()
    limit_us = provider_accounts.end_of_sign_in(settings, now_us)
    ends_at_us = min(filter(None, (now_us + SESSION_LIFETIME_S * 1_000_000, limit_us)))
    session = Statement("session", user.role, ends_at_us // 1_000_000, "", user.name, user.id)
    if given.wanted == "token":
        token = await provider_accounts.laptop_token(store, clock, user, limit_us)
        who = await identities.with_token(token)
    else:
        token, who = "", await identity_in(store, clock, identities, session)
    if who is None:
        raise AuthError(f"the access of {user.name} has ended")
    record_sign_in(clock, history, request, who, f"signed in at the provider as {user.role}")
    response = reply(SignedIn(who=who, token=token))
    return response if token else with_cookie(response, request, clock, session)


@asynccontextmanager
async def _recording_changes_by_groups(
    store: Store,
    clock: Clock,
    history: History,
    request: web.Request,
    account: provider_accounts.Account,
) -> AsyncIterator[None]:
    """Record that the groups at the provider have added or disabled a user, or changed a role."""

    async def role_now() -> tuple[str, str]:
        if linked := await store.joining.account(account.issuer, account.subject):
            with suppress(NotFoundError):  # The user has been deleted.
                user = await store.users.find(linked[0])
                return user.name, "disabled" if user.is_disabled else user.role
        return "", "none"

    _, old = await role_now()
    try:
        yield
    finally:
        name, new = await role_now()
        if new != old:
            event = EventInfo(
                id=new_id("ev"),
                at_us=clock.wall_us(),
                actor="hostd",
                action="Apply the groups of the sign-in provider",
                text=f"applied the provider's groups to user {name}: role from {old} to {new}",
                target=name,
                outcome="done",
                request=f"{request.method} {request.path}",
                changes=[FieldChange(field="role", old=old, new=new)],
            )
            history.record_event(event)


@route("GET /access-requests", public=False, role="admin")
async def list_access_requests(store: Store) -> list[AccessRequestInfo]:
    """List the people who have signed in at the provider and wait for an admin."""
    return await store.joining.requests()


@route("POST /access-requests/{id}/approve", public=False, role="admin", event="approved {}")
async def approve_access_request(
    users: Users, request: web.Request, request_id: str, wanted: Approval
) -> UserInfo:
    """Let somebody in who waits."""
    account = await _account_behind(users.store, request_id)
    user = await provider_accounts.approve(users, request_id, wanted)
    add_to_event(request, f" ({'existing' if wanted.is_existing else 'new'} {user.role})")
    add_to_event(request, account, is_private=True)
    return user


async def _account_behind(store: Store, request_id: str) -> str:
    """Return the words that name the account of somebody who waits, for an event."""
    found = (each for each in await store.joining.requests() if each.id == request_id)
    return next((f", who is {e.email or e.name} ({e.subject}) at the provider" for e in found), "")


@route("DELETE /access-requests/{id}", public=False, role="admin", event="rejected request {}")
async def reject_access_request(
    store: Store, clock: Clock, request: web.Request, request_id: str
) -> web.Response:
    """Take somebody off the waiting list."""
    add_to_event(request, await _account_behind(store, request_id), is_private=True)
    await provider_accounts.reject(store, clock, request_id)
    return reply({"id": request_id})
