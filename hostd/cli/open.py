"""hostctl open."""

from __future__ import annotations

import sys
from typing import Any
from urllib.parse import quote

import click

from hostd.cli.group import Command
from hostd.cli.output import print_record
from hostd.cli.settings import Settings, is_terminal
from hostd.errors import ConfigError

PAGES = {
    "ap-": "/apps/",
    "fc-": "/calls/",
    "bd-": "/builds/",
    "ct-": "/containers/",
    "im-": "/images/",
    "sb-": "/sandboxes/",
}
"""Prefix of an id to the page that shows it."""


@click.command(cls=Command)
@click.argument("ident", metavar="[ID]", default="")
@click.option(
    "--role",
    type=click.Choice(["viewer", "user", "operator", "admin"]),
    help="The most that the browser may be (all that you are).",
)
@click.option("--user", default="", metavar="NAME", help="Whom it signs in (you).")
@click.option("--print", "only_print", is_flag=True, help="Print the link, start no browser.")
@click.pass_obj
def command(settings: Settings, ident: str, role: str | None, user: str, only_print: bool) -> None:
    """Open the web UI, signed in, at an object. The link works once, for 15 minutes."""
    page = PAGES.get(ident[:3], "")
    if ident and not page:
        raise click.BadParameter(f"{ident} is no id of {', '.join(PAGES)}", param_hint="ID")
    link = settings.client().request("POST", "/api/v1/session/links", {"role": role, "user": user})
    path, _, code = link["path"].partition("#")
    url = f"{_address(settings)}{path}{'?next=' + quote(page + ident) if ident else ''}#{code}"
    if only_print and settings.output == "table":
        print(url)
        return
    print_record(
        settings, {"id": url, "url": url, "ends_at_us": link["ends_at_us"]}, [("open", url)]
    )
    if settings.output == "table" and is_terminal(sys.stdout):
        import webbrowser

        webbrowser.open(url)


def _address(settings: Settings) -> str:
    """Where a browser on this machine finds the host."""
    if url := settings.client().url:
        return url
    status: dict[str, Any] = settings.request("GET", "/api/v1/status")
    if not status["url"]:
        raise ConfigError(
            "the host listens on its socket only, where no browser can go",
            hint='set api.listen = "127.0.0.1:7900" and restart hostd',
        )
    return str(status["url"])
