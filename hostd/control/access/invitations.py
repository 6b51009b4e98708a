"""Invitations: a code that works once, and gives its holder a token that use renews.

An open invitation ends with the access of its inviter. The token does not, but it names them.
"""

from __future__ import annotations

import secrets
from collections import Counter

from hostd.clock import Clock
from hostd.control.access.new_names import giving_names
from hostd.control.access.renewal import PERIOD_US, limit_of
from hostd.control.access.standing import Standing, end_within
from hostd.control.access.users import check_name, new_token
from hostd.errors import AuthError, ConflictError, InvalidError
from hostd.ids import new_id
from hostd.model import Identity
from hostd.model.joining import InvitationInfo, InvitationRequest, Invitee
from hostd.store import Store
from hostd.store.access.joining import AcceptInvitation, Invite, NewInvitation, no_invitation
from hostd.store.access.lineage import SESSION_PREFIX
from hostd.store.users import UserRow, hash_of

CODE_PREFIX = "hostd_invite_"
"""``hostctl login`` tells an invitation from a token by this."""


async def invite(
    store: Store, clock: Clock, who: Identity, wanted: InvitationRequest, ca: str = ""
) -> list[InvitationInfo]:
    """Invite all of these people or none. An earlier invitation of each stops working.

    Args:
        ca: the fingerprint by which ``hostctl login`` recognises a lab with its own certificate.
    """
    query = f"?ca={ca}" if ca else ""
    users = {row.name: row for row in await store.users.all()}
    name, count = Counter(each.name for each in wanted.people).most_common(1)[0]
    if count > 1:
        raise InvalidError(f"{name} is listed {count} times", hint="name each person once")
    now_us = clock.wall_us()
    expires_at_us = end_within(who, now_us + round(wanted.valid_s * 1e6))
    made, people = [], []
    for person in wanted.people:
        user = users.get(person.name)
        _check(person, user)
        role = user.role if user else person.role or "user"
        ident, code = new_id("iv"), CODE_PREFIX + secrets.token_urlsafe(24)
        people.append(
            NewInvitation(
                id=ident,
                name=person.name,
                hash=hash_of(code),
                new_user_id=new_id("us"),
                new_role=role,
            )
        )
        # Browsers do not send what follows the "#", so no server's log and no preview has it.
        made.append(
            InvitationInfo(
                id=ident,
                user=person.name,
                role=role,
                expires_at_us=expires_at_us,
                code=code,
                path=f"/join{query}#{code}",
            )
        )
    makers = Standing.of(who, "admin").makers
    command = Invite(
        at_us=now_us,
        people=tuple(people),
        expires_at_us=expires_at_us,
        limit_us=limit_of(who),
        # People need days to accept, so signing out of the browser does not end the invitations.
        makers={maker: role for maker, role in makers if not maker.startswith(SESSION_PREFIX)},
    )
    async with giving_names(store, clock, [each.name for each in people]):
        is_invited = await store.propose(command)
    if not is_invited:
        raise AuthError(f"the access of {who.name} has ended")
    return made


def _check(person: Invitee, user: UserRow | None) -> None:
    if user is None:
        check_name(person.name, person.role or "user")
    elif user.is_disabled:
        raise ConflictError(
            f"user {user.name} is disabled, so nobody was invited",
            hint=f"hostctl user change {user.name} --enable",
        )
    elif person.role not in (None, user.role):
        raise ConflictError(
            f"user {user.name} exists with the role {user.role}, so nobody was invited",
            hint=f"leave the role out, or run hostctl user change {user.name} --role {person.role}",
        )


async def accept(store: Store, clock: Clock, code: str) -> str:
    """Use up an invitation, and return the new token.

    Raises:
        AuthError: it is not open.
    """
    code_hash = hash_of(code)
    # Anybody may send a code, so a wrong one must not reach the replicated log.
    if not await store.joining.is_invited(code_hash, clock.wall_us()):
        await store.barrier()  # This host may not have heard of it yet.
        if not await store.joining.is_invited(code_hash, clock.wall_us()):
            raise no_invitation()
    token = new_token()
    await store.propose(
        AcceptInvitation(
            at_us=clock.wall_us(),
            hash=code_hash,
            token_id=new_id("tk"),
            token_hash=hash_of(token),
            period_us=PERIOD_US,
        )
    )
    return token


def early_end_us(ends_at_us: int, now_us: int) -> int:
    """Return the end of a new token from one's own invitation if it is near, and otherwise 0."""
    # The token of an inviter who is still active may have been renewed a week ago.
    return ends_at_us if ends_at_us < now_us + 0.9 * PERIOD_US else 0
