"""Asks a person at a terminal before a command changes something of a colleague."""

from __future__ import annotations

import sys

import click

from hostd.cli.settings import Settings, is_terminal
from hostd.cli.units import plain
from hostd.sdk.api import routes
from hostd.shared.names import is_colleagues


def can_ask(settings: Settings) -> bool:
    """Return whether a person is there to answer, and has not given ``--yes``."""
    return is_terminal(sys.stdin) and not settings.yes


def own_name(settings: Settings) -> str:
    """Return the name under which the cluster knows the person who runs the command."""
    return settings.api.call(routes.show_session())["name"]


def confirm_change(settings: Settings, kind: str, ref: str, *, name: str, owner: str) -> None:
    """Ask if a bare name has led to something of a colleague. Raises ``click.Abort`` on a no."""
    if can_ask(settings) and is_colleagues(ref, own_name(settings), name=name, owner=owner):
        verb = click.get_current_context().info_name
        question = f"The {kind} {name} belongs to {owner}. Go on with {verb}?"
        click.confirm(plain(question), abort=True, err=True)


def confirmed_job(settings: Settings, ref: str) -> str:
    """Return the job to change. At a terminal that is an id, so the answer holds for that job."""
    if not can_ask(settings):
        return ref
    job = settings.api.call(routes.show_job(ref))
    confirm_change(settings, "job", ref, name=job["name"], owner=job["owner"])
    return job["id"]


def confirm_image_deletion(settings: Settings, ref: str) -> str:
    """Ask before an image is deleted, naming its owners and users. Return the image to delete."""
    if not can_ask(settings):
        return ref
    image = settings.api.call(routes.show_image(ref))
    question = f"Delete image {ref}"
    if image["owners"]:
        question += f", which belongs to {' and '.join(image['owners'])}"
    if image["used_by"]:
        question += f" (used by {', '.join(image['used_by'])})"
    click.confirm(plain(f"{question}?"), abort=True, err=True)
    return image["id"]
