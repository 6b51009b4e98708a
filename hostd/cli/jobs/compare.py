"""hostctl job compare."""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from functools import partial

import click

from hostd.cli.group import Command
from hostd.cli.output import print_list, print_notes, print_table, print_warning
from hostd.cli.settings import Settings
from hostd.cli.units import plain
from hostd.errors import NotFoundError
from hostd.sdk.api import routes
from hostd.sdk.api.replies import ComparedRun, MetricInfo, RunComparison
from hostd.units import spell_duration

METRICS_SHOWN = 3
CURVES_MAX = 200
Column = tuple[str, Callable[["ComparedRun"], str]]


@click.command("compare", cls=Command)
@click.argument("jobs", nargs=-1, required=True, metavar="JOB...")
@click.option(
    "--metric",
    "texts",
    multiple=True,
    metavar="TEXT",
    help="Show the metrics whose names contain this, and put the best run first; repeatable.",
)
@click.option("--csv", "is_csv", is_flag=True, help="Print CSV, for a spreadsheet.")
@click.option("--curves", is_flag=True, help="With -o json, add the points of the curves.")
@click.pass_obj
def command(
    settings: Settings, jobs: tuple[str, ...], texts: tuple[str, ...], is_csv: bool, curves: bool
) -> None:
    """Compare the runs of a sweep, or of several jobs.

    The table has the arguments that differ, and the last and best values of what the runs have
    printed or written, with their states and costs.
    """
    if is_csv and settings.output != "table":
        raise click.UsageError(f"--csv and -o {settings.output} each name a form: give one of them")
    if curves and settings.output not in ("json", "jsonl"):
        raise click.UsageError("--curves needs -o json; the web UI draws them")
    query = {"others": ",".join(jobs[1:]), "metrics": ",".join(texts)}
    wanted = routes.compare_runs(jobs[0], curves=CURVES_MAX if curves else 0, **query)
    table = settings.api.call(wanted, retry=True)
    named = [_first_match(table, text, jobs[0]) for text in texts]
    if named:
        table["items"].sort(key=partial(_rank, named[0]))
    if is_csv:
        path = routes.export_runs(jobs[0], **query).path
        content = settings.client().request_bytes("GET", path, timeout=settings.timeout_s)
        sys.stdout.buffer.write(content)
    elif settings.output == "table":
        _print(settings, table, table["metrics"] if texts else table["metrics"][:METRICS_SHOWN])
    else:
        print_list(settings, table, ())
    print_notes(settings, table["notes"])


def _first_match(table: RunComparison, text: str, job: str) -> MetricInfo:
    part = text.partition(",")[0].strip().lower()
    found = [each for each in table["metrics"] if part in each["name"].lower()]
    if not found:
        hint = f"hostctl job compare {job} names those that they have"
        if any(run["is_being_read"] for run in table["items"]):
            hint = "hostd is still reading the numbers of some runs, so try again"
        raise NotFoundError(f"no run has a metric with {text!r:.80} in its name", hint=hint)
    return min(found, key=lambda each: each["name"].lower() != part)


def _rank(metric: MetricInfo, run: ComparedRun) -> float:
    own = run["metrics"].get(metric["name"])
    if own is None:
        return float("inf")
    value = own["best"] if metric["goal"] else own["last"]
    if value is None:
        return float("inf")
    return -value if metric["goal"] == "max" else value


def _print(settings: Settings, table: RunComparison, metrics: Sequence[MetricInfo]) -> None:
    runs = table["items"]
    has_namesakes = len({run["name"] for run in runs}) < len(runs)
    columns: list[Column] = [("RUN", lambda run: run["id"] if has_namesakes else run["name"])]
    columns += [(plain(name), partial(_argument, name)) for name in table["arguments"]]
    for metric in metrics:
        name = metric["name"]
        columns.append((f">{plain(name)}", partial(_last, name)))
        if metric["goal"] and metric["has_curve"]:
            columns.append((f">({metric['goal']})", partial(_best, name)))
    columns.append(("STATE", _state))
    columns.append((">TIME", lambda run: spell_duration(run["run_s"])))
    if any(run["gpu_hours"] for run in runs):
        columns.append((">GPU-H", lambda run: f"{run['gpu_hours']:.2f}"))
    else:
        columns.append((">CORE-H", lambda run: f"{run['core_hours']:.2f}"))
    if any(run["dollars"] for run in runs):
        columns.append((">CLOUD", lambda run: f"${run['dollars'] or 0:.2f}"))
    print_table(columns, runs)
    sys.stdout.flush()
    for run in runs:
        for text in run["warnings"]:
            print_warning(plain(f"{run['name']}: {text}"))
    print_notes(settings, _notes(table, len(metrics)))


def _notes(table: RunComparison, shown: int) -> list[str]:
    notes = []
    if not all(run["is_finished"] for run in table["items"]):
        notes.append("* marks an unfinished run, whose values are not final")
    if others := [each["name"] for each in table["metrics"][shown:]]:
        notes.append(f"--metric also shows {', '.join(others):.500}")
    if not table["metrics"] and not any(run["is_being_read"] for run in table["items"]):
        notes.append("no run has printed or written a metric, such as the line: step 40 loss 0.43")
    return notes


def _state(run: ComparedRun) -> str:
    text = run["state"] if run["is_finished"] else f"{run['state']} *"
    return f"{text} (reading)" if run["is_being_read"] else text


def _argument(name: str, run: ComparedRun) -> str:
    return run["arguments"].get(name, "-")


def _last(name: str, run: ComparedRun) -> str:
    metric = run["metrics"].get(name)
    if metric is None:
        return "-"
    return "NaN" if metric["last"] is None else f"{metric['last']:.5g}"


def _best(name: str, run: ComparedRun) -> str:
    metric = run["metrics"].get(name)
    return "-" if metric is None or metric["best"] is None else f"{metric['best']:.5g}"
