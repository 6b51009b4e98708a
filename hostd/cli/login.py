"""hostctl login: try a token, and keep it in a context."""

from __future__ import annotations

import os
import sys
from contextlib import closing
from urllib.parse import urlsplit

import click

from hostd.cli.context import make_default
from hostd.cli.group import Command
from hostd.cli.settings import Settings, is_terminal
from hostd.errors import InvalidError
from hostd.sdk.contexts import Context, read_config
from hostd.sdk.options import check_name


@click.command(cls=Command)
@click.argument("addresses", metavar="URL[,URL…]")
@click.option("--name", metavar="NAME", help="Of the context (the host's name).")
@click.option("--ca", default="", metavar="CA", help="Whom to trust: sha256:… or a PEM file.")
@click.option("--token-file", metavar="FILE", help="Read the token from here, now and later.")
@click.option("-e", "--environment", default="", metavar="NAME", help="Its default one (main).")
@click.pass_obj
def command(
    settings: Settings,
    addresses: str,
    *,
    name: str | None,
    ca: str,
    token_file: str | None,
    environment: str,
) -> None:
    """Keep the address of a cluster and your token for it.

    The token is asked for, or read from standard input; hostctl token create makes one.
    """
    from hostd.sdk.client import Client

    urls = tuple(each if "://" in each else f"https://{each}" for each in addresses.split(","))
    Client(url=",".join(urls)).close()  # Wrong addresses are refused before anything is asked.
    host = str(urlsplit(urls[0]).hostname).replace(":", "_")
    name = check_name("context name", name or settings.context or host)
    known = read_config()[1].get(name, Context())
    if ca and not ca.startswith("sha256:"):
        ca = os.path.abspath(ca)
    context = Context(
        urls=urls,
        ca=ca or (known.ca if set(urls) & set(known.urls) else ""),
        token="" if token_file else _asked_token(),
        token_file=os.path.abspath(token_file) if token_file else "",
        environment=check_name("environment", environment) if environment else known.environment,
    )
    with closing(Client(url=",".join(urls), token=context.secret(), ca=context.ca)) as client:
        who = client.request("GET", "/api/v1/session", timeout=settings.timeout_s)
    if not settings.quiet:
        print(f"logged in as {who['name']} ({who['role']})", file=sys.stderr)
    make_default(settings, name, context)


def _asked_token() -> str:
    is_person = is_terminal(sys.stdin)
    given = click.prompt("Token", hide_input=True, err=True) if is_person else sys.stdin.readline()
    token = str(given).strip()
    if not (token and token.isascii() and token.isprintable()):
        raise InvalidError("no token was given", hint="hostctl token create on a host makes one")
    return token
