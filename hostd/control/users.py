"""Users, their tokens, and proxy auth tokens."""

from __future__ import annotations

from hostd.control.services import Services
from hostd.model import TokenInfo, UserInfo
from hostd.store import (
    UserRow,
    UserTokenRow,
)

TOKEN_PREFIX = "hostd_"  # noqa: S105 - by which people and scanners for leaked secrets know them


async def _infos(services: Services) -> list[UserInfo]:
    tokens = [each.user_id for each in await services.store.users.tokens(services.clock.wall_us())]
    return [
        UserInfo(
            id=row.id,
            name=row.name,
            role=row.role,
            is_disabled=row.is_disabled,
            created_at_us=row.created_at_us,
            tokens=tokens.count(row.id),
        )
        for row in await services.store.users.all()
    ]


async def _info(services: Services, row: UserRow) -> UserInfo:
    return next(each for each in await _infos(services) if each.id == row.id)


def _token(row: UserTokenRow, token: str = "") -> TokenInfo:
    return TokenInfo(
        id=row.id,
        user=row.user,
        name=row.name,
        created_at_us=row.created_at_us,
        expires_at_us=row.expires_at_us,
        token=token,
    )
