"""hostctl login: get or try a token, and keep it in a context."""

from __future__ import annotations

import os
import sys
from contextlib import closing
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

import click

from hostd.cli.context import make_default, write_config
from hostd.cli.group import Command
from hostd.cli.settings import Settings, is_terminal
from hostd.errors import InvalidError
from hostd.sdk.contexts import Context, read_config
from hostd.sdk.options import check_name

if TYPE_CHECKING:
    from hostd.sdk.client import Client

INVITATION_PREFIX = "hostd_invite_"


@click.command(cls=Command)
@click.argument("addresses", metavar="URL[,URL…]")
@click.option("--name", metavar="NAME", help="The name of the context (default: the host's name).")
@click.option(
    "--ca",
    default="",
    metavar="CA",
    help="The certificate authority to trust: sha256:… or a PEM file.",
)
@click.option("--token-file", metavar="FILE", help="Read the token from here, now and later.")
@click.option(
    "-e",
    "--environment",
    default="",
    metavar="NAME",
    help="The context's default environment (default: main).",
)
@click.option(
    "--browser/--no-browser",
    default=None,
    help="Sign in at the lab's provider, or give a token (the provider, if the lab has one).",
)
@click.option(
    "--local-port",
    type=click.IntRange(0, 65_535),
    default=7909,
    metavar="PORT",
    help="The port of this machine to which the provider sends the browser back (7909).",
)
@click.pass_obj
def command(
    settings: Settings,
    addresses: str,
    *,
    name: str | None,
    ca: str,
    token_file: str | None,
    environment: str,
    browser: bool | None,
    local_port: int,
) -> None:
    """Save the address of a cluster and your token for it.

    If the lab has an OpenID Connect provider, you sign in there with your browser. Otherwise a
    token or the link of an invitation is asked for, or read from standard input.
    """
    from hostd.sdk.client import Client

    urls = tuple(each if "://" in each else f"https://{each}" for each in addresses.split(","))
    Client(url=",".join(urls)).close()  # Wrong addresses are refused before anything is asked.
    host = str(urlsplit(urls[0]).hostname).replace(":", "_")
    name = check_name("context name", name or settings.context or host)
    known = read_config()[1].get(name, Context())
    if ca and not ca.startswith("sha256:"):
        ca = os.path.abspath(ca)
    if browser and token_file:
        raise click.UsageError("--browser and --token-file cannot be given together")
    context = Context(
        urls=urls,
        ca=ca or (known.ca if set(urls) & set(known.urls) else ""),
        token_file=os.path.abspath(token_file) if token_file else "",
        environment=check_name("environment", environment) if environment else known.environment,
    )
    if not token_file:
        with closing(Client(url=",".join(urls), ca=context.ca)) as stranger:
            context = context._replace(token=_get_token(stranger, browser, local_port))
    with closing(Client(url=",".join(urls), token=context.secret(), ca=context.ca)) as client:
        who = client.request("GET", "/api/v1/session", timeout=settings.timeout_s)
    if not settings.quiet:
        print(f"logged in as {who['name']} ({who['role']})", file=sys.stderr)
    make_default(settings, name, context)


def _get_token(client: Client, browser: bool | None, local_port: int) -> str:
    from hostd.cli.access.provider_login import has_provider, token_from_provider

    if browser or (browser is None and is_terminal(sys.stdin) and has_provider(client)):
        return token_from_provider(client, local_port)
    given = _asked_token()
    if not (code := given.rpartition("#")[2]).startswith(INVITATION_PREFIX):
        return given
    write_config(*read_config())  # An invitation works once, so its token must not get lost.
    return str(client.request("POST", "/api/v1/invitations/accept", {"code": code})["token"])


def _asked_token() -> str:
    is_person = is_terminal(sys.stdin)
    given = click.prompt("Token", hide_input=True, err=True) if is_person else sys.stdin.readline()
    token = str(given).strip()
    if not (token and token.isascii() and token.isprintable()):
        raise InvalidError("no token was given", hint="an admin can run hostctl user invite NAME")
    return token
