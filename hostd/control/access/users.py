"""Users, their tokens, and proxy auth tokens."""

from __future__ import annotations

import secrets
from collections import defaultdict
from dataclasses import dataclass

from msgspec.structs import replace

from hostd.clock import Clock
from hostd.control.access.new_names import giving_names, note_departure
from hostd.control.access.renewal import limit_of
from hostd.control.access.standing import (
    Standing,
    derive,
    end_within,
    issuer_for,
    untie_from_workspace,
)
from hostd.control.hosts.host_directories import HostDirectories
from hostd.control.objects.repeats import repeatable
from hostd.control.work.guards import WorkGuards
from hostd.errors import InvalidError, NotFoundError, PermissionDeniedError
from hostd.ids import new_id
from hostd.model import (
    DoctorCheck,
    Identity,
    ProxyTokenInfo,
    ProxyTokenRequest,
    Role,
    TokenInfo,
    TokenRequest,
    UserChange,
    UserInfo,
    UserRequest,
    may,
)
from hostd.model.users import RenewalRequest, UserState
from hostd.shared.names import ROOT_NAMES
from hostd.store import (
    AddUser,
    AddUserToken,
    ChangeUser,
    DeleteUser,
    DropUserToken,
    Store,
    UserTokenRow,
)
from hostd.store.access.joining import AllowRenewal
from hostd.store.access.unix_accounts import LinkUnixAccount
from hostd.store.proxy_tokens import AddProxyToken, DropProxyToken
from hostd.store.users import UserRow, hash_of

TOKEN_PREFIX = "hostd_"  # noqa: S105 - by which people and scanners for leaked secrets know them


