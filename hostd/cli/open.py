"""hostctl open."""

from __future__ import annotations

import re
import sys
from typing import Any
from urllib.parse import quote

import click

from hostd.cli.group import Command
from hostd.cli.output import print_record
from hostd.cli.settings import Settings, is_terminal
from hostd.cli.work_refs import find_work
from hostd.errors import ConfigError


def _page_of(settings: Settings, ref: str) -> str:
    """Return the page of an image, a container, or work of any kind."""
    if re.fullmatch(r"im-[0-9a-z]+", ref):
        return f"/images/{ref}"
    found = find_work(settings, ref)
    container = found["named_container"]
    if container and found["kind"] not in ("sandbox", "workspace"):
        return f"/containers/{container['id']}"
    return found["page"]


@click.command(cls=Command)
@click.argument("ident", metavar="[ID]", default="")
@click.option(
    "--role",
    type=click.Choice(["viewer", "user", "operator", "admin"]),
    help="The highest role that the browser's session gets (default: your own).",
)
@click.option(
    "--user", default="", metavar="NAME", help="The user whom the link signs in (default: you)."
)
@click.option("--print", "only_print", is_flag=True, help="Print the link, start no browser.")
@click.option(
    "--local-port",
    type=click.IntRange(0, 65_535),
    metavar="PORT",
    help="Forward the web UI to this port of this machine; 0 takes any free one.",
)
@click.pass_obj
def command(
    settings: Settings,
    ident: str,
    *,
    role: str | None,
    user: str,
    only_print: bool,
    local_port: int | None,
) -> None:
    """Open the web UI, signed in, at an object. The link works once, for 15 minutes.

    If a browser would not trust the host's certificate, its traffic goes through this command
    until Ctrl-C.
    """
    page = _page_of(settings, ident) if ident else ""
    link = settings.client().request("POST", "/api/v1/session/links", {"role": role, "user": user})
    path, _, code = link["path"].partition("#")
    target = f"{path}{'?next=' + quote(page) if ident else ''}#{code}"
    address = address_of_ui(settings)
    starts_browser = not only_print and settings.output == "table" and is_terminal(sys.stdout)
    if local_port is not None or (starts_browser and not user):
        from hostd.cli.ports.ui_forward import forward_ui, is_forward_needed

        if local_port is not None or is_forward_needed(settings, address):
            forward_ui(settings, address, target, local_port or 0, starts_browser=starts_browser)
            return
    url = address + target
    if only_print and settings.output == "table":
        print(url)
        return
    print_record(
        settings, {"id": url, "url": url, "ends_at_us": link["ends_at_us"]}, [("open", url)]
    )
    if starts_browser:
        import webbrowser

        webbrowser.open(url)


def address_of_ui(settings: Settings) -> str:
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
