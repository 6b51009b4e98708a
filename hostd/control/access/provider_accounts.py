"""Decides which user an account at the lab's OpenID Connect provider is.

Accounts are known by issuer and subject alone. People may be able to choose their name and their
address at the provider, so these never select a user or a Unix account.
"""

from __future__ import annotations

import hashlib
import json
import re
from dataclasses import dataclass

from hostd.clock import Clock
from hostd.control.access.new_names import giving_names
from hostd.control.access.renewal import PERIOD_US
from hostd.control.access.users import Users, check_name, new_token
from hostd.errors import InvalidError, NotFoundError, PermissionDeniedError
from hostd.ids import new_id
from hostd.model import ROLES, Role, UserChange, UserInfo
from hostd.model.joining import AccessRequestInfo, Approval, ProviderSettings
from hostd.store import AddUserToken, ChangeUser, Store
from hostd.store.access.joining import (
    AllowRenewal,
    DropAccessRequest,
    LinkProviderAccount,
    RequestAccess,
    SetProvider,
    no_request,
)
from hostd.store.users import UserRow, hash_of


@dataclass(frozen=True, slots=True)
class Account:
    """What the provider has confirmed about somebody who has signed in."""

    issuer: str
    subject: str
    name: str
    email: str
    is_email_verified: bool
    groups: tuple[str, ...]

    @property
    def digest(self) -> str:
        """Return a text that only this account has."""
        return hashlib.sha256(json.dumps([self.issuer, self.subject]).encode()).hexdigest()

    @property
    def request_id(self) -> str:
        """Return the id under which this account waits for an admin."""
        return f"rq-{self.digest[:12]}"

    @property
    def user_name(self) -> str:
        """Return the name of the user that a group's member becomes.

        Work and secrets are owned by name, also by former users and by Unix users on a host. The
        end of this name cannot be chosen, so nobody can take one of theirs.
        """
        chosen = (self.name or self.email).partition("@")[0].lower()
        plain = re.sub(r"[^a-z0-9_.-]", "", chosen).lstrip("_.-")[:24]
        return f"{plain or 'user'}-{self.digest[:6]}"


async def user_of(
    store: Store, clock: Clock, settings: ProviderSettings, account: Account
) -> UserRow:
    """Return the user whom an account signs in as, after applying the roles of its groups.

    Raises:
        PermissionDeniedError: they must wait for an admin, or their user is disabled.
    """
    await store.barrier()  # An admin may have approved them a moment ago, on another host.
    roles = [settings.group_roles[each] for each in account.groups if each in settings.group_roles]
    role: Role | None = max(roles, key=ROLES.index) if roles else None
    linked = await store.joining.account(account.issuer, account.subject)
    if linked is None:
        if role is None:
            raise await _queue_request(store, clock, account)
        return await _add_member(store, clock, account, role)
    user_id, is_by_groups = linked
    try:
        user = await store.users.find(user_id)
    except NotFoundError:  # An admin has deleted them, which a group must not undo.
        raise await _queue_request(store, clock, account) from None
    if user.is_disabled:
        raise PermissionDeniedError(
            f"user {user.name} is disabled",
            hint=f"an admin can run hostctl user change {user.name} --enable",
        )
    if is_by_groups and role is None:
        await store.propose(ChangeUser(at_us=clock.wall_us(), id=user.id, is_disabled=True))
        await _queue_request(store, clock, account)
        raise PermissionDeniedError(
            f"user {user.name} is disabled, because no group gives them a role any more",
            hint=f"an admin can run hostctl user approve {account.request_id} NAME --existing",
        )
    if is_by_groups and role != user.role:
        await store.propose(ChangeUser(at_us=clock.wall_us(), id=user.id, role=role))
    return await store.users.find(user.id)


