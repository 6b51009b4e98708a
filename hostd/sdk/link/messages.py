"""What the user is told about a lost link: one line for each outage, and what still runs."""

from __future__ import annotations

import math
import re
import sys
import threading
import time
from contextlib import suppress
from typing import TYPE_CHECKING

from hostd.errors import LinkLostError
from hostd.shared.units import spell_limit

if TYPE_CHECKING:
    from hostd.sdk.link.link import Link

SETTLING_S = 10.0
"""The client announces no loss for so long after a recovery, since a link may notice one late.

It announces a link that is still down after that time.
"""
_OWN_WORK = {
    r"stream": "this client's calls and temporary app",
    r"shell": "the shell or command",
    r"containers/[^/]+/exec": "the command",
    r"containers/[^/]+/ssh": "the SSH session",
    r"builds": "the build",
}
"""The work that ends with a request, by the request's path."""
_LASTING = "jobs, spawned calls, deployed apps and workspaces keep running"
_HINT = "check this machine's network; HOSTD_LINK_GRACE sets how long both sides wait"


class _Outages:
    """Finds out which of the many links of a process is the first to notice an outage."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._recovered_at_s = 0.0

    def is_new(self, link: Link) -> bool:
        with self._lock:
            is_settling = time.time() < self._recovered_at_s + SETTLING_S
            if is_settling or link.is_closed or link.heard_at_s < self._recovered_at_s:
                return False
            self._recovered_at_s = math.inf
            return True

    def end(self) -> None:
        with self._lock:
            self._recovered_at_s = min(self._recovered_at_s, time.time())


_outages = _Outages()


def announce_loss(link: Link) -> None:
    """Say that the link is lost, unless that has been said for this outage."""
    if _outages.is_new(link):
        grace = spell_limit(link.dialer.grace_s)
        _say(f"the link to {link.dialer.client.url} was lost; reconnecting for up to {grace}")


def note_recovery(link: Link | None = None) -> None:
    """Note that a host answers again. A link that was resumed at once is announced here."""
    if link is not None and link.address is not None:
        announce_loss(link)
    _outages.end()


def holds_work(link: Link) -> bool:
    """Return whether the host keeps work running for the sake of this link."""
    return bool(_own_work(link))


def say_not_told(link: Link) -> None:
    """Say that the host has not confirmed this process's exit."""
    grace = spell_limit(link.dialer.grace_s)
    _say(f"the host has not confirmed this exit; it ends {_own_work(link)} within {grace}")


def given_up(link: Link) -> LinkLostError:
    """Return the error of a link that has not come back."""
    text = f"the link to {link.dialer.client.url} failed"
    if link.down_s > link.dialer.grace_s:
        text += f" and did not come back in {spell_limit(link.dialer.grace_s)}"
        _outages.end()
    return LinkLostError(f"{text}: {_consequences(link, 'will end')}", hint=_HINT)


def came_too_late(link: Link, *, has_expired: bool) -> LinkLostError:
    """Return the error of a link that its host has forgotten during a long outage."""
    text = f"the link to {link.dialer.client.url} failed"
    if has_expired:
        text += f" for more than {spell_limit(link.dialer.grace_s)}"
    else:
        text += ", and the host dropped it meanwhile"
    return LinkLostError(f"{text}: {_consequences(link, 'has ended')}", hint=_HINT, is_back=True)


def _route(link: Link) -> str:
    return link.path.partition("?")[0].removeprefix("/api/v1/")


def _own_work(link: Link) -> str:
    return next((work for path, work in _OWN_WORK.items() if re.fullmatch(path, _route(link))), "")


def _consequences(link: Link, verb: str) -> str:
    if work := _own_work(link):
        return f"hostd {verb} {work}, but {_LASTING}"
    if found := re.fullmatch(r"jobs/([a-z]+-\w+)", _route(link)):
        return f"job {found[1]} keeps running, and hostctl attach follows it again"
    if found := re.match(r"sandboxes/(sb-\w+)", _route(link)):
        return f"sandbox {found[1]} keeps running until its timeout or the end of its app"
    return _LASTING


def _say(text: str) -> None:
    with suppress(OSError, ValueError, AttributeError):  # Standard error is closed or missing.
        # A terminal may be in raw mode, where a line feed does not return the cursor.
        sys.stderr.write(f"hostd: {text}" + ("\r\n" if sys.stderr.isatty() else "\n"))
        sys.stderr.flush()
