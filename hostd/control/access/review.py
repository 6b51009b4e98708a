"""Tells an admin what the end of somebody's access has meant for other people.

The people whom an admin has invited keep their access. That admin, or a thief of their token, may
have accepted an invitation themselves, so every such token is listed for review.
"""

from __future__ import annotations

from dataclasses import dataclass

from hostd.clock import Clock
from hostd.shared.units import spell_moment
from hostd.store import Store, UserTokenRow


@dataclass(frozen=True)
class Review:
    """Who could get in before a change."""

    store: Store
    clock: Clock
    tokens: list[UserTokenRow]
    invited: set[str]
    """The ids of the users with an open invitation."""

    @classmethod
    async def begin(cls, store: Store, clock: Clock) -> Review:
        """Remember the tokens and invitations that are valid now."""
        now_us = clock.wall_us()
        tokens, invited = (
            await store.users.tokens(now_us),
            await store.joining.invited_until(now_us),
        )
        return cls(store, clock, tokens, set(invited))

    async def kept_tokens(self, name: str, since_us: int) -> list[UserTokenRow]:
        """Return the valid tokens that this user's invitations have given since a time."""
        tokens = reversed(await self.store.users.tokens(self.clock.wall_us()))
        return [row for row in tokens if name in row.inviters and row.created_at_us >= since_us]

    async def notes(self, name: str, kept: list[UserTokenRow]) -> list[str]:
        """Return sentences about the kept tokens, and about what has ended with a user's access."""
        now = await Review.begin(self.store, self.clock)
        users = {row.id: row for row in await self.store.users.all()}
        notes = [
            f"review {row.user} ({users[row.user_id].role}), who keeps the token {row.id} from an"
            f" invitation by {' through '.join(_path(row, name))},"
            f" accepted {spell_moment(row.created_at_us / 1e6)}"
            for row in kept
            if row.user_id in users
        ]
        if notes:
            notes.append("hostctl token revoke ends such a token, and hostctl user delete its user")
        lost_invitation = self.invited - now.invited
        valid = {row.id for row in now.tokens}
        lost_token = {row.user_id for row in self.tokens if row.id not in valid}
        for ids, what in (
            (lost_invitation, "the open invitations of {} have ended"),
            (lost_token, f"the tokens that {name} has made for {{}} have ended"),
        ):
            if names := sorted(
                users[each].name for each in ids & users.keys() if users[each].name != name
            ):
                again = f"hostctl user invite {' '.join(names)} lets them in"
                notes.append(f"{what.format(', '.join(names))}; {again}")
        return notes


def _path(token: UserTokenRow, name: str) -> list[str]:
    """Return the user under review, and the token's own inviter if that is somebody else."""
    return list(dict.fromkeys((name, token.inviters[0])))
