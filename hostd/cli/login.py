"""hostctl login: get or try a token, and keep it in a context."""

from __future__ import annotations

import os
import re
import sys
from contextlib import closing
from typing import TYPE_CHECKING
from urllib.parse import parse_qs, urlsplit

import click

from hostd.cli.context import make_default, write_config
from hostd.cli.group import Command
from hostd.cli.settings import Settings, is_terminal
from hostd.errors import ConnectionError, InvalidError
from hostd.sdk.contexts import Context, read_config
from hostd.sdk.options import check_name

if TYPE_CHECKING:
    from hostd.sdk.client import Client

INVITATION_PREFIX = "hostd_invite_"


@click.command(cls=Command)
@click.argument("addresses", metavar="URL[,URL…]|LINK")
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

    The link of an invitation is enough, also if the lab has its own certificate. With a URL, you
    sign in at the lab's OpenID Connect provider if it has one. Otherwise a token or a link is asked
    for, or read from standard input.
    """
    from hostd.sdk.client import Client

    link = addresses if _code_in(addresses) else ""
    if link and (browser or token_file or "/join" not in link):
        raise click.UsageError("give the invitation's whole link, and no --browser or --token-file")
    addresses = link.partition("/join")[0] or addresses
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
        context = _with_token(context, link, browser, local_port)
    with closing(Client(url=",".join(urls), token=context.secret(), ca=context.ca)) as client:
        who = client.request("GET", "/api/v1/session", timeout=settings.timeout_s)
    if not settings.quiet:
        print(f"logged in as {who['name']} ({who['role']})", file=sys.stderr)
    make_default(settings, name, context)


def _with_token(context: Context, link: str, browser: bool | None, local_port: int) -> Context:
    from hostd.cli.access.provider_login import has_provider, token_from_provider

    may_use_provider = browser is None and not link and is_terminal(sys.stdin)
    with _stranger(context) as client:
        if browser or (may_use_provider and not _lacks_ca(context) and has_provider(client)):
            return context._replace(token=token_from_provider(client, local_port))
    given = link or _asked_token()
    if not (code := _code_in(given)):
        return context._replace(token=given)
    # A link never replaces an authority that this machine or this context trusts already.
    pin = parse_qs(given.partition("#")[0].partition("?")[2]).get("ca", [""])[0]
    if re.fullmatch(r"sha256:[0-9a-f]{64}", pin) and _lacks_ca(context):
        context = context._replace(ca=pin)
    write_config(*read_config())  # An invitation works once, so its token must not get lost.
    with _stranger(context) as client:
        accepted = client.request("POST", "/api/v1/invitations/accept", {"code": code})
    return context._replace(token=str(accepted["token"]))


def _code_in(given: str) -> str:
    """Return the code of an invitation, if the text is one or a link with one."""
    code = given.rpartition("#")[2]
    return code if code.startswith(INVITATION_PREFIX) else ""


def _stranger(context: Context) -> closing[Client]:
    from hostd.sdk.client import Client

    return closing(Client(url=",".join(context.urls), ca=context.ca))


def _lacks_ca(context: Context) -> bool:
    """Return whether no authority is known for the certificate that the lab shows."""
    from hostd.cli.access.provider_login import has_provider

    if context.ca:
        return False
    try:
        with _stranger(context) as client:
            has_provider(client)
    except ConnectionError as error:
        if not hasattr(error.__cause__, "verify_code"):
            raise
        return True
    return False


def _asked_token() -> str:
    is_person = is_terminal(sys.stdin)
    given = click.prompt("Token", hide_input=True, err=True) if is_person else sys.stdin.readline()
    token = str(given).strip()
    if not (token and token.isascii() and token.isprintable()):
        raise InvalidError("no token was given", hint="an admin can run hostctl user invite NAME")
    return token
