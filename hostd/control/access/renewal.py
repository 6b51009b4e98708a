"""Keeps laptops that are in use signed in, and warns the holder of a token that will expire.

A renewal moves the token's end in the state. Its secret stays the same, so clients of every
version are renewed, and revoking the token ends it as it ends any other.
"""

from __future__ import annotations

from typing import NamedTuple

from msgspec.structs import replace

from hostd.control.access.expiry import token_notice
from hostd.control.access.identities import Identities
from hostd.errors import Error
from hostd.log import get_logger
from hostd.model import Identity
from hostd.store.access.joining import RenewToken

log = get_logger(__name__)

PERIOD_US = 90 * 86_400 * 1_000_000
"""A laptop that is not used for this long has to sign in again."""
RENEWALS_PER_PERIOD = 100
"""A token in constant use costs the replicated log this many entries in one period."""
CHECK_EVERY_US = 60 * 1_000_000
RENEW_TIMEOUT_S = 2.0
"""The request waits for its renewal, and goes on without it when the cluster has no leader."""
CHECKED_MAX = 10_000


def limit_of(who: Identity) -> int:
    """Return the moment beyond which a token that ``who`` makes is not renewed; 0 for none.

    A token that is made with another token needs no such limit: it follows that token's end.
    """
    return who.ends_at_us if who.via == "browser" else 0


class _Checked(NamedTuple):
    ends_at_us: int
    again_at_us: int
    warning: str


class Renewals:
    """Checks each token that this host admits, about once a minute."""

    def __init__(self, identities: Identities) -> None:
        self._store, self._clock = identities.store, identities.clock
        self._checked: dict[str, _Checked] = {}

    async def note_use(self, who: Identity) -> tuple[Identity, str]:
        """Renew the token of ``who`` if that is due. Return who they are then, and any warning."""
        if not (who.ends_at_us and who.makers):
            return who, ""
        token_id, now_us = next(iter(who.makers)), self._clock.wall_us()
        known = self._checked.get(token_id)
        if known and known.ends_at_us == who.ends_at_us and now_us < known.again_at_us:
            return who, known.warning
        if len(self._checked) >= CHECKED_MAX:
            self._checked.clear()
        # This is noted before the first await, so that parallel requests do not all renew.
        again_at_us = now_us + min(CHECK_EVERY_US, (who.ends_at_us - now_us) // 10)
        self._checked[token_id] = _Checked(who.ends_at_us, again_at_us, "")
        await self._renew(token_id, who.ends_at_us, now_us)
        row = await self._store.users.token(token_id, now_us)
        if row is None:
            return who, ""
        notice = await token_notice(self._store, row, now_us)
        warning = f"{notice.text}; {notice.hint}" if notice else ""
        self._checked[token_id] = _Checked(row.expires_at_us, again_at_us, warning)
        return replace(who, ends_at_us=row.expires_at_us), warning

    async def _renew(self, token_id: str, ends_at_us: int, now_us: int) -> None:
        renewal = await self._store.joining.renewal(token_id, now_us)
        if renewal is None:
            return
        if renewal.renewed_end_us - ends_at_us <= renewal.period_us // RENEWALS_PER_PERIOD:
            return
        try:
            command = RenewToken(at_us=now_us, id=token_id)
            await self._store.propose(command, timeout_s=RENEW_TIMEOUT_S)
        except Error as error:
            log.warning("a token is renewed later", token=token_id, why=str(error))
