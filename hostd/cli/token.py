"""hostctl token: list, create, renew, revoke."""

from __future__ import annotations

import sys

import click

from hostd.cli.amounts import Duration
from hostd.cli.group import CommandGroup
from hostd.cli.output import Columns, print_list, print_notes, print_record
from hostd.cli.settings import Settings
from hostd.cli.units import age, moment
from hostd.errors import Error, NotFoundError
from hostd.shared.units import DAY

COLUMNS: Columns = (
    ("TOKEN", lambda item: item["id"]),
    ("USER", lambda item: item["user"]),
    ("FOR", lambda item: item["name"] or "-"),
    ("ISSUED BY", lambda item: item.get("issuer") or "-"),
    ("ENDS", lambda item: _end(item["expires_at_us"])),
    ("RENEWED", lambda item: "by use" if item.get("is_renewed") else "no"),
    (">AGE", lambda item: age(item["created_at_us"])),
)


def _end(at_us: int) -> str:
    return moment(at_us) if at_us else "never"


@click.group(cls=CommandGroup)
def command() -> None:
    """Manage the tokens that programs and laptops log in with."""


@command.command("list")
@click.pass_obj
def list_tokens(settings: Settings) -> None:
    """List tokens that can be used: your own, an admin sees all."""
    print_list(settings, settings.request("GET", "/api/v1/tokens"), COLUMNS)


@command.command("create")
@click.option(
    "--user", default="", metavar="NAME", help="The user who owns the token (default: you)."
)
@click.option("--for", "name", default="", metavar="TEXT", help="What it is for.")
@click.option(
    "--days",
    type=Duration(DAY),
    default=90,
    help="How long it lasts: days, or 12h; 0: until revoked (90).",
)
@click.option("--renew", is_flag=True, help="Renew it by use: --days counts from its last use.")
@click.pass_obj
def create(settings: Settings, user: str, name: str, days: float, renew: bool) -> None:
    """Make a token for HOSTD_TOKEN or to sign in. It is shown once.

    With it comes the line that installs hostctl and the SDK on a laptop and logs in.
    """
    wanted = {"user": user, "name": name, "valid_s": days * DAY or None}
    if renew:
        wanted["is_renewed"] = True
    record = settings.client().request("POST", "/api/v1/tokens", wanted)
    lines = [("token", record["token"]), ("user", record["user"]), ("id", record["id"])]
    sooner = ", or when this workspace stops" if record.get("workspace") else ""
    lines.append(("ends", _end(record["expires_at_us"]) + sooner))
    try:
        client = settings.request("GET", "/api/v1/client")
    except Error as error:  # The token is shown whatever happens: it cannot be asked for again.
        hint = f"no line for a laptop: {error.text}" + (f"; {error.hint}" if error.hint else "")
    else:
        record["command"], hint = f"{client['command']} {record['token']}", client["hint"]
        lines.append(("laptop", record["command"]))
        if windows := client.get("windows_command"):
            record["windows_command"] = f"{windows} {record['token']}"
            lines.append(("windows", record["windows_command"]))
    print_record(settings, record, lines)
    lasts_s = (record["expires_at_us"] - record["created_at_us"]) / 1e6
    if record["expires_at_us"] and not 0 < days * DAY < lasts_s + 60 and not settings.quiet:
        print("note: it ends with your own token; make a lasting one on a host", file=sys.stderr)
    if hint and settings.output == "table" and not settings.quiet:
        print(f"hint: {hint}", file=sys.stderr)


@command.command("renew")
@click.argument("tokens", nargs=-1, metavar="[ID]...")
@click.option("--user", "users", multiple=True, metavar="NAME", help="All of this user's tokens.")
@click.option(
    "--days",
    type=Duration(DAY),
    default=90,
    help="How long each lasts without use: days, or 12h (90).",
)
@click.pass_obj
def renew_tokens(
    settings: Settings, tokens: tuple[str, ...], users: tuple[str, ...], days: float
) -> None:
    """Renew tokens, and let their use renew them from now on.

    An admin runs this on a host. The secrets stay the same, so their holders need to do nothing.
    """
    if not (tokens or users):
        raise click.UsageError("give the ids of tokens, or --user NAME")
    listed = settings.request("GET", "/api/v1/tokens")["items"] if users else []
    for user in users:
        own = [each["id"] for each in listed if each["user"] == user and each["expires_at_us"]]
        if not own:
            raise NotFoundError(
                f"{user} has no token that will expire, so nothing was renewed",
                hint=f"hostctl user invite {user} lets them sign in again",
            )
        tokens += tuple(own)
    wanted = {"valid_s": days * DAY}
    items = [settings.request("POST", f"/api/v1/tokens/{each}/renew", wanted) for each in tokens]
    print_list(settings, {"items": items}, COLUMNS)


@command.command("revoke")
@click.argument("tokens", nargs=-1, required=True, metavar="ID...")
@click.pass_obj
def revoke(settings: Settings, tokens: tuple[str, ...]) -> None:
    """Revoke tokens. Browsers that signed in with them are signed out."""
    for token in tokens:
        record = settings.change("DELETE", f"/api/v1/tokens/{token}")
        print_record(settings, record, [("revoked", record["id"])])
        print_notes(settings, record.get("notes", ()))
