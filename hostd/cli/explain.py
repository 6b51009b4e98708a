"""hostctl explain (why)."""

from __future__ import annotations

import json
from urllib.parse import quote

import click

from hostd.cli.group import Command
from hostd.cli.settings import Settings
from hostd.cli.stacks import difference_lines, read_stacks, stack_lines
from hostd.cli.units import plain
from hostd.cli.waterfall import waterfall
from hostd.cli.work.call_run import find_run, print_first_failure, print_rows


@click.command(cls=Command)
@click.argument("id")
@click.option("--stacks", is_flag=True, help="Also show where its Python processes are.")
@click.pass_obj
def command(settings: Settings, id: str, stacks: bool = False) -> None:
    """Say why something is waiting, slow or failed.

    It prints one sentence with figures, followed by the facts behind it. For a call, it also shows
    how long each phase took, the total wall time, and its nested calls with the first failure.
    For a running job, it shows the progress, and whether the GPU, the cores or the data hold it
    back.
    """
    explanation = settings.request("GET", f"/api/v1/explain/{quote(id, safe='')}")
    found = read_stacks(settings, id) if stacks else []
    if stacks:
        explanation["stacks"] = [{**each.stacks, "rank": each.rank} for each in found]
    if settings.output in ("json", "jsonl"):
        print(json.dumps(explanation, indent=2 if settings.output == "json" else None))
        return
    if settings.output == "id":
        print(explanation["id"])
        return
    run = find_run(settings, explanation["id"])
    print_first_failure(run)
    print(plain(explanation["sentence"]))
    for line in explanation["lines"]:
        # The waterfall has the phases, with their bars.
        if line.split(maxsplit=1)[:1] not in [[phase] for phase in explanation["phases_us"]]:
            print(f"  {plain(line)}")
    lines = waterfall(explanation["phases_us"], explanation["wall_us"])
    if lines and (count := _inputs(settings, explanation["id"])) > 1:
        print(f"  the first of {count} inputs:")
    for line in lines:
        print(f"  {line}")
    print_rows(run)
    for each in found:
        print("", *map(plain, stack_lines(each)), sep="\n")
    if differences := list(difference_lines(found)):
        print("", *map(plain, differences), sep="\n")


def _inputs(settings: Settings, ref: str) -> int:
    """How many inputs a call has, or tasks a job: the waterfall shows one."""
    from hostd.sdk.api.jobs import find_job

    if not ref.startswith("fc-"):
        return 1
    if (job := find_job(settings.api, ref)) is not None:
        return sum(job["tasks"].values())
    return int(settings.request("GET", f"/api/v1/calls/{quote(ref, safe='')}")["inputs_total"])
