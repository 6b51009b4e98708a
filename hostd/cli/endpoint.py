"""hostctl endpoint: list, show, and proxy auth tokens."""

from __future__ import annotations

from collections.abc import Iterable
from urllib.parse import quote

import click

from hostd.cli.group import CommandGroup
from hostd.cli.output import Columns, Item, print_list, print_record
from hostd.cli.settings import Settings
from hostd.cli.units import age, moment
from hostd.sdk.api import routes
from hostd.sdk.sandbox_network import warn_of_address

BASE = "/api/v1/endpoints"
COLUMNS: Columns = (
    ("ENDPOINT", lambda item: item["id"]),
    ("URL", lambda item: item["url"]),
    ("FUNCTION", lambda item: f"{item['app']}.{item['function']}"),
    (">CONTAINERS", lambda item: str(item["containers"])),
    (">WAITING", lambda item: str(item["requests_queued"])),
    (">RUNNING", lambda item: str(item["requests_running"])),
    ("ACCESS", lambda item: "private" if item["requires_proxy_auth"] else "public"),
)
PRIVATE_NOTE = (
    "For 15 minutes, a private endpoint's link lets anybody in as you. "
    "hostctl endpoint list shows the lasting address, which asks who you are."
)
TOKENS = "/api/v1/proxy-tokens"
TOKEN_COLUMNS: Columns = (
    ("KEY", lambda item: item["id"]),
    ("ENVIRONMENTS", lambda item: ",".join(item["environments"])),
    ("USER", lambda item: item["user"] or "-"),
    ("FOR", lambda item: item["name"] or "-"),
    (">AGE", lambda item: age(item["created_at_us"])),
)


@click.group(cls=CommandGroup)
def command() -> None:
    """Look at web endpoints and their addresses."""


@command.command("list")
@click.pass_obj
def list_endpoints(settings: Settings) -> None:
    """List web endpoints and their addresses."""
    found = settings.request("GET", BASE)
    print_list(settings, found, COLUMNS)
    for endpoint in found["items"]:
        warn_of_address(endpoint)


@command.command("show")
@click.argument("label")
@click.pass_obj
def show(settings: Settings, label: str) -> None:
    """Show a web endpoint."""
    record = settings.request("GET", f"{BASE}/{quote(label, safe='')}")
    lines = [
        *(("url", url) for url in _urls(record)),
        ("kind", record["kind"]),
        ("function", f"{record['app']}.{record['function']} ({record['function_id']})"),
        ("containers", record["containers"]),
        ("requests", f"{record['requests_running']} running, {record['requests_queued']} waiting"),
        ("access", "private" if record["requires_proxy_auth"] else "public"),
    ]
    print_record(settings, record, lines)


@command.group("token", cls=CommandGroup)
def token() -> None:
    """Let programs use the private endpoints that you may open, and nothing else."""


@token.command("list")
@click.pass_obj
def list_tokens(settings: Settings) -> None:
    """List proxy auth tokens."""
    print_list(settings, settings.request("GET", TOKENS), TOKEN_COLUMNS)


@token.command("create")
@click.option(
    "-e",
    "--environment",
    "environments",
    multiple=True,
    default=["main"],
    envvar="HOSTD_ENVIRONMENT",
    metavar="NAME",
    help="An environment whose endpoints the token may use (default: main); repeatable.",
)
@click.option("--for", "name", default="", metavar="TEXT", help="What it is for.")
@click.pass_obj
def create_token(settings: Settings, environments: tuple[str, ...], name: str) -> None:
    """Make a proxy auth token. Its secret is shown once."""
    record = settings.client().request("POST", TOKENS, {"environments": environments, "name": name})
    lines = [("Modal-Key", record["id"]), ("Modal-Secret", record["secret"])]
    if record.get("workspace"):
        lines.append(("ends", "when this workspace stops"))
    elif ends_at_us := record.get("expires_at_us"):
        lines.append(("ends", f"{moment(ends_at_us)}, with your own token"))
    print_record(settings, record, [*lines, ("environments", ", ".join(record["environments"]))])


@token.command("revoke")
@click.argument("keys", nargs=-1, required=True, metavar="KEY...")
@click.pass_obj
def revoke_tokens(settings: Settings, keys: tuple[str, ...]) -> None:
    """Revoke proxy auth tokens."""
    for key in keys:
        record = settings.change("DELETE", f"{TOKENS}/{quote(key, safe='')}")
        print_record(settings, record, [("revoked", record["id"])])


def addresses(settings: Settings, app_ids: Iterable[str]) -> list[str]:
    """A line with name and address for each web function of these apps, and a note on them."""
    wanted = set(app_ids)
    found = settings.request("GET", BASE)["items"]
    own = [each for each in found if each["app_id"] in wanted]
    lines = [f"{each['function']}  {url}" for each in own for url in links(settings, each)]
    if any(each["requires_proxy_auth"] and each["url"] for each in own):
        lines.append(PRIVATE_NOTE)
    return lines


def links(settings: Settings, endpoint: Item) -> list[str]:
    """Return the addresses of an endpoint in the form that works when it is clicked."""
    plain = _urls(endpoint)
    if not (endpoint["requires_proxy_auth"] and endpoint["url"]):
        return plain
    link = settings.api.call(routes.make_endpoint_link(endpoint["id"]))
    return [link["url"], *link["custom_urls"]]


def _urls(endpoint: Item) -> list[str]:
    warn_of_address(endpoint)
    return [endpoint["url"], *endpoint.get("custom_urls", ())]