async def _add_member(store: Store, clock: Clock, account: Account, role: Role) -> UserRow:
    command = LinkProviderAccount(
        at_us=clock.wall_us(),
        issuer=account.issuer,
        subject=account.subject,
        request_id=account.request_id,
        user_id=new_id("us"),
        is_by_groups=True,
        new_name=account.user_name,
        new_role=role,
    )
    # Only this same account can have had the name before, so it may inherit.
    await store.propose(command)
    return await store.users.find(command.user_id)


async def _queue_request(store: Store, clock: Clock, account: Account) -> PermissionDeniedError:
    """Put an account on the waiting list, and return the refusal that says so."""
    request = AccessRequestInfo(
        id=account.request_id,
        issuer=account.issuer,
        subject=account.subject,
        name=account.name,
        email=account.email,
        is_email_verified=account.is_email_verified,
        asked_at_us=clock.wall_us(),
    )
    if all(each.id != request.id for each in await store.joining.requests()):
        await store.propose(RequestAccess(at_us=request.asked_at_us, request=request))
    return PermissionDeniedError(
        "you have signed in at the provider, and an admin of this lab must now approve you",
        hint=f"ask an admin to run hostctl user approve {request.id} NAME, then sign in again",
    )


async def approve(users: Users, request_id: str, wanted: Approval) -> UserInfo:
    """Let somebody in who waits, as a new user or as an existing one."""
    store = users.store
    request = next((e for e in await store.joining.requests() if e.id == request_id), None)
    if request is None:
        raise no_request(request_id)
    if wanted.is_existing and (wanted.role or wanted.unix is not None):
        raise InvalidError(
            "an existing user keeps their role and Unix account",
            hint=f"hostctl user change {wanted.name} changes them",
        )
    if wanted.unix:
        await users.check_account(wanted.unix)
    if wanted.is_existing:
        user_id = (await store.users.find(wanted.name)).id
    else:
        check_name(wanted.name, wanted.role or "user")
        user_id = new_id("us")
    before = await store.joining.account(request.issuer, request.subject)
    async with giving_names(store, users.clock, [wanted.name]):
        await store.propose(
            LinkProviderAccount(
                at_us=users.clock.wall_us(),
                issuer=request.issuer,
                subject=request.subject,
                request_id=request.id,
                user_id=user_id,
                is_by_groups=False,
                new_name="" if wanted.is_existing else wanted.name,
                new_role=wanted.role or "user",
            )
        )
    has_left_groups = before == (user_id, True)  # That is what disabled them.
    change = UserChange(unix=wanted.unix, is_disabled=False if has_left_groups else None)
    return await users.change(user_id, change)


async def reject(store: Store, clock: Clock, request_id: str) -> None:
    """Take somebody off the waiting list; NotFoundError."""
    await store.propose(DropAccessRequest(at_us=clock.wall_us(), id=request_id))


async def save_provider(
    store: Store, clock: Clock, settings: ProviderSettings | None, sealed_secret: bytes = b""
) -> None:
    """Replace the lab's provider, or remove it."""
    await store.propose(SetProvider(at_us=clock.wall_us(), settings=settings, secret=sealed_secret))


def end_of_sign_in(settings: ProviderSettings, now_us: int) -> int:
    """Return when somebody who signs in now must sign in again; 0 if they need not."""
    return now_us + round(settings.sign_in_s * 1e6) if settings.sign_in_s else 0


async def laptop_token(store: Store, clock: Clock, user: UserRow, limit_us: int) -> str:
    """Make a token that use renews, up to ``limit_us`` unless that is 0."""
    token, token_id, now_us = new_token(), new_id("tk"), clock.wall_us()
    await store.propose(
        AddUserToken(
            at_us=now_us,
            id=token_id,
            user_id=user.id,
            name="hostctl login",
            hash=hash_of(token),
            expires_at_us=min(filter(None, (now_us + PERIOD_US, limit_us))),
        )
    )
    renewal = AllowRenewal(at_us=now_us, id=token_id, period_us=PERIOD_US, limit_us=limit_us)
    await store.propose(renewal)
    return token
