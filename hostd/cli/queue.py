"""hostctl queue: list, create, rename, delete, len, peek, clear."""

from __future__ import annotations

import json
import sys
from contextlib import suppress
from urllib.parse import quote

import click

from hostd.cli.group import CommandGroup
from hostd.cli.objects import add_shared_commands, environment_option, find
from hostd.cli.output import print_record
from hostd.cli.pickles import shown
from hostd.cli.settings import Settings
from hostd.errors import Error
from hostd.sdk.submission.job_routes import list_path


@click.group(cls=CommandGroup, invoke_without_command=True)
@click.pass_context
def command(context: click.Context) -> None:
    """Show the jobs that wait; look at programs' queues of items.

    Alone, it is hostctl job list, followed by all other work that waits. Its commands are about
    hostd.Queue, in which programs pass items.
    """
    if context.invoked_subcommand is None:
        from hostd.cli.jobs.job import list_jobs
        from hostd.cli.work.listing import print_other_waiting

        context.invoke(list_jobs)
        if context.obj.output == "table":
            print_other_waiting(context.obj)


def _point_to_jobs(settings: Settings) -> None:
    """Tell somebody who has looked for the queue of jobs where that is."""
    if settings.output != "table" or settings.quiet:
        return
    count = 0
    with suppress(Error):  # The hint does without the count.
        count = settings.request("GET", list_path({"limit": 1}))["total"]
    jobs = "1 job runs or waits" if count == 1 else f"{count:,} jobs run or wait"
    sys.stdout.flush()
    print(
        f"hint: these are the queues of hostd.Queue; {jobs if count else 'for the queue of jobs'}:"
        " hostctl job list",
        file=sys.stderr,
    )


assert isinstance(command, CommandGroup)
add_shared_commands(command, "queue", after_list=_point_to_jobs)
partition_option = click.option(
    "-p", "--partition", default="", help="Use this partition of the queue."
)


@command.command("len")
@click.argument("name")
@partition_option
@click.option("--total", is_flag=True, help="Of all partitions.")
@environment_option
@click.pass_obj
def count(settings: Settings, name: str, partition: str, total: bool, environment: str) -> None:
    """Print how many items wait."""
    record = find(settings, "queue", name, environment)
    query = "total=1" if total else f"partition={quote(partition, safe='')}"
    print(settings.request("GET", f"/api/v1/queues/{record['id']}/count?{query}")["count"])


@command.command("peek")
@click.argument("name")
@click.option("-n", "--limit", default=10, show_default=True, help="The maximum number to show.")
@partition_option
@environment_option
@click.pass_obj
def peek(settings: Settings, name: str, limit: int, partition: str, environment: str) -> None:
    """Show the items at the front of a queue without removing them."""
    from hostd.sdk import asking

    path = f"/api/v1/queues/{find(settings, 'queue', name, environment)['id']}/items"
    found = settings.client().request("POST", path, {"partition": partition})["items"]
    texts = [shown(asking.unpack(settings.client(), item)) for item in found[:limit]]
    print("\n".join(texts) if settings.output == "table" else json.dumps(texts))


@command.command("clear")
@click.argument("name")
@partition_option
@click.option("--all", "everything", is_flag=True, help="Of all partitions.")
@environment_option
@click.pass_obj
def clear(
    settings: Settings, name: str, partition: str, everything: bool, environment: str
) -> None:
    """Drop the items of a partition."""
    record = find(settings, "queue", name, environment)
    path = f"/api/v1/queues/{record['id']}/clear"
    wanted = {"partition": partition, "everything": everything}
    settings.change("POST", path, wanted)
    print_record(settings, record, [("cleared", name)])
