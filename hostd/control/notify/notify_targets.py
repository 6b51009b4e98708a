"""The texts of ``--notify``: ``[EVENTS=]ADDRESS``, ``EVENTS`` alone, or ``none``."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Literal

from yarl import URL

from hostd.config import Config
from hostd.control.notify.webhook import is_allowed
from hostd.errors import InvalidError

_TROUBLES = frozenset(("failed", "recovered", "unsaved", "trimmed", "late", "stuck"))
EVENTS: Mapping[str, frozenset[str]] = {
    "end": _TROUBLES | {"succeeded", "cancelled"},
    "failure": _TROUBLES | {"idle"},
    "preemption": frozenset(("preempted", "idle")),
}
NONE = "none"
SLACK = "slack:"
HINT = (
    "write [EVENTS=]ADDRESS: a mail address, https://… or slack:https://…;"
    " EVENTS are end, failure and preemption, with commas"
)
_MAIL = re.compile(r"[\w%+'-][\w.%+'-]{0,63}@[A-Za-z0-9][A-Za-z0-9.-]{0,252}", re.ASCII)
_WITH_EVENTS = re.compile(r"([A-Za-z, ]+)(?:=(.+))?", re.DOTALL)


@dataclass(frozen=True, slots=True)
class Target:
    """Where notifications go."""

    kind: Literal["webhook", "slack", "mail"]
    address: str

    @classmethod
    def parse(cls, text: str) -> Target:
        """Read an address; InvalidError, which does not repeat a URL."""
        if _MAIL.fullmatch(mailbox := text.removeprefix("mailto:")):
            return cls("mail", mailbox)
        address = text.removeprefix(SLACK)
        if "://" not in address:
            raise InvalidError(f"--notify {text[:80]!r} is no address", hint=HINT, option="notify")
        try:
            url = URL(address)
            is_good = url.scheme in ("http", "https") and url.host and url.port
        except ValueError:
            is_good = False
        if not is_good or " " in address or not address.isprintable():
            raise InvalidError(
                "--notify has a URL that is not http(s)://HOST/…", hint=HINT, option="notify"
            )
        return cls("webhook" if address == text else "slack", address)

    @property
    def text(self) -> str:
        """What ``parse`` reads."""
        return SLACK + self.address if self.kind == "slack" else self.address

    @property
    def shown(self) -> str:
        """For messages: the rest of a URL is a secret."""
        return self.address if self.kind == "mail" else f"{self.kind} at {URL(self.address).host}"


def _parse(text: str) -> tuple[frozenset[str], Target | None]:
    """The events and the target; without one the user's default is meant."""
    events = EVENTS["end"] | EVENTS["preemption"]
    if (found := _WITH_EVENTS.fullmatch(text)) is None:
        return events, Target.parse(text)
    names = [name.strip().lower() for name in found[1].split(",")]
    if unknown := [name for name in names if name not in EVENTS]:
        raise InvalidError(
            f"--notify {unknown[0][:80]!r} is no event and no address", hint=HINT, option="notify"
        )
    events = frozenset(event for name in names for event in EVENTS[name])
    return events, Target.parse(found[2]) if found[2] else None


def targets_of(texts: Sequence[str]) -> list[Target]:
    """The targets that the texts name, each once."""
    found = (_parse(text)[1] for text in texts if text != NONE)
    return list(dict.fromkeys(target for target in found if target is not None))


def targets_for(event: str, texts: Sequence[str], default: Sequence[str]) -> list[Target]:
    """Who is told of an event: a job's own texts take the place of its owner's default."""
    found: list[Target] = []
    for events, target in (_parse(text) for text in texts or default if text != NONE):
        if event in events:
            found += targets_of(default) if target is None else [target]
    return list(dict.fromkeys(found))


def check_notify(config: Config, texts: Sequence[str]) -> None:
    """Refuse texts that are malformed, or name a target that cannot be reached; InvalidError."""
    if NONE in texts and len(set(texts)) > 1:
        raise InvalidError("--notify none cannot be given with another --notify", option="notify")
    for target in targets_of(texts):
        if target.kind == "mail":
            if not config.mail.server:
                raise InvalidError(
                    f"mail to {target.address} cannot be sent: this cluster knows no mail server",
                    hint="the administrator sets mail.server and mail.sender; a webhook needs none",
                )
            continue
        host = URL(target.address).host or ""
        address = "127.0.0.1" if host == "localhost" else host
        is_number = ":" in address or address.replace(".", "").isdigit()
        if is_number and not is_allowed(address, config.api.callback_networks, ()):
            raise InvalidError(
                f"webhooks may not go to {host}: it is no public IPv4 address",
                hint="the administrator opens private networks with api.callback_networks",
            )
