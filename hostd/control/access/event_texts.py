"""The words of the audit log: how values are written, what never enters, and who reads what."""

from __future__ import annotations

import re
from collections.abc import Mapping

from msgspec.structs import replace

from hostd.model.events import EventInfo

VALUE_CHARS_MAX = 300
HIDDEN = "***"
_CREDENTIAL = re.compile(
    r"hostd_(?:invite_[\w-]{32}|[\w-]{43})(?![\w-])"  # an invitation, or a user's token
    r"|hd_[0-9a-f]{40}"  # the hosts' own token
    r"|hw_ct-\w+"  # a workspace's token
    r"|ws-[\w-]{43}"  # the secret of a proxy auth token
    r"|hj1(?:\.[\w-]+){3}"  # a join token
    r"|(?<=://)[^\s/]+(?=@)"  # the login in an address
)


def without_credentials(text: str) -> str:
    """Mask credentials, such as a token that somebody has typed in the place of its id."""
    return _CREDENTIAL.sub(HIDDEN, text)


def spell_value(value: object) -> str:
    """Return an old or a new value as the audit log shows it."""
    match value:
        case bool():
            text = "on" if value else "off"
        case float():
            text = f"{value:.12g}"
        case Mapping():
            text = " ".join(f"{key}={each}" for key, each in sorted(value.items()))
        case list() | tuple():
            text = " ".join(map(spell_value, value))
        case set() | frozenset():
            text = " ".join(sorted(map(spell_value, value)))
        case _:
            text = "" if value is None else str(value)
    text = without_credentials(text) or "none"
    return text if len(text) <= VALUE_CHARS_MAX else text[: VALUE_CHARS_MAX - 1] + "…"


def as_read(event: EventInfo, *, with_private: bool) -> EventInfo:
    """Return a stored event as one reader gets it, whose text says all that they may know."""
    if with_private:
        return replace(event, text=event.private_text or event.text, private_text="")
    changes = [each for each in event.changes if not each.is_private]
    return replace(event, private_text="", changes=changes, request="")
