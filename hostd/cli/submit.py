"""hostctl submit: queue a command as a batch job."""

from __future__ import annotations

import os
import shlex
import sys
from typing import Any

import click

from hostd.cli.group import Command
from hostd.cli.jobs.late_options import refuse_late_options
from hostd.cli.jobs.submit_doubts import doubts
from hostd.cli.jobs.submit_help import write_options
from hostd.cli.jobs.submit_words import as_command, is_shell_script
from hostd.cli.settings import Settings, environment_option
from hostd.cli.units import plain, size
from hostd.cli.workspaces.submitting import default_workspace
from hostd.errors import ConnectionError, InvalidError, NotFoundError, TimeoutError
from hostd.sdk.submission.job_arguments import ScriptOptions
from hostd.sdk.submission.job_draft import JobDraft
from hostd.sdk.submission.job_options import GRACE_S, OPTIONS
from hostd.sdk.submission.job_script import directives, find_script, has_sbatch_lines
from hostd.sdk.waiting import finish
from hostd.shared.unawaited import refuse_unawaited_workers

_SCRIPT, _WRITTEN = "hostd.submit.script", "hostd.submit.written"
"""In the context's ``meta``: the script, and the ``ScriptOptions`` of its lines."""
_SLURM = "hostd.submit.slurm"
"""There too: what its ``#SBATCH`` lines ask for beyond the options."""
_COMMAND, _IS_SEPARATED = "hostd.submit.command", "hostd.submit.is_separated"
"""And the result of ``as_command``, and whether ``--`` stood before the command."""
LARGEST_SHOWN = 5
NO_SUCH_PROGRAM = 127
"""The exit status that the job would have had."""
ALSO = {"gpus": ("--gpu",)}


class _Submit(Command):
    """Also takes the options that the script has in its ``#HOSTD`` lines; those given win."""

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        write_options(ctx, formatter)

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        if ctx.resilient_parsing:
            return super().parse_args(ctx, args)
        try:
            os.getcwd()
        except OSError as error:
            raise InvalidError(f"the current directory is gone: {error.strerror}") from None
        given = list(args)
        rest = super().parse_args(ctx, args)
        typed = ctx.params["words"]
        ctx.meta[_IS_SEPARATED] = given[: len(given) - len(typed)][-1:] == ["--"]
        ctx.meta[_COMMAND] = as_command(typed)
        script = ctx.meta[_SCRIPT] = find_script(ctx.meta[_COMMAND][0])
        written = ctx.meta[_WRITTEN] = ScriptOptions()
        lines = []
        if ctx.params["slurm"] or has_sbatch_lines(script):
            from hostd.sdk.submission.job_slurm import from_sbatch

            words, ctx.meta[_SLURM] = from_sbatch(script, _warn)
            lines.append(("#SBATCH", words))
        lines += directives(script, _warn) if script else ()
        # A line may also have flags of the command itself, such as --wait, which click reads.
        own: list[str] = []
        places: dict[str | None, str] = {}
        for where, words in lines:
            if others := written.read_line(where, words):
                places.update(dict.fromkeys(self._named(ctx, where, others), where))
                own += others
            if "slurm" in places:
                raise InvalidError(
                    f"{where}: --slurm is for the command line", hint="hostctl submit --slurm FILE"
                )
        if not own:
            return rest
        for name in self.make_parser(ctx).parse_args(list(given))[0]:
            places.pop(name, None)
        ctx.params.clear()
        try:
            return super().parse_args(ctx, [*own, *given])
        except click.BadParameter as error:
            where = places.get(error.param.name if error.param else None, "#HOSTD")
            raise InvalidError(f"{where}: {error.format_message()}") from None

    def _named(self, ctx: click.Context, where: str, words: list[str]) -> list[str]:
        """The options of one ``#HOSTD`` line, which may have nothing else."""
        try:
            found = self.make_parser(ctx).parse_args(list(words))[0]
        except click.UsageError as error:
            raise InvalidError(f"{where}: {error.format_message()}") from None
        others = found.pop("words", None)
        if "--" in words or (isinstance(others, tuple) and others):
            word = "--" if "--" in words else others[0]
            raise InvalidError(
                f"{where}: {word!r} is not an option",
                hint="write #HOSTD --cpu 4; a value with spaces needs quotes",
            )
        return list(found)


def _warn(text: str) -> None:
    if not click.get_current_context().obj.quiet:
        print(plain(f"warning: {text}"), file=sys.stderr)


def _job_options(command: Any) -> Any:
    """Give the command a flag for each row of the table."""
    for each in reversed(OPTIONS):
        command = click.option(
            f"--{each.flag}",
            *ALSO.get(each.flag, ()),
            each.key,
            type=each.kind if each.kind in (int, float) else None,
            is_flag=each.kind is bool or None,  # To click, False means that a value is optional.
            multiple=each.kind is list,
            metavar=each.metavar,
            help=each.help,
        )(command)
    return command


