"""Builds the image of a shell or a workspace from the options that it shares with submit."""

from __future__ import annotations

import sys
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar

import click

from hostd.cli.settings import Settings
from hostd.cli.units import plain

if TYPE_CHECKING:
    from hostd.sdk.image import Image
    from hostd.sdk.work_needs import WorkNeeds

Command = TypeVar("Command", bound=Callable[..., Any])


def options_of_submit(*flags: str) -> Callable[[Command], Command]:
    """Return a decorator that gives a command these options of submit."""
    from hostd.sdk.submission.job_options import OPTIONS

    def decorate(command: Command) -> Command:
        for each in reversed([each for each in OPTIONS if each.flag in flags]):
            command = click.option(
                f"--{each.flag}",
                is_flag=each.kind is bool or None,
                multiple=each.kind is list,
                metavar=each.metavar,
                help=each.help,
            )(command)
        return command

    return decorate


def tell(settings: Settings, kind: str, text: str) -> None:
    """Print a note or a warning."""
    if not settings.quiet:
        print(plain(f"{kind}: {text}"), file=sys.stderr)


def built(settings: Settings, image: Image, work: WorkNeeds | None = None) -> str:
    """Build an image of an ``Environment`` while showing the progress, and return its id."""
    from hostd.cli.progress import progress
    from hostd.sdk.projects.building import build
    from hostd.sdk.waiting import finish

    shown, warnings = progress(settings), list[str]()
    with shown.shown():
        image_id = finish(build(settings.client(), image, shown, warnings.append, work=work))
    for text in warnings:
        tell(settings, "warning", text)
    return image_id


def built_image(
    settings: Settings,
    base: Image | str | None,
    options: dict[str, Any],
    work: WorkNeeds | None = None,
) -> str:
    """Build the image for work that gets no files, and return its id."""
    from hostd.sdk.projects.environment import Environment

    options = {"image": base if isinstance(base, str) else None, **options}
    environment = Environment(options, None, partial(tell, settings, "warning"))
    return built(settings, environment.image(base, None), work)
