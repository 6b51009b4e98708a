"""What a notification says, in the form of each kind of target."""

from __future__ import annotations

import html
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

import msgspec

from hostd.config import Config
from hostd.control.notify.mail import send_mail
from hostd.control.notify.notify_targets import Target
from hostd.control.notify.webhook import Webhooks
from hostd.jobs import hidden_crashes
from hostd.store.notifications import Event

VERBS = {
    "succeeded": "succeeded",
    "failed": "failed",
    "cancelled": "was cancelled",
    "preempted": "was preempted",
    "idle": "leaves a GPU unused",
    "unsaved": "has changes that were not saved",
    "trimmed": "has lost the files of earlier attempts",
    "late": "needs more time",
    "stuck": "may hang",
    "recovered": "has recovered",
}


@dataclass(frozen=True, slots=True)
class Message:
    """One notification."""

    subject: str
    text: str
    fields: Mapping[str, object]
    """What a webhook gets besides the text."""


def _subject(event: Event) -> str:
    """Return what an event is about. For tokens, users and hosts, only its id says that."""
    if event.job_id.startswith(("tk-", "wk-")):
        return "token"
    if event.job_id.startswith("us-"):
        return "user"
    return "host" if event.job_id.startswith(("ho-", "hg-")) else event.subject


def _verb(event: Event) -> str:
    special = {
        "host": "needs an administrator",
        "token": "expires soon",
        "user": "needs to make room",
    }
    if event.event == "succeeded" and hidden_crashes.MARK in event.reason:
        return "succeeded, but may have crashed"
    return special.get(_subject(event), VERBS[event.event])


def _line(event: Event) -> str:
    reason = " ".join(event.reason.split())
    what = f"{_subject(event).title()} {event.name} ({event.job_id})"
    return f"{what} {_verb(event)}" + (reason and f": {reason}")


def message_of(event: Event, hint: str = "") -> Message:
    """The message about one event, with the hint for a failure."""
    commands = {"job": "job show {}", "function": "explain {}", "backup": "backup list"}
    commands |= {"container": "events", "host": "doctor", "token": "token list"}
    commands |= {"volume": "volume conflicts {}", "workspace": "workspace show {}"}
    commands |= {"user": "disk --lab"}
    advice = hint and f"\nHint: {hint}"
    return Message(
        f"{_subject(event).title()} {event.name} {_verb(event)}",
        f"{_line(event)}{advice}\nhostctl {commands[_subject(event)].format(event.job_id)}",
        {**msgspec.structs.asdict(event), "subject": _subject(event)}
        | ({"hint": hint} if hint else {}),
    )


def digest_of(first: Sequence[Event], counts: Mapping[str, int]) -> Message:
    """One message about many events, which names the first ones."""
    what = " and ".join(sorted({f"{_subject(each)}s" for each in first}, reverse=True)).capitalize()
    subject = f"{what}: " + ", ".join(
        f"{counts[name]:,} {name}" for name in VERBS if name in counts
    )
    rest = sum(counts.values()) - len(first)
    more = [f"and {rest:,} more: hostctl job list --mine --all"] if rest > 0 else []
    return Message(subject, "\n".join([subject, *(f"{_line(e):.300}" for e in first), *more]), {})


def trial_for(owner: str) -> Message:
    """The message of ``hostctl notify test``."""
    text = f"Notifications about the jobs of {owner} arrive here."
    return Message("Test of notifications", text, {"event": "test", "owner": owner})


async def send(
    config: Config,
    webhooks: Webhooks,
    target: Target,
    message: Message,
    *,
    mail_within_s: float | None = None,
) -> str:
    """Why the target has not taken the message; empty when it has."""
    if target.kind == "mail":
        subject = f"[hostd] {message.subject}"
        return await send_mail(
            config.mail, target.address, subject, message.text, within_s=mail_within_s
        )
    # Slack reads <…> as mentions and links, and its own marks unless it is told not to.
    text = html.escape(message.text, quote=False)
    fields = {"mrkdwn": False} if target.kind == "slack" else message.fields
    return await webhooks.post(target.address, msgspec.json.encode({**fields, "text": text}), None)