@click.command(cls=_Submit, context_settings={"allow_interspersed_args": False})
@_job_options
@click.option(
    "--slurm",
    is_flag=True,
    help="Run a script without #SBATCH lines as Slurm's too, with srun.",
)
@click.option(
    "--no-workspace",
    is_flag=True,
    help="Do not use a workspace's environment, whatever its setting or the script says.",
)
@click.option("--dry-run", is_flag=True, help="Show what would be submitted, and stop.")
@click.option(
    "--wait", is_flag=True, help="Follow the job's output, and exit with the job's exit status."
)
@environment_option
@click.argument(
    "words",
    nargs=-1,
    required=True,
    type=click.UNPROCESSED,
    metavar="[--] COMMAND...",
)
@click.pass_obj
def command(
    settings: Settings, /, wait: bool, dry_run: bool, no_workspace: bool, **flags: Any
) -> int | None:
    """Queue a command as a batch job.

    The job gets a copy of the current directory as it is now, except for the files in .hostdignore.
    Put the options of submit before the command. Everything after the command is passed to it. A
    script may have options in comments: #HOSTD --cpu 4 --memory 8G

    hostctl job list shows the queue, hostctl attach ID follows the job and ends with its exit
    status, and hostctl job get ID fetches what it wrote.
    """
    from hostd.cli.progress import progress
    from hostd.sdk.submission.job_submit import submit

    meta = click.get_current_context().meta
    given = {
        key: list(value) if isinstance(value, tuple) else value
        for key, value in flags.items()
        # A switch that is not on the command line leaves the script's.
        if value is not False and key != "words"
    }
    executed, variables = meta[_COMMAND]
    given["env"] = [*given["env"], *variables]
    options, places = meta[_WRITTEN].merged({**given, "slurm": meta.get(_SLURM)})
    if no_workspace and flags["workspace"] is not None:
        raise click.UsageError("--workspace cannot be given with --no-workspace")
    options["workspace"], notes = (
        (None, []) if no_workspace else default_workspace(settings, options)
    )
    if not meta[_IS_SEPARATED]:
        refuse_late_options(executed, meta[_SCRIPT], options)
    job = JobDraft(executed, meta[_SCRIPT], options, places, _warn)
    if wait and options["schedule"]:
        raise click.UsageError("--wait cannot be given with --schedule, which never ends")
    job.checks_program = True
    if (script := meta[_SCRIPT]) and is_shell_script(script) and not options.get("slurm"):
        refuse_unawaited_workers(script.path, script.text)
    _tell(settings, notes + job.notes)
    for doubt in (
        () if settings.quiet else doubts(job, meta[_SCRIPT], is_separated=meta[_IS_SEPARATED])
    ):
        _warn(doubt)
    if not (job.options["gitignore"] or settings.quiet) and (hint := job.files.git_hint()):
        print(f"hint: {hint}", file=sys.stderr)
    if dry_run:
        _dry_run(settings, job)
        return None
    shown = progress(settings)
    try:
        with shown.shown():
            client, timeout_s = settings.client(), settings.timeout_s
            new = finish(submit(client, job, shown, timeout_s=timeout_s, tell=shown.say))
    except NotFoundError as error:
        if error.fields.get("option") == "command":
            error.exit_status = NO_SUCH_PROGRAM
        raise
    _tell(settings, new.notes)
    if wait:
        from hostd.cli.attach import follow

        shown.say(f"job {new.id} ({job.name}) is submitted")
        return follow(settings, new.id, tail=1_000_000)
    if settings.output in ("json", "jsonl"):
        print(f'{{"id": "{new.id}"}}')
    else:
        print(new.id)
    return None


def _tell(settings: Settings, notes: list[str]) -> None:
    for note in () if settings.quiet else notes:
        print(plain(note if note.startswith("warning: ") else f"note: {note}"), file=sys.stderr)


def _dry_run(settings: Settings, job: JobDraft) -> None:
    from hostd.sdk.submission.job_submit import check

    try:
        _tell(settings, check(settings.client(), job, timeout_s=settings.timeout_s))
    except (ConnectionError, TimeoutError) as error:
        _tell(settings, [f"the cluster has not checked this job: {error.text}"])
    _show(settings, job)


def _show(settings: Settings, job: JobDraft) -> None:
    """Print a job for ``--dry-run``."""
    from hostd.cli.output import print_record

    options, values = job.options, job.values
    sizes = {path.removeprefix(f"{job.directory}/"): n for path, n in job.files.sizes.items()}
    record = {
        "id": "",
        **{
            each.key: values[each.key]
            for each in OPTIONS
            if each.key not in ("memory", "time", "grace")  # These have their unit in the name.
        },
        "name": job.name,
        "command": job.command,
        "directory": job.directory,
        **{key: [each._asdict() for each in values[key]] for key in ("volume", "host_dir")},
        "memory_mib": values["memory"],
        "time_s": values["time"],
        "grace_s": GRACE_S if values["grace"] is None else values["grace"],
        "env": list(values["env"]),
        "files": sizes,
    }
    lines: list[tuple[str, object]] = [("name", job.name), ("command", shlex.join(job.command))]
    shown = {**options, "name": None, "time": options["time"] or "24h", "env": record["env"]}
    for option in OPTIONS:
        given = shown[option.key] if option.kind is list else [shown[option.key]]
        lines += [(option.flag, each) for each in given if each]
    if values["each"]:
        lines.append(("tasks", f"{len(values['each']['rows']):,}"))
    lines.append(("files", f"{len(sizes):,}, {size(sum(sizes.values()))}"))
    largest = sorted(sizes, key=lambda path: -sizes[path])[:LARGEST_SHOWN]
    print_record(settings, record, [*lines, *(("", f"{size(sizes[p]):>9}  {p}") for p in largest)])
