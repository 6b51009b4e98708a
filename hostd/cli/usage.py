"""hostctl usage."""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from urllib.parse import urlencode

import click

from hostd.cli.group import Command
from hostd.cli.output import Columns, Item, print_csv, print_list, print_table
from hostd.cli.settings import Settings


def _hours(field: str) -> Callable[[Item], str]:
    return lambda item: "<0.01" if 0 < item[field] < 0.005 else f"{item[field]:.2f}"


def _share(what: str) -> Callable[[Item], str]:
    def text(item: Item) -> str:
        held = item[f"{what}_hours_held"]
        return f"{100 * item[f'{what}_hours_used'] / held:.0f} %" if held else "-"

    return text


def _key(name: str) -> Callable[[Item], str]:
    return lambda item: "" if item[name] is None else item[name] or "-"


HOURS: Columns = (
    (">GPU-H HELD", _hours("gpu_hours_held")),
    (">USED", _hours("gpu_hours_used")),
    (">BUSY", _share("gpu")),
    (">CORE-H HELD", _hours("core_hours_held")),
    (">USED", _hours("core_hours_used")),
    (">BUSY", _share("core")),
)
TOKENS: Columns = (
    (">REQUESTS", lambda item: f"{item['requests']:,}"),
    (">INPUT TOKENS", lambda item: f"{item['input_tokens']:,}"),
    (">OUTPUT TOKENS", lambda item: f"{item['output_tokens']:,}"),
)


@click.command(cls=Command)
@click.option(
    "--by",
    multiple=True,
    metavar="KEYS",
    help="Group by user, group, week or kind, or by several, such as week,user.",
)
@click.option(
    "--since",
    metavar="DAY",
    help="The first day, as a date (2026-03-02) or a duration such as 7d (default: 4w).",
)
@click.option(
    "--until", metavar="DAY", help="The last day (default: today). Days are counted in UTC."
)
@click.option("--mine", is_flag=True, help="Only your own.")
@click.option("--user", metavar="NAME", help="Only this user's.")
@click.option("--group", metavar="NAME", help="Only this group's.")
@click.option(
    "--models", is_flag=True, help="Only the use of served models; --by also takes model."
)
@click.option("--csv", "is_csv", is_flag=True, help="Print CSV, for a spreadsheet.")
@click.pass_obj
def command(  # noqa: PLR0913 - its options
    settings: Settings,
    by: Sequence[str],
    since: str | None,
    until: str | None,
    mine: bool,
    user: str | None,
    group: str | None,
    models: bool,
    is_csv: bool,
) -> None:
    """Show GPU-hours and core-hours, held and used.

    The requests and tokens of served models follow, if there were any.
    """
    if mine and user is not None:
        raise click.UsageError("--mine and --user each name a user: give one of them")
    if is_csv and settings.output != "table":
        raise click.UsageError(f"--csv and -o {settings.output} each name a form: give one of them")
    given = {"by": ",".join(by), "since": since, "until": until, "owner": user, "group": group}
    query = urlencode({k: v for k, v in {**given, "mine": int(mine)}.items() if v is not None})
    base = "/api/v1/model-usage" if models else "/api/v1/usage"
    if is_csv:
        path = f"{base}.csv?{query}"
        print_csv(settings.client().request_bytes("GET", path, timeout=settings.timeout_s))
        return
    usage = settings.request("GET", f"{base}?{query}")
    _print(settings, usage, TOKENS if models else HOURS)
    if settings.output != "table":
        return
    if not models and "kind" not in usage["by"]:
        tokens = settings.request("GET", f"/api/v1/model-usage?{query}")
        if tokens["items"]:
            print()
            _print(settings, tokens, TOKENS)
    if not settings.quiet:
        print(f"from {usage['since']} to {usage['until']}, UTC", file=sys.stderr)


def _print(settings: Settings, usage: Item, figures: Columns) -> None:
    columns = [*((key.upper(), _key(key)) for key in usage["by"]), *figures]
    if settings.output != "table":
        print_list(settings, usage, columns)
        return
    total = {**usage["total"], usage["by"][0]: "(all)"}
    print_table(columns, [*usage["items"], *([total] if len(usage["items"]) > 1 else [])])
