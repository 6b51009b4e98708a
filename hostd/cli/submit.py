"""hostctl submit: queue a command as a batch job."""

from __future__ import annotations

import os
import shlex
import sys
from typing import Any

import click

from hostd.cli.group import Command
from hostd.cli.settings import Settings, environment_option
from hostd.cli.units import plain, size
from hostd.errors import ConnectionError, InvalidError, TimeoutError
from hostd.sdk.job_draft import GANG, TEXTS, VALUES, JobDraft
from hostd.sdk.job_options import CLASSES, GRACE_S
from hostd.sdk.job_script import directives, find_script

_SCRIPT, _PLACES = "hostd.submit.script", "hostd.submit.places"
"""In the context's ``meta``: the script, and the line of it that each option is from."""
_SLURM = "hostd.submit.slurm"
"""There too: what its ``#SBATCH`` lines ask for beyond the options."""
LARGEST_SHOWN = 5


class _Submit(Command):
    """Also takes the options that the script has in its ``#HOSTD`` lines; those given win."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        if ctx.resilient_parsing:
            return super().parse_args(ctx, args)
        try:
            os.getcwd()
        except OSError as error:
            raise InvalidError(f"the current directory is gone: {error.strerror}") from None
        given = list(args)
        rest = super().parse_args(ctx, args)
        script = ctx.meta[_SCRIPT] = find_script(ctx.params["words"])
        places = ctx.meta[_PLACES] = {}
        reads = ctx.params["slurm"]
        written: list[str] = []
        if reads:
            from hostd.cli.submit_slurm import from_sbatch

            written, ctx.meta[_SLURM] = from_sbatch(script, _warn)
            places.update(dict.fromkeys(self._named(ctx, "#SBATCH", written), "#SBATCH"))
        for where, words in directives(script, _warn, reads_sbatch=reads) if script else ():
            places.update(dict.fromkeys(self._named(ctx, where, words), where))
            if "slurm" in places:
                raise InvalidError(
                    f"{where}: --slurm is for the command line", hint="hostctl submit --slurm FILE"
                )
            written += words
        if not written:
            return rest
        for name in self.make_parser(ctx).parse_args(list(given))[0]:
            places.pop(name, None)
        ctx.params.clear()
        try:
            return super().parse_args(ctx, [*written, *given])
        except click.BadParameter as error:
            where = places.get(error.param and error.param.name, "#HOSTD")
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
        print(f"warning: {text}", file=sys.stderr)


@click.command(cls=_Submit, context_settings={"allow_interspersed_args": False})
@click.option("--name", help="Of the job; default: its script's, and four characters.")
@click.option("--image", help="Name or id of an image, or a Dockerfile; default: Debian, Python.")
@click.option(
    "--pip", multiple=True, metavar="PACKAGE", help="Install it in the image; repeatable."
)
@click.option(
    "--requirements",
    multiple=True,
    metavar="FILE",
    help="Install requirements.txt, pyproject.toml, uv.lock or environment.yml; repeatable.",
)
@click.option("--cpu", type=float, metavar="CORES", help="Cores asked for.")
@click.option("--memory", metavar="SIZE", help="Memory asked for: 512M, 16G; MiB without a unit.")
@click.option("--gpus", metavar="N|TYPE[:N]", help="GPUs for it alone: 2, A100, H100:2.")
@click.option("--gpu-memory", metavar="SIZE", help="Share a GPU, and take so much of it: 10G.")
@click.option("--nodes", type=int, metavar="N", help="Run a gang of N ranks, each of that size.")
@click.option("--spread", is_flag=True, help="Each rank on a host of its own.")
@click.option("--ends-with", metavar="all|rank0", help="Whose success ends the gang (all).")
@click.option("--network", metavar="own|host", help="The hosts' own, if they allow it (own).")
@click.option("--rdma", is_flag=True, help="The hosts' InfiniBand devices and network.")
@click.option("--host", multiple=True, metavar="HOST", help="Run on one of these; repeatable.")
@click.option("--label", multiple=True, metavar="KEY=VALUE", help="Of its host; repeatable.")
@click.option(
    "--cloud", metavar="never|auto|only", help="Use a cloud pool (auto: if the lab is full)."
)
@click.option("--time", metavar="TIME", help="Its limit: 1h30m, 3d, 02:00:00, 1-12:00:00 (24h).")
@click.option("--grace", metavar="TIME", help="Between SIGTERM and SIGKILL at a stop (30s).")
@click.option("--retries", type=click.IntRange(0, 100), default=0, help="After failures.")
@click.option("--array", metavar="INDEXES", help="A task for each: 0-99%8 ($HOSTD_ARRAY_INDEX).")
@click.option("--dependency", metavar="KIND:ID", help="Start after other jobs: afterok:ID.")
@click.option("--priority", type=int, metavar="N", help="Among your own jobs; higher goes first.")
@click.option("--class", "work_class", metavar="CLASS", help=f"{', '.join(CLASSES)}.")
@click.option("--hold", is_flag=True, help="Keep it waiting until hostctl job release.")
@click.option("--signal", metavar="SIG[@S]", help="Before its limit and preemption: USR1@120.")
@click.option("--notify", multiple=True, metavar="TARGET", help="Tell of its end; repeatable.")
@click.option("--env", multiple=True, metavar="KEY[=VALUE]", help="Set it, or pass it on.")
@click.option("--secret", multiple=True, metavar="NAME", help="Set its variables; repeatable.")
@click.option("--volume", multiple=True, metavar="NAME:PATH[:ro]", help="Mount it; repeatable.")
@click.option(
    "--host-dir", multiple=True, metavar="DIR[:PATH][:ro]", help="Mount the host's; repeatable."
)
@click.option("--slurm", is_flag=True, help="Read the script's #SBATCH lines, and give it srun.")
@click.option("--gitignore", is_flag=True, help="Leave out the files that git ignores.")
@click.option("--no-files", is_flag=True, help="Do not bring the current directory.")
@click.option("--dry-run", is_flag=True, help="Show what would be submitted, and stop.")
@click.option("--wait", is_flag=True, help="Follow it, and end with its exit status.")
@environment_option
@click.argument("words", nargs=-1, required=True, type=click.UNPROCESSED, metavar="[--] COMMAND...")
@click.pass_obj
def command(
    settings: Settings, /, words: tuple[str, ...], wait: bool, **options: Any
) -> int | None:
    """Queue a command as a batch job.

    The files of the current directory go with it as they are now, but for those in .hostdignore.
    A script may have options in comments: #HOSTD --cpu 4 --memory 8G

    hostctl job list shows the queue, hostctl attach ID follows the job and ends with its exit
    status, and hostctl job get ID fetches what it wrote.
    """
    from hostd.cli.progress import progress
    from hostd.sdk.job_submit import submit

    meta = click.get_current_context().meta
    options["slurm"] = meta.get(_SLURM)
    job = JobDraft(words, meta[_SCRIPT], options, meta[_PLACES], _warn)
    if not (options["gitignore"] or settings.quiet) and (hint := job.files.git_hint()):
        print(f"hint: {hint}", file=sys.stderr)
    if options["dry_run"]:
        _dry_run(settings, job)
        return None
    shown = progress(settings)
    with shown.shown():
        record = submit(settings.client(), job, shown, timeout_s=settings.timeout_s)
    _tell(settings, record["notes"])
    if wait:
        from hostd.cli.attach import follow

        shown.say(f"job {record['id']} ({job.name}) is submitted")
        return follow(settings, record["id"], tail=1_000_000)
    if settings.output in ("json", "jsonl"):
        print(f'{{"id": "{record["id"]}"}}')
    else:
        print(record["id"])
    return None


def _tell(settings: Settings, notes: list[str]) -> None:
    for note in () if settings.quiet else notes:
        print(f"note: {plain(note)}", file=sys.stderr)


def _dry_run(settings: Settings, job: JobDraft) -> None:
    from hostd.sdk.job_submit import check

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
        "name": job.name,
        "command": job.command,
        "directory": job.directory,
        **{key: options[key] for key in ("image", "requirements", "pip", "hold", *TEXTS)},
        **{key: values[key] for key in ("retries", "priority", "work_class", *GANG)},
        **{key: values[key] for key in ("cpu", "gpus", "host", "label", "cloud", "secret")},
        **{key: [each._asdict() for each in values[key]] for key in ("volume", "host_dir")},
        "memory_mib": values["memory"],
        "time_s": values["time"],
        "grace_s": GRACE_S if values["grace"] is None else values["grace"],
        "env": list(values["env"]),
        "files": sizes,
    }
    lines: list[tuple[str, object]] = [("name", job.name), ("command", shlex.join(job.command))]
    shown = {**options, "time": options["time"] or "24h", "env": tuple(values["env"])}
    for key in ("image", "requirements", "pip", *list(VALUES)[1:], *TEXTS, "hold"):
        given = shown[key] if isinstance(shown[key], tuple) else [shown[key]]
        lines += [(key.removeprefix("work_").replace("_", "-"), each) for each in given if each]
    lines.append(("files", f"{len(sizes):,}, {size(sum(sizes.values()))}"))
    largest = sorted(sizes, key=lambda path: -sizes[path])[:LARGEST_SHOWN]
    print_record(settings, record, [*lines, *(("", f"{size(sizes[p]):>9}  {p}") for p in largest)])
