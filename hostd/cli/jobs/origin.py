"""hostctl origin: find the job that wrote a file."""

from __future__ import annotations

import shlex
import sys

import click

from hostd.cli.group import Command
from hostd.cli.jobs.job_provenance import provenance_lines, provenance_of
from hostd.cli.output import ColumnsOf, print_list, print_record, print_table
from hostd.cli.settings import Settings
from hostd.cli.units import moment
from hostd.errors import NotFoundError
from hostd.sdk.api import routes
from hostd.sdk.api.replies import JobProvenance, Origin

CHAIN_MAX = 50
"""So many of the jobs that a result comes from are shown."""


def _place(item: Origin) -> str:
    where = f" in volume {item['volume']}" if item["volume"] else ""
    return f"{item['path']}{where}" + ("" if item["rank"] is None else f", by rank {item['rank']}")


COLUMNS: ColumnsOf[Origin] = (
    ("JOB", lambda item: item["id"]),
    ("NAME", lambda item: item["name"]),
    ("OWNER", lambda item: item["owner"] or "-"),
    ("SUBMITTED", lambda item: moment(item["submitted_at_us"])[:16]),
    ("AS", _place),
)


@click.command(cls=Command)
@click.argument("file", type=click.Path())
@click.pass_obj
def command(settings: Settings, file: str) -> None:
    """Find the job that wrote a file, by the file's content.

    Its name and place do not matter. You get your own jobs, and those that wrote the file into a
    volume that you may read.
    """
    from hostd.sdk.submission.job_origin import origins_of

    found = origins_of(settings.client(), file)
    incomplete = "the files of some jobs could not be read yet, so try again in a few minutes"
    if not found["items"]:
        raise NotFoundError(
            f"no job that you may see has written the content of {file}",
            hint="the file was changed, its job has expired or has overwritten it since, or it was"
            " written to a host directory"
            if found["is_complete"]
            else incomplete,
        )
    if settings.output == "table":
        _print_first(settings, found["items"][0])
    else:
        first = found["items"][0]
        chain = _chain(settings, provenance_of(settings, first["id"]))
        print_list(settings, {**found, "chain": [e for e in chain.values() if e]}, ())
    if settings.output == "table" and found["items"][1:]:
        print(
            f"\nThe same content was also written as follows{', and by more' * found['has_more']}:"
        )
        print_table(COLUMNS, found["items"][1:])
    if any(each["is_in_live_volume"] for each in found["items"]):
        text = "any work that had the live volume mounted at that time may have written the file"
        print(f"note: {text}", file=sys.stderr)
    for each in dict.fromkeys(each["id"] for each in found["items"] if each["is_purged"]):
        print(f"note: the files of {each} were purged, and this one with them", file=sys.stderr)
    if not found["is_complete"]:
        print(f"warning: there may be more: {incomplete}", file=sys.stderr)


def _print_first(settings: Settings, first: Origin) -> None:

    job = settings.api.call(routes.show_job(first["id"]))
    record = provenance_of(settings, first["id"], first["attempt"])
    when = f", in attempt {first['attempt']}" if first["attempt"] else ""
    lines: list[tuple[str, object]] = [
        ("job", f"{first['id']} ({first['name']}, {first['state']})"),
        ("wrote it as", _place(first) + when),
        ("owner", first["owner"] or "-"),
        ("submitted", moment(first["submitted_at_us"])[:19]),
        ("command", shlex.join((record or job)["command"] or job["command"])),
        ("image", (record or job)["image_id"]),
    ]
    print_record(settings, first, lines + provenance_lines(record))
    chain = _chain(settings, record)
    for title, each in chain.items():
        print()
        lines = [("record", "it has expired, or is not shared with you")]
        if each is not None:
            lines = [("command", shlex.join(each["command"])), ("image", each["image_id"])]
        print_record(settings, first, [("input job", title), *lines, *provenance_lines(each)])
    if len(chain) == CHAIN_MAX:
        print(f"note: at most {CHAIN_MAX} input jobs are shown", file=sys.stderr)


def _chain(settings: Settings, record: JobProvenance | None) -> dict[str, JobProvenance | None]:
    """Return the records of a job's inputs, and of their inputs in turn, the nearest first."""
    chain: dict[str, JobProvenance | None] = {}
    waiting = [(each, record["id"]) for each in record["inputs"]] if record else []
    while waiting and len(chain) < CHAIN_MAX:
        each, reader = waiting.pop(0)
        if (title := f"{each['job']} ({each['name']})") not in chain:
            found = chain[title] = provenance_of(settings, each["job"], read_by=reader)
            waiting += [(inner, each["job"]) for inner in found["inputs"]] if found else []
    return chain