@dataclass(frozen=True)
class Users:
    """Manages users, their tokens, and the tokens for web endpoints."""

    store: Store
    clock: Clock
    host_directories: HostDirectories
    guards: WorkGuards

    async def list_all(self) -> list[UserInfo]:
        """All users, by name."""
        tokens = defaultdict[str, list[UserTokenRow]](list)
        for token in await self.store.users.tokens(self.clock.wall_us()):
            tokens[token.user_id].append(token)
        links = await self.store.unix_accounts.links()
        invited = await self.store.joining.invited_until(self.clock.wall_us())
        provider = await self.store.joining.provider()
        at_provider = await self.store.joining.users_at(provider[0].issuer) if provider else set()

        def state_of(row: UserRow) -> UserState:
            if row.is_disabled:
                return "disabled"
            if row.id in invited:
                return "invited"
            return "active" if tokens[row.id] or row.id in at_provider else "no token"

        return [
            UserInfo(
                id=row.id,
                name=row.name,
                role=row.role,
                is_disabled=row.is_disabled,
                created_at_us=row.created_at_us,
                tokens=len(tokens[row.id]),
                unix=links.get(row.name, row.name),
                invited_until_us=invited.get(row.id, 0),
                state=state_of(row),
                invited_by=sorted({each.inviters[0] for each in tokens[row.id] if each.inviters}),
            )
            for row in await self.store.users.all()
        ]

    async def find(self, ref: str) -> UserInfo:
        """A user by id or name; NotFoundError."""
        row = await self.store.users.find(ref)
        return next(each for each in await self.list_all() if each.id == row.id)

    @repeatable
    async def add(self, request_id: str, wanted: UserRequest) -> UserInfo:
        """Add a user; AlreadyExistsError."""
        at_us, user_id, name, role = self.clock.wall_us(), new_id("us"), wanted.name, wanted.role
        check_name(name, role)
        info = UserInfo(
            id=user_id,
            name=name,
            role=role,
            is_disabled=False,
            created_at_us=at_us,
            tokens=0,
            unix=name,
            state="no token",
        )
        command = AddUser(at_us=at_us, id=user_id, name=name, role=role)
        names = [] if wanted.inherits else [name]
        link = (await self.store.unix_accounts.links()).get(name) if wanted.inherits else None
        async with giving_names(self.store, self.clock, names) as without_account:
            if without_account:
                note = (
                    f"{name} has no Unix account, because an earlier user had this name;"
                    f" hostctl user change {name} --unix ACCOUNT links one"
                )
                info = replace(info, unix="", notes=[note])
            elif link is not None:
                info = replace(info, unix=link)
            await self.store.propose_once(command, request_id, info)
        if link is not None:
            await self.store.propose(LinkUnixAccount(at_us=at_us, user_name=name, account=link))
        return info

    async def change(self, ref: str, wanted: UserChange) -> UserInfo:
        """Change a user's role, their Unix account, or whether they may come in."""
        user, at_us = await self.store.users.find(ref), self.clock.wall_us()
        notes = []
        if wanted.role is not None and user.role == "admin":
            check_name(user.name, wanted.role)
        if wanted.unix is not None:
            notes = await self.check_account(wanted.unix) if wanted.unix else []
            link = LinkUnixAccount(at_us=at_us, user_name=user.name, account=wanted.unix)
            await self.store.propose(link)
        await self.store.propose(
            ChangeUser(at_us=at_us, id=user.id, role=wanted.role, is_disabled=wanted.is_disabled)
        )
        return replace(await self.find(user.id), notes=notes)

    async def check_account(self, name: str) -> list[str]:
        """Refuse an account that is no person's, and return warnings about hosts that differ."""
        reports = await self.host_directories.account_reports(name)
        for host, each in sorted(reports.items()):
            if each.is_system:
                raise InvalidError(
                    f"{name} (uid {each.uid}) is a system account on host {host}",
                    hint="link a person's account; its uid is at least UID_MIN of /etc/login.defs",
                )
        uids = {each.uid for each in reports.values()} - {None}
        if not uids:
            raise NotFoundError(
                f"no host has a Unix account named {name}",
                hint=f"create it on the hosts first; getent passwd {name} must show it",
            )
        notes = []
        if lacking := sorted(host for host, each in reports.items() if each.uid is None):
            notes.append(
                f"{name} does not exist on {', '.join(lacking)}: work runs as nobody there"
            )
        if len(uids) > 1:
            notes.append(f"{name} has different uids on the hosts, and NFS needs the same on all")
        return notes

    @repeatable
    async def delete(self, request_id: str, ref: str) -> UserInfo:
        """Remove a user with all their tokens; what they made stays."""
        info = await self.find(ref)
        info = replace(info, notes=await self.guards.departure_notes(info.name))
        await note_departure(self.store, self.clock, info.name, info.unix)
        command = DeleteUser(at_us=self.clock.wall_us(), id=info.id)
        await self.store.propose_once(command, request_id, info)
        return info

    async def create_token(self, who: Identity, wanted: TokenRequest) -> TokenInfo:
        """Make a token: an admin for everybody, others for themselves.

        It ends with their access.
        """
        if not (wanted.user or who.user_id):
            raise InvalidError(
                f"{who.name} is no user of the cluster, so say whose token it shall be",
                hint="hostctl user add NAME, then hostctl token create --user NAME",
            )
        user = await self.store.users.find(wanted.user or who.user_id)
        is_all_of_them = user.id == who.user_id and may(who.role, user.role)
        if who.role != "admin" and not is_all_of_them:
            raise PermissionDeniedError(
                f"{who.name}, as {who.role}, may not make tokens of {user.name}"
            )
        if wanted.is_renewed and not wanted.valid_s:
            raise InvalidError("a token that never expires needs no renewal")
        token, token_id, issuer = new_token(), new_id("tk"), issuer_for(who, user.name)
        now_us = self.clock.wall_us()
        expires_at_us = end_within(
            who, now_us + round(wanted.valid_s * 1e6) if wanted.valid_s else 0
        )
        await self.store.propose(
            AddUserToken(
                at_us=now_us,
                id=token_id,
                user_id=user.id,
                name=wanted.name,
                hash=hash_of(token),
                expires_at_us=expires_at_us,
                issuer=issuer,
            )
        )
        await derive(
            self.store, self.clock, who, token_id, "viewer" if user.id == who.user_id else "admin"
        )
        row = UserTokenRow(
            token_id, user.id, user.name, wanted.name, now_us, expires_at_us, who.workspace, issuer
        )
        if wanted.is_renewed and wanted.valid_s:
            period_us = round(wanted.valid_s * 1e6)
            await self.store.propose(
                AllowRenewal(at_us=now_us, id=token_id, period_us=period_us, limit_us=limit_of(who))
            )
        return replace(token_info(row, token), is_renewed=wanted.is_renewed)

    async def renew_token(self, who: Identity, token_id: str, wanted: RenewalRequest) -> TokenInfo:
        """Renew a token, and let its use renew it. It then depends on nothing but its user."""
        if not Standing.of(who, "admin").is_lasting:
            raise PermissionDeniedError(
                "a renewed token could outlast your own access, so it is renewed only on a host",
                hint=f"run sudo hostctl token renew {token_id} on a host",
            )
        now_us, period_us = self.clock.wall_us(), round(wanted.valid_s * 1e6)
        await self.store.propose(
            AllowRenewal(at_us=now_us, id=token_id, period_us=period_us, is_independent=True)
        )
        await untie_from_workspace(self.store, self.clock, token_id)
        if (row := await self.store.users.token(token_id, now_us)) is None:
            raise NotFoundError(f"token {token_id} was revoked meanwhile")
        return replace(token_info(row), is_renewed=True)

    @repeatable
    async def revoke_token(self, request_id: str, who: Identity, token_id: str) -> None:
        """Revoke a token: an admin everybody's, others their own."""
        now_us = self.clock.wall_us()
        rows = await self.store.users.tokens(now_us)
        is_own = any(row.id == token_id and row.user_id == who.user_id for row in rows)
        if who.role != "admin" and not is_own:
            raise PermissionDeniedError("only an admin may revoke tokens of others")
        if who.role != "admin" and not may(who.role, (await self.find(who.user_id)).role):
            raise PermissionDeniedError(f"{who.name}, as {who.role}, may not revoke their tokens")
        await self.store.propose_once(DropUserToken(at_us=now_us, id=token_id), request_id)

    async def create_proxy_token(self, who: Identity, wanted: ProxyTokenRequest) -> ProxyTokenInfo:
        """Make a token for the web endpoints of some environments."""
        for environment in wanted.environments:
            await self.store.apps.check_environment(environment)
        key, secret = new_id("wk"), "ws-" + secrets.token_urlsafe(32)
        await self.store.propose(
            AddProxyToken(
                at_us=self.clock.wall_us(),
                id=key,
                environments=wanted.environments,
                name=wanted.name,
                user_id=who.user_id,
                hash=hash_of(secret),
            )
        )
        await derive(self.store, self.clock, who, key, "viewer")
        return replace(await self.store.proxy_tokens.find(key), secret=secret)

    @repeatable
    async def revoke_proxy_token(self, request_id: str, who: Identity, key: str) -> ProxyTokenInfo:
        """Revoke a proxy auth token: an admin everybody's, others their own."""
        token = await self.store.proxy_tokens.find(key)
        if who.role != "admin" and not (who.user_id and who.name == token.user):
            raise PermissionDeniedError("only an admin may revoke tokens of others")
        command = DropProxyToken(at_us=self.clock.wall_us(), id=token.id)
        await self.store.propose_once(command, request_id, token)
        return token

    async def findings(self) -> list[DoctorCheck]:
        """Return a warning for ``doctor`` about valid credentials that outlast their workspace."""
        if not (ids := await self.store.workspace_ties.untied_credentials(self.clock.wall_us())):
            return []
        return [
            DoctorCheck(
                id="workspace-tokens",
                status="warn",
                found=f"made in workspaces, and not tied to them: {', '.join(ids)}",
                why="they outlast the workspace, and the token with which it was started",
                fix="hostctl token revoke tk-…, or hostctl endpoint token revoke wk-…",
            )
        ]


def token_info(row: UserTokenRow, token: str = "") -> TokenInfo:
    """A token as the API shows it; its secret only when it is new."""
    return TokenInfo(
        id=row.id,
        user=row.user,
        name=row.name,
        created_at_us=row.created_at_us,
        expires_at_us=row.expires_at_us,
        token=token,
        workspace=row.workspace,
        issuer=row.issuer or next(iter(row.inviters), ""),
    )


def new_token() -> str:
    """Return the secret of a new token."""
    return TOKEN_PREFIX + secrets.token_urlsafe(32)


def check_name(name: str, role: Role) -> None:
    """Refuse a name that only an admin may have; InvalidError."""
    if name in ROOT_NAMES and role != "admin":
        raise InvalidError(
            f"{name} is the name under which a host's administrator works, so only an admin has it",
            hint="give this user another name",
        )
