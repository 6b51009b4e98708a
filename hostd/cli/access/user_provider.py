"""hostctl user provider, waiting, approve and reject: sign-in by OpenID Connect, for admins."""

from __future__ import annotations

import sys
from contextlib import suppress
from typing import Any

import click

from hostd.cli.access.user_invite import ROLES
from hostd.cli.amounts import Duration
from hostd.cli.group import Command, CommandGroup
from hostd.cli.output import Columns, print_list, print_record
from hostd.cli.settings import Settings
from hostd.cli.units import age
from hostd.errors import ConflictError, InvalidError
from hostd.sdk.text_files import read_stdin, read_text
from hostd.shared.units import DAY

PROVIDER = "/api/v1/sign-in/provider"
REQUESTS = "/api/v1/access-requests"
COLUMNS: Columns = (
    ("REQUEST", lambda item: item["id"]),
    ("NAME AT THE PROVIDER", lambda item: item["name"] or "-"),
    ("E-MAIL", lambda item: item["email"] or "-"),
    ("VERIFIED", lambda item: "yes" if item["is_email_verified"] else "no"),
    (">AGE", lambda item: age(item["asked_at_us"])),
)


@click.group("provider", cls=CommandGroup)
def provider() -> None:
    """Let people sign in at the lab's OpenID Connect provider."""


@provider.command("set")
@click.argument("issuer", metavar="ISSUER_URL")
@click.option("--client-id", required=True, metavar="ID", help="As registered at the provider.")
@click.option(
    "--client-secret-file", metavar="FILE", help="Holds the client's secret; - is standard input."
)
@click.option(
    "--group",
    "groups",
    multiple=True,
    metavar="GROUP=ROLE",
    help="Let this group's members in with this role, without an admin's approval.",
)
@click.option(
    "--groups-claim", default="groups", metavar="NAME", help="The claim that lists groups (groups)."
)
@click.option(
    "--scope", "scopes", multiple=True, metavar="NAME", help="Also ask the provider for this."
)
@click.option(
    "--web-url",
    "web_urls",
    multiple=True,
    metavar="URL",
    help="An address of the web UI at which people sign in (this host's).",
)
@click.option("--ca", metavar="FILE", help="Check the provider with these PEM certificates.")
@click.option(
    "--days",
    type=Duration(DAY),
    default=0,
    help="Make people sign in again after this time: days, or 12h; 0: never (0).",
)
@click.pass_obj
def set_provider(settings: Settings, /, **given: Any) -> None:
    """Set the provider for the whole cluster. This replaces all its earlier settings."""
    secret = ""
    if (path := given["client_secret_file"]) is not None:
        secret = (read_stdin() if path == "-" else read_text(path)).strip()
        if not secret:
            raise InvalidError(f"{path} is empty", hint="a public client needs no such file")
    own_url = settings.client().url or settings.request("GET", "/api/v1/status")["url"]
    wanted = {
        "issuer": given["issuer"],
        "client_id": given["client_id"],
        "client_secret": secret,
        "scopes": given["scopes"],
        "groups_claim": given["groups_claim"],
        "group_roles": dict(map(_group_and_role, given["groups"])),
        "web_urls": given["web_urls"] or list(filter(None, [own_url])),
        "ca_certificates": read_text(given["ca"]) if given["ca"] else "",
        "sign_in_s": given["days"] * DAY or None,
    }
    _print_provider(settings, settings.request("PUT", PROVIDER, wanted))


def _group_and_role(text: str) -> tuple[str, str]:
    group, _, role = text.rpartition("=")  # A group's name from LDAP has "=" in it.
    if not group or role not in ROLES:
        raise InvalidError(
            f"--group is {text[:80]!r}, expected GROUP=ROLE", hint=f"roles are {', '.join(ROLES)}"
        )
    return group, role


@provider.command("show")
@click.pass_obj
def show_provider(settings: Settings) -> None:
    """Show the provider, the addresses to register there, and the line for laptops."""
    _print_provider(settings, settings.request("GET", PROVIDER))


def _print_provider(settings: Settings, record: dict[str, Any]) -> None:
    own = record["settings"]
    lines = [("issuer", own["issuer"]), ("client id", own["client_id"])]
    lines.append(("client secret", "stored" if record["has_secret"] else "none"))
    lines += [("group", f"{group} gives {role}") for group, role in own["group_roles"].items()]
    lines += [("scope", each) for each in own["scopes"]]
    if own["sign_in_s"]:
        lines.append(("sign in again", f"after {own['sign_in_s'] / DAY:g} days"))
    lines += [("redirect URI", each) for each in record["redirect_uris"]]
    with suppress(ConflictError):  # No laptop reaches a host that listens on its socket only.
        client = settings.request("GET", "/api/v1/client")
        record["command"] = client["command"]
        lines.append(("laptop", record["command"]))
        if windows := client.get("windows_command"):
            record["windows_command"] = windows
            lines.append(("windows", windows))
    print_record(settings, {"id": own["issuer"], **record}, lines)


@provider.command("remove")
@click.pass_obj
def remove_provider(settings: Settings) -> None:
    """Stop signing people in at the provider. Its users and their tokens stay."""
    record = settings.request("DELETE", PROVIDER)
    issuer = record["settings"]["issuer"]
    print_record(settings, {"id": issuer, **record}, [("removed", issuer)])


@click.command("waiting", cls=Command)
@click.pass_obj
def waiting(settings: Settings) -> None:
    """List the people who have signed in at the provider and wait for an admin."""
    print_list(settings, settings.request("GET", REQUESTS), COLUMNS)


@click.command("approve", cls=Command)
@click.argument("request")
@click.argument("name")
@click.option("--role", type=click.Choice(ROLES), help="The new user's role (user).")
@click.option("--unix", metavar="ACCOUNT", help="The new user's Unix account (none).")
@click.option("--existing", is_flag=True, help="NAME is a user already, and is the same person.")
@click.pass_obj
def approve(
    settings: Settings,
    request: str,
    name: str,
    *,
    role: str | None,
    unix: str | None,
    existing: bool,
) -> None:
    """Let somebody in who waits, under the user name NAME.

    People may be able to choose their name at the provider, so ask the person for the request's id.
    """
    wanted = {"name": name, "role": role, "unix": unix, "is_existing": existing}
    record = settings.request("POST", f"{REQUESTS}/{request}/approve", wanted)
    lines = [("name", record["name"]), ("role", record["role"])]
    print_record(settings, record, [*lines, ("unix account", record["unix"] or "none")])
    for note in record["notes"]:
        print(f"warning: {note}", file=sys.stderr)


@click.command("reject", cls=Command)
@click.argument("requests", nargs=-1, required=True, metavar="REQUEST...")
@click.pass_obj
def reject(settings: Settings, requests: tuple[str, ...]) -> None:
    """Take people off the waiting list."""
    for request in requests:
        record = settings.request("DELETE", f"{REQUESTS}/{request}")
        print_record(settings, record, [("rejected", record["id"])])


COMMANDS = (provider, waiting, approve, reject)
