"""hostctl job compare."""

from __future__ import annotations

import math
import sys
from collections.abc import Callable, Sequence
from functools import partial

import click

from hostd.cli.group import Command
from hostd.cli.output import (
    ColumnsOf,
    print_csv,
    print_list,
    print_notes,
    print_table,
    print_warning,
)
from hostd.cli.settings import Settings
from hostd.cli.units import plain
from hostd.errors import NotFoundError
from hostd.sdk.api import routes
from hostd.sdk.api.replies import ComparedRun, MetricInfo, RunComparison, RunGroup
from hostd.shared.units import spell_duration, spell_metric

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
    help="Show the metrics that match this; repeatable. The first one ranks the runs, and a plain"
    " word such as accuracy means its validation figure. TEXT:min or TEXT:max says what is good.",
)
@click.option("-a", "--all", "is_all", is_flag=True, help="Add the other jobs of the same name.")
@click.option(
    "--mean-over",
    multiple=True,
    metavar="NAME",
    help="Average the scores of runs that differ only in this value, such as seed; repeatable.",
)
@click.option("--csv", "is_csv", is_flag=True, help="Print CSV, for a spreadsheet.")
@click.option("--curves", is_flag=True, help="With -o json, add the points of the curves.")
@click.pass_obj
def command(
    settings: Settings,
    jobs: tuple[str, ...],
    *,
    texts: tuple[str, ...],
    is_all: bool,
    mean_over: tuple[str, ...],
    is_csv: bool,
    curves: bool,
) -> None:
    """Compare the runs of a sweep, or of several jobs.

    The table has the arguments that differ, and the last and best values of what the runs have
    printed or written, with their states and costs. The run with the best score comes first.
    """
    if is_csv and settings.output != "table":
        raise click.UsageError(f"--csv and -o {settings.output} each name a form: give one of them")
    if curves and settings.output not in ("json", "jsonl"):
        raise click.UsageError("--curves needs -o json; the web UI draws them")
    query = {"others": ",".join(jobs[1:]), "metrics": ",".join(texts)}
    query.update(all="1" if is_all else "", mean_over=",".join(mean_over))
    wanted = routes.compare_runs(jobs[0], curves=CURVES_MAX if curves else 0, **query)
    table = settings.api.call(wanted, retry=True)
    if table["unmatched"]:
        raise _no_metric(table, jobs[0])
    if texts or settings.output == "table":
        table["items"].sort(key=lambda run: run["rank"] or math.inf)
    if is_csv:
        path = routes.export_runs(jobs[0], **query).path
        content = settings.client().request_bytes("GET", path, timeout=settings.timeout_s)
        print_csv(content)
    elif mean_over and settings.output == "table":
        _print_groups(table)
    elif mean_over and settings.output == "jsonl":
        print_list(settings, {"items": table["groups"]}, ())
    elif settings.output == "table":
        _print(settings, table, table["metrics"] if texts else table["metrics"][:METRICS_SHOWN])
    else:
        print_list(settings, table, ())
    sys.stdout.flush()
    _print_remarks(settings, table)


def _no_metric(table: RunComparison, job: str) -> NotFoundError:
    hint = f"hostctl job compare {job} names those that they have"
    if any(run["is_being_read"] for run in table["items"]):
        hint = "hostd is still reading the numbers of some runs, so try again"
    text = table["unmatched"][0]
    return NotFoundError(f"no run has a metric with {text!r:.80} in its name", hint=hint)


def _print_remarks(settings: Settings, table: RunComparison) -> None:
    if ranking := table["ranking"]:
        print_notes(settings, [f"ranked by {ranking['text']}"])
        for text in ranking["warnings"]:
            print_warning(plain(text))
    if count := len(table["namesakes"]):
        others = "1 other job has" if count == 1 else f"{count} other jobs have"
        print_notes(settings, [f"{others} the same name; --all joins earlier and later sweeps"])
    print_notes(settings, table["notes"])


def _print_groups(table: RunComparison) -> None:
    groups = table["groups"]
    titles = dict.fromkeys(title for each in groups for title in each["arguments"])
    metric = plain(table["ranking"]["metric"]) if table["ranking"] else "no score"
    columns: ColumnsOf[RunGroup] = [
        *((plain(title), partial(_argument, title)) for title in titles),
        (f">MEAN ({metric})", lambda group: _figure(group["mean"])),
        (">STD", lambda group: _figure(group["deviation"], digits=3)),
        (">MIN", lambda group: _figure(group["lowest"])),
        (">MAX", lambda group: _figure(group["highest"])),
        (">RUNS", _count),
    ]
    print_table(columns, groups)
    _print_warnings(table["items"])


def _count(group: RunGroup) -> str:
    count, total = group["count"], len(group["runs"])
    return str(count) if count == total else f"{count} of {total}"


def _figure(value: float | None, digits: int = 5) -> str:
    return "-" if value is None else f"{value:.{digits}g}"


def _print_warnings(runs: Sequence[ComparedRun]) -> None:
    sys.stdout.flush()
    label = _labeller(runs)
    for run in runs:
        for text in run["warnings"]:
            print_warning(plain(f"{label(run)}: {text}"))


def _labeller(runs: Sequence[ComparedRun]) -> Callable[[ComparedRun], str]:
    has_namesakes = len({run["name"] for run in runs}) < len(runs)
    return lambda run: run["id"] if has_namesakes else run["name"]


def _print(settings: Settings, table: RunComparison, metrics: Sequence[MetricInfo]) -> None:
    runs = table["items"]
    columns: list[Column] = [("RUN", _labeller(runs))]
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
    if ranking := table["ranking"]:
        scores = [run["score"]["value"] for run in runs if run["score"]]
        columns.append((f">SCORE ({plain(ranking['metric'])})", partial(_score, scores)))
    print_table(columns, runs)
    _print_warnings(runs)
    print_notes(settings, _notes(table, len(metrics)))


def _notes(table: RunComparison, shown: int) -> list[str]:
    notes = []
    if not all(run["is_finished"] for run in table["items"]):
        notes.append("* marks an unfinished run, whose values are not final")
    ranks = {each["rank"] for run in table["items"] for each in run["metrics"].values()} - {None}
    if ranks:
        which = f"rank {ranks.pop()}" if len(ranks) == 1 else "its lowest rank that reports them"
        notes.append(f"a gang's values are those of {which}; its page draws all ranks")
    if others := [each["name"] for each in table["metrics"][shown:]]:
        notes.append(f"--metric also shows {', '.join(others):.500}")
    if not table["metrics"] and not any(run["is_being_read"] for run in table["items"]):
        notes.append("no run has printed or written a metric, such as the line: step 40 loss 0.43")
    return notes


def _state(run: ComparedRun) -> str:
    text = run["state"] if run["is_finished"] else f"{run['state']} *"
    return f"{text} (reading)" if run["is_being_read"] else text


def _score(scores: Sequence[float], run: ComparedRun) -> str:
    return spell_metric(run["score"]["value"], scores) if run["score"] else "-"


def _argument(name: str, run: ComparedRun | RunGroup) -> str:
    return run["arguments"].get(name, "-")


def _last(name: str, run: ComparedRun) -> str:
    metric = run["metrics"].get(name)
    if metric is None:
        return "-"
    return "NaN" if metric["last"] is None else f"{metric['last']:.5g}"


def _best(name: str, run: ComparedRun) -> str:
    metric = run["metrics"].get(name)
    return "-" if metric is None or metric["best"] is None else f"{metric['best']:.5g}"
