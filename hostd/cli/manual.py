"""hostctl manual."""

from __future__ import annotations

import click

from hostd.cli.group import Command
from hostd.cli.output import print_record
from hostd.cli.settings import Settings


@click.command(cls=Command)
@click.argument("page", default="index")
@click.pass_obj
def command(settings: Settings, page: str) -> None:
    """Print a page of the manual.

    The text is Markdown. Without PAGE, the command prints the list of pages.
    hostctl manual coding-agents tells an agent how to run jobs. Each host also serves the manual,
    with a search, at /manual/ of its web UI.
    """
    from hostd.shared.manual import text_of

    text = text_of(page)
    if settings.output == "table":
        print(text, end="")
    else:
        print_record(settings, {"id": page, "text": text}, [])
