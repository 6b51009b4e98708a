"""Finds the credentials that will expire soon, and notifies their owners."""

from __future__ import annotations

import datetime
from pathlib import Path

from cryptography import x509

from hostd.control.notify.notify_targets import targets_for
from hostd.model import Identity
from hostd.model.joining import Notice
from hostd.store import Store, UserTokenRow
from hostd.store.alerts import RaiseAlert
from hostd.store.notifications import Event

DAY_US = 86_400 * 1_000_000
WARN_US_MAX = 14 * DAY_US
WARNED_PART = 5
"""A short-lived credential is announced only in the last fifth of its life."""
SESSION_WARN_US = DAY_US
ALERT_QUIET_US = 7 * DAY_US


def _is_soon(life_us: int, ends_at_us: int, now_us: int) -> bool:
    return 0 < ends_at_us - now_us <= min(WARN_US_MAX, life_us // WARNED_PART)


def _when(at_us: int) -> str:
    return f"{datetime.datetime.fromtimestamp(at_us / 1e6, datetime.UTC):%Y-%m-%d at %H:%M} UTC"


async def token_notice(store: Store, row: UserTokenRow, now_us: int) -> Notice | None:
    """Return the warning about a token that expires soon, or None if it does not."""
    if not _is_soon(row.expires_at_us - row.created_at_us, row.expires_at_us, now_us):
        return None
    renewal = await store.joining.renewal(row.id, now_us)
    if renewal and not _is_soon(renewal.period_us, row.expires_at_us, now_us):
        return None
    if renewal and not _is_soon(renewal.period_us, renewal.renewed_end_us, now_us):
        hint = "any hostctl command that uses it renews it"
    else:
        hint = f"an admin can run hostctl token renew {row.id} on a host"
        if await store.joining.provider():
            hint = f"sign in again with hostctl login, or {hint}"
    text = f"your token {row.id} expires on {_when(row.expires_at_us)}"
    return Notice(id=row.id, text=text, hint=hint)


async def _expiring(store: Store, now_us: int) -> list[tuple[str, str, Notice]]:
    """Return the owner, the purpose and the warning of each stored credential that ends soon."""
    found = [
        (row.user, row.name, notice)
        for row in await store.users.tokens(now_us)
        if (notice := await token_notice(store, row, now_us))
    ]
    for each in await store.proxy_tokens.all():
        if _is_soon(each.expires_at_us - each.created_at_us, each.expires_at_us, now_us):
            text = f"your proxy auth token {each.id} expires on {_when(each.expires_at_us)}"
            hint = "make a new one; one that is made on a host never expires"
            found.append((each.user, each.name, Notice(id=each.id, text=text, hint=hint)))
    return found


async def notices_for(store: Store, who: Identity, now_us: int) -> list[Notice]:
    """Return what needs a person's attention: expiries, and for admins the people who wait."""
    found = [each for owner, _, each in await _expiring(store, now_us) if owner == who.name]
    if who.via == "browser" and who.ends_at_us - now_us <= SESSION_WARN_US:
        text = f"this browser is signed out on {_when(who.ends_at_us)}"
        found.append(Notice(id="session", text=text, hint="hostctl open signs it in again"))
    if who.role == "admin" and (count := len(await store.joining.requests())):
        text = f"{count} {'person waits' if count == 1 else 'people wait'} for an admin's approval"
        found.append(Notice(id="waiting", text=text, hint="hostctl user waiting lists them"))
    return found


def certificate_notices(path: str, now_us: int) -> list[Notice]:
    """Return a warning if the site's certificate expires soon. Blocks on the file system."""
    try:
        certificate = x509.load_pem_x509_certificate(Path(path).read_bytes())
    except OSError, ValueError:  # The host keeps its old certificate, and logs why.
        return []
    begins_at_us = round(certificate.not_valid_before_utc.timestamp() * 1e6)
    ends_at_us = round(certificate.not_valid_after_utc.timestamp() * 1e6)
    if not _is_soon(ends_at_us - begins_at_us, ends_at_us, now_us):
        return []
    text = f"this host's certificate expires on {_when(ends_at_us)}"
    return [Notice(id="certificate", text=text, hint=f"replace {path}; no restart is needed")]


async def notify_of_expiries(store: Store, now_us: int) -> None:
    """Queue a notification to the owner of each credential that ends soon, once a week at most."""
    for owner, purpose, notice in await _expiring(store, now_us):
        targets = targets_for("failed", (), await store.notifications.default_of(owner))
        if not targets:
            continue
        reason = f"{notice.text}; {notice.hint}"
        await store.propose(
            RaiseAlert(
                at_us=now_us,
                key=f"expiry {notice.id}",
                event=Event("failed", notice.id, purpose or notice.id, owner, reason, None, now_us),
                targets=tuple(each.text for each in targets),
                quiet_us=ALERT_QUIET_US,
            )
        )
