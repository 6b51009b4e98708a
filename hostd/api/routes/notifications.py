"""Routes for the notifications of the user who asks: their default, failures, and a test."""

from __future__ import annotations

import asyncio

from aiohttp import web

from hostd.api.auth.admission import owner_of
from hostd.api.route import body_of, route
from hostd.api.routes.events import note_change
from hostd.config import Config
from hostd.control.notify.notifier import Notifier, undelivered
from hostd.control.notify.notify_messages import send, trial_for
from hostd.control.notify.notify_targets import HINT, check_notify, targets_of
from hostd.control.notify.webhook import Webhooks
from hostd.errors import InvalidError
from hostd.model.notifications import NotifySettings, NotifyTargets, NotifyTrial
from hostd.store import Store

TRIAL_MAIL_S = 75.0
"""``hostctl notify test`` waits 90 s, and shall hear that the mail server is slow."""


@route("GET /notifications", public=False, role="user")
async def show_notifications(store: Store, request: web.Request) -> NotifySettings:
    """Show your default targets, and what has not reached you."""
    owner = owner_of(request)
    targets = await store.notifications.default_of(owner)
    return NotifySettings(targets=targets, failures=await undelivered(store, owner))


async def _texts_in(config: Config, request: web.Request) -> list[str]:
    texts = (await body_of(request, NotifyTargets)).targets
    check_notify(config, texts)
    for text in texts:
        if not targets_of([text]):
            raise InvalidError(f"{text!r} names no address", hint=HINT)
    return texts


@route("PUT /notifications", public=False, request=NotifyTargets, event="set where to be notified")
async def set_notifications(
    config: Config, store: Store, notifier: Notifier, request: web.Request
) -> NotifySettings:
    """Set where your jobs notify by default."""
    old = await store.notifications.default_of(owner_of(request))
    await notifier.set_default(owner_of(request), await _texts_in(config, request))
    new = await show_notifications(store, request)
    # The path of a webhook is its secret, which ``shown`` leaves out.
    shown = ([each.shown for each in targets_of(texts)] for texts in (old, new.targets))
    note_change(request, "targets", *shown, is_private=True)
    return new


@route(
    "POST /notifications/test",
    public=False,
    request=NotifyTargets,
    event="sent a test notification",
)
async def try_notifications(
    config: Config, store: Store, webhooks: Webhooks, request: web.Request
) -> list[NotifyTrial]:
    """Send a test notification.

    It goes to the targets in the body, or else to the caller's default.
    """
    owner = owner_of(request)
    texts = await _texts_in(config, request) or await store.notifications.default_of(owner)
    if not (targets := targets_of(texts)):
        raise InvalidError(f"{owner} has no default target", hint="hostctl notify set ADDRESS")
    failures = await asyncio.gather(
        *(
            send(config, webhooks, each, trial_for(owner), mail_within_s=TRIAL_MAIL_S)
            for each in targets
        )
    )
    pairs = zip(targets, failures, strict=True)
    return [NotifyTrial(target=each.shown, failure=why) for each, why in pairs]
