"""hostctl user invite: one link for each person."""

from __future__ import annotations

import re
import sys
from typing import Any

import click

from hostd.cli.amounts import Duration
from hostd.cli.group import Command
from hostd.cli.open import address_of_ui
from hostd.cli.output import Columns, print_list
from hostd.cli.settings import Settings
from hostd.cli.units import moment
from hostd.errors import InvalidError
from hostd.sdk.text_files import read_stdin, read_text
from hostd.shared.units import DAY

ROLES = ("viewer", "user", "operator", "admin")
_NAME = re.compile(r"[a-z0-9][a-z0-9_.@-]{0,63}")
_FORMAT = "each line has a user name, and optionally a role: ada operator"


@click.command("invite", cls=Command)
@click.argument("names", nargs=-1, metavar="[NAME]...")
@click.option(
    "--file",
    "path",
    metavar="FILE",
    help="Read the people from here, or from standard input for -: a line NAME [ROLE] for each.",
)
@click.option("--role", type=click.Choice(ROLES), help="The role of new users (user).")
@click.option(
    "--days", type=Duration(DAY), default=7, help="How long the links work: days, or 12h (7)."
)
@click.option("--laptop", is_flag=True, help="Print lines for a terminal in place of the links.")
@click.pass_obj
def command(
    settings: Settings,
    names: tuple[str, ...],
    *,
    path: str | None,
    role: str | None,
    days: float,
    laptop: bool,
) -> None:
    """Give each person a link that works once, and add those who are not users yet.

    The link signs their browser in, and shows the line that sets their laptop up. Inviting somebody
    again replaces their last link.
    """
    people = [{"name": _checked(name, ""), "role": role} for name in names]
    if path is not None:
        text = read_stdin() if path == "-" else read_text(path)
        people += people_in(text, "standard input" if path == "-" else path, role)
    if not people:
        raise InvalidError("nobody is named", hint="give names, or --file with a name on each line")
    # These may fail, so they come before the invitations, which cannot be asked for again.
    address, client = address_of_ui(settings), settings.request("GET", "/api/v1/client")
    wanted = {"people": people, "valid_s": days * DAY}
    made = settings.request("POST", "/api/v1/invitations", wanted)
    for item in made["items"]:
        item["url"] = address + item["path"]
        item["command"] = f"{client['command']} {item['code']}"
        if windows := client.get("windows_command"):
            item["windows_command"] = f"{windows} {item['code']}"
    columns: Columns = (
        ("NAME", lambda item: item["user"]),
        ("ROLE", lambda item: item["role"]),
        ("LINE" if laptop else "LINK", lambda item: item["command" if laptop else "url"]),
    )
    print_list(settings, made, columns)
    if settings.quiet:
        return
    ends = moment(made["items"][0]["expires_at_us"])
    print(f"Send each person their own. It works once, until {ends}.", file=sys.stderr)
    if laptop and (windows := client.get("windows_command")):
        print(f"On Windows, the line's last word follows this command: {windows}", file=sys.stderr)
    if client["hint"]:
        print(f"hint: {client['hint']}", file=sys.stderr)


def people_in(text: str, source: str, role: str | None) -> list[dict[str, Any]]:
    """Return the people of a list, which a spreadsheet may have saved with a heading and commas."""
    people: list[dict[str, Any]] = []
    for number, line in enumerate(text.splitlines(), 1):
        words = re.findall(r'[^\s,;"]+', line.partition("#")[0])
        titles = [word.lower() for word in words]
        is_heading = not people and titles in (["name"], ["name", "role"])
        if not words or is_heading:
            continue
        place = f"{source}, line {number}: "
        if len(words) > 1 and " ".join(titles[1:]) not in ROLES:
            raise InvalidError(
                f"{place}{' '.join(words[1:])[:80]!r} is not one of the roles {', '.join(ROLES)}",
                hint=_FORMAT,
            )
        people.append({"name": _checked(words[0], place), "role": (titles[1:] or [role])[0]})
    return people


def _checked(name: str, place: str) -> str:
    if not _NAME.fullmatch(name):
        raise InvalidError(
            f"{place}{name[:80]!r} cannot be a user name",
            hint="a name has up to 64 lower-case letters, digits and the marks . _ - @",
        )
    return name
