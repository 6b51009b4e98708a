"""``hostctl doctor --lab``: the table of its steps, the plan that it shows first, and the run."""

from __future__ import annotations

import json
import sys
import time
import warnings
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing
from typing import NamedTuple

import click

from hostd.cli.doctor import print_check
from hostd.cli.model.model_sources import parse_source
from hostd.cli.settings import Settings, is_terminal
from hostd.cli.trials import extension_step, machine_steps, model_step, start_steps, torch_steps
from hostd.cli.trials.gpu_trial import gpu_steps
from hostd.cli.trials.lab import PULLED, Lab, Options
from hostd.cli.trials.report import Report, safe
from hostd.cli.trials.trial import LOOK_S, SkippedError, Steps, Timer
from hostd.errors import InvalidError
from hostd.shared.units import spell_duration

PROGRESS_EVERY_S = 15.0


class Step(NamedTuple):
    """One step of the acceptance test."""

    name: str
    title: str
    minutes: int
    run: Callable[[Lab], Steps]
    downloads: Callable[[Lab], Iterable[str]] = lambda _lab: ()


def _check_gpus(lab: Lab) -> Steps:
    if not lab.gpus:
        raise SkippedError("no host has a GPU")
    return gpu_steps(lab.settings, lab.timer, lab.list_gpus)


def _pulled(lab: Lab) -> list[str]:
    return [f"the image {lab.options.pull or f'{PULLED} (about 2 MB)'}"]


STEPS = (
    Step("hosts", "each host's own checks, its driver, and a job", 10, machine_steps.check_hosts),
    Step("disks", "each host's disk", 5, machine_steps.check_disks),
    Step("links", "the links between the hosts", 10, machine_steps.check_links),
    Step("live-volume", "a live volume between the hosts", 5, machine_steps.check_live_volume),
    Step("registry", "a pull from a registry", 5, machine_steps.check_registry, _pulled),
    Step("gpus", "a CUDA kernel on each GPU, and sharing a GPU", 5, _check_gpus),
    Step("starts", "a CUDA kernel through each way to start work", 10, start_steps.check_starts),
    Step("install", "an image with PyTorch", 30, torch_steps.install, torch_steps.downloads),
    Step("torch", "torch.compile and a DataLoader on each GPU", 20, torch_steps.train),
    Step(
        "extension",
        "a CUDA extension in a project's build",
        20,
        extension_step.check_extension,
        extension_step.downloads,
    ),
    Step("reduce-cards", "an all-reduce between GPUs", 10, torch_steps.reduce_between_cards),
    Step("reduce-hosts", "an all-reduce between hosts", 10, torch_steps.reduce_between_hosts),
    Step(
        "model",
        "a served model that sleeps and wakes",
        60,
        model_step.check_model,
        model_step.downloads,
    ),
)
_NEED_TORCH = {"torch", "extension", "reduce-cards", "reduce-hosts"}


def chosen_steps(options: Options) -> list[Step]:
    """Return the steps that ``--only`` and ``--skip`` leave. Raises InvalidError."""
    known = [each.name for each in STEPS]
    only, skip = (
        {n for e in given for n in e.split(",")} for given in (options.only, options.skip)
    )
    hint = f"the steps are {', '.join(known)}"
    if unknown := sorted((only | skip).difference(known)):
        raise InvalidError(f"there is no step {unknown[0]!r:.40}", hint=hint)
    names = (only or set(known) - {"install"}) - skip
    if names & _NEED_TORCH and not options.image:
        names |= {"install"} - skip
    if not names:
        raise InvalidError("--only and --skip leave no step", hint=hint)
    return [each for each in STEPS if each.name in names]


def try_lab(settings: Settings, options: Options) -> int:
    """Run the acceptance test, and return the exit status."""
    steps = chosen_steps(options)
    if options.model is not None:
        parse_source(options.model)
    lab = Lab(settings, options)
    downloads = [safe(text) for each in steps for text in each.downloads(lab)]
    if options.image and _NEED_TORCH.intersection(each.name for each in steps):
        downloads.append(safe(f"the image {options.image}"))
    if options.dry_run:
        plan = {"steps": [e.name for e in steps], "downloads": downloads, "caveats": lab.caveats()}
        is_json = settings.output in ("json", "jsonl")
        print(json.dumps(plan) if is_json else "\n".join(_plan(lab, steps, downloads)))
        return 0
    print("\n".join(_plan(lab, steps, downloads)), file=sys.stderr)
    is_asked = downloads and not settings.yes and is_terminal(sys.stdin)
    if is_asked and not click.confirm("Go on?", default=True, err=True):
        return 1
    report, checks = Report(lab, [each.name for each in steps]), []
    report.write()
    # The checks find out what these warnings of Job.submit only predict.
    warnings.filterwarnings("ignore", "its image has")
    try:
        for number, step in enumerate(steps, 1):
            _tell(settings, f"[{number}/{len(steps)}] {step.name}: {step.title}")
            checks += _run(lab, step, report)
    finally:
        lines = [report.summary(), *lab.caveats(), f"The report is in {report.path}."]
        print("\n".join(map(safe, lines)), file=sys.stderr)
    verdicts = {name: each.verdict for name, each in report.outcomes.items()}
    if settings.output == "json":
        more = {"steps": verdicts, "caveats": lab.caveats(), "report": str(report.path)}
        print(json.dumps({"items": checks, "next_cursor": None, **more}, indent=2))
    return int("failed" in verdicts.values())


def _limit_s(lab: Lab, step: Step) -> float:
    return lab.options.time_limit or 60 * step.minutes


def _plan(lab: Lab, steps: list[Step], downloads: list[str]) -> Iterator[str]:
    yield "These steps run, each within its time limit:"
    for each in steps:
        yield f"  {each.name:13} {spell_duration(_limit_s(lab, each)):>6}  {each.title}"
    yield "The hosts download the following, unless they have it already:"
    yield from (f"  {each}" for each in downloads)
    yield "  Debian's packages for the default image, if hostd was not installed from a bundle"
    yield from map(safe, lab.caveats())


def _run(lab: Lab, step: Step, report: Report) -> list[dict[str, str]]:
    """Run a step, and print its findings and its progress as they come."""
    settings, checks, told_s = lab.settings, [], 0.0
    timer = lab.timer = Timer(_limit_s(lab, step))

    def whole() -> Steps:
        if not lab.hosts and step.name != "hosts":
            raise SkippedError("no host takes work")
        yield from step.run(lab)

    with closing(lab.trial().attempt(whole(), "see hostctl doctor")) as findings:
        for finding in findings:
            if finding is not None:
                checks.append(report.add(step.name, finding))
                if settings.output == "jsonl":
                    print(json.dumps(checks[-1]))
                elif settings.output != "json":
                    print_check(settings, checks[-1])
                sys.stdout.flush()
                continue
            if timer.elapsed_s >= told_s + PROGRESS_EVERY_S:
                told_s = timer.elapsed_s
                spent = f"{spell_duration(round(told_s))} of {spell_duration(timer.limit_s)}"
                _tell(settings, f"      {spent}: {safe(timer.activity):.120}")
            time.sleep(LOOK_S)
    report.outcomes[step.name].took_s = timer.elapsed_s
    report.write()
    return checks


def _tell(settings: Settings, text: str) -> None:
    if not settings.quiet:
        print(text, file=sys.stderr, flush=True)
