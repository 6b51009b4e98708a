"""hostctl submit: queue a command as a batch job.

The job is a detached app with one function (``hostd/sdk/job.py``) and one spawned call, so that it
has everything calls have: a place in the queue, logs, retries, an explanation, an exit status.
"""

from __future__ import annotations

import os
import re
import shlex
import sys
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

import click

from hostd.cli.group import Command
from hostd.cli.settings import Settings, environment_option
from hostd.errors import InvalidError, NoCapacityError, NotFoundError
from hostd.sdk import job_options
from hostd.sdk.job_script import (
    SHELL_SUFFIXES,
    SUFFIXES,
    Script,
    directives,
    find_script,
    script_position,
)

if TYPE_CHECKING:
    from hostd.sdk.image import Image
    from hostd.sdk.job_directory import JobFiles

_SCRIPT, _PLACES = "hostd.submit.script", "hostd.submit.places"
"""In the context's ``meta``: the script, and the line of it that each option is from."""
_VALUES: dict[str, Callable[[Any], Any]] = {
    "name": job_options.name,
    "cpu": job_options.cores,
    "memory": job_options.mebibytes,
    "gpus": job_options.gpus,
    "host": job_options.hosts,
    "label": job_options.labels,
    "time": job_options.time_limit_s,
    "grace": job_options.grace_s,
    "env": job_options.variables,
    "secret": job_options.secrets,
    "volume": job_options.volumes,
    "host_dir": job_options.host_directories,
}
LARGEST_SHOWN = 5
STARTUP_S_MIN = 600.0
"""For the start of its container, however short a job's time limit is."""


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
        written: list[str] = []
        for where, words in directives(script, _warn) if script else ():
            places.update(dict.fromkeys(self._named(ctx, where, words), where))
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
@click.option("--host", multiple=True, metavar="HOST", help="Run on one of these; repeatable.")
@click.option("--label", multiple=True, metavar="KEY=VALUE", help="Of its host; repeatable.")
@click.option("--time", metavar="TIME", help="Its limit: 1h30m, 3d, 02:00:00, 1-12:00:00 (24h).")
@click.option("--grace", metavar="TIME", help="Between SIGTERM and SIGKILL at a stop (30s).")
@click.option("--retries", type=click.IntRange(0, 100), default=0, help="After failures.")
@click.option("--env", multiple=True, metavar="KEY[=VALUE]", help="Set it, or pass it on.")
@click.option("--secret", multiple=True, metavar="NAME", help="Set its variables; repeatable.")
@click.option("--volume", multiple=True, metavar="NAME:PATH[:ro]", help="Mount it; repeatable.")
@click.option(
    "--host-dir", multiple=True, metavar="DIR[:PATH][:ro]", help="Mount the host's; repeatable."
)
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

    hostctl attach ID follows the job and ends with its exit status; hostctl logs, explain, calls
    and stop take the ID, too.
    """
    meta = click.get_current_context().meta
    job = _Job(words, meta[_SCRIPT], options, meta[_PLACES])
    if not (options["gitignore"] or settings.quiet) and (hint := job.files.git_hint()):
        print(f"hint: {hint}", file=sys.stderr)
    if options["dry_run"]:
        _show(settings, job)
        return None
    try:
        call_id = _submit(settings, job)
    except NoCapacityError as error:
        raise NoCapacityError(_as_typed(error.text, options), hint=error.hint) from None
    except InvalidError as error:
        if "timeout_s" not in error.text or job.values["time"] <= 86_400:
            raise
        raise InvalidError(
            f"--time {options['time']} is more than 24h, which needs hostd 0.2.0 on the cluster"
        ) from None
    if wait:
        from hostd.cli.attach import follow

        return follow(settings, call_id, tail=1_000_000)
    if settings.output in ("json", "jsonl"):
        print(f'{{"id": "{call_id}"}}')
    else:
        print(call_id)
    return None


class _Job:
    """All that is known of a job without the cluster. Making one raises InvalidError."""

    def __init__(
        self,
        words: Sequence[str],
        script: Script | None,
        options: dict[str, Any],
        places: dict[str, str],
    ) -> None:
        from hostd.sdk.job_directory import DIRECTORY, JobFiles
        from hostd.sdk.job_image import job_image

        self.options = options
        """As they were typed."""
        self.values = {key: _value(key, options[key], places.get(key)) for key in _VALUES}
        self.name: str = self.values["name"] or _default_name(words)
        self.image: Image = job_image(options["image"], options["requirements"], options["pip"])
        self.directory = "/root" if options["no_files"] else DIRECTORY
        paths = [each.path for each in (*self.values["volume"], *self.values["host_dir"])]
        if twice := [path for path in paths if paths.count(path) > 1]:
            raise InvalidError(f"--volume and --host-dir name {twice[0]} more than once")
        self.files: JobFiles = JobFiles(paths, _warn)
        if not options["no_files"]:
            self.files.add_directory(gitignore=options["gitignore"])
        self.command = list(words)
        if script is not None:
            self._run_script(script)
        elif not options["no_files"]:
            self._refuse_missing_script()

    def _run_script(self, script: Script) -> None:
        interpreter: tuple[str, ...] = ()
        if script.position == 0 and script.path.lower().endswith(SUFFIXES):
            is_shell = script.path.lower().endswith(SHELL_SUFFIXES)
            interpreter = ("bash",) if is_shell else ("python3", "-u")
        is_program = script.position == 0 and not interpreter
        self.command[script.position] = self.files.add_script(script, is_program=is_program)
        self.command[:0] = interpreter

    def _refuse_missing_script(self) -> None:
        """A mistyped script would fail only after its wait in the queue."""
        position = script_position(self.command)
        path = "" if position is None else self.command[position]
        if not path.endswith(SUFFIXES) or os.path.isabs(path) or path.startswith(".."):
            return
        adds_programs = any(self.options[key] for key in ("image", "pip", "requirements", "env"))
        may_be_on_path = position == 0 and "/" not in path and adds_programs
        parts = os.path.normpath(path).split(os.sep)
        has_link = any(os.path.islink(os.path.join(*parts[: n + 1])) for n in range(len(parts)))
        is_mounted = self.files.is_mounted("/".join([self.directory, *parts]))
        if not (may_be_on_path or has_link or is_mounted):
            raise InvalidError(f"{path} is not a file in {os.getcwd()}")


def _value(key: str, typed: object, where: str | None) -> Any:
    try:
        return _VALUES[key](typed)
    except InvalidError as error:
        if where is None:
            raise
        raise InvalidError(f"{where}: {error.text}", hint=error.hint) from None


def _as_typed(text: str, options: dict[str, Any]) -> str:
    """A refusal of the cluster, with this command's options in place of the SDK's keywords."""
    typed = {
        "cpu": f"--cpu {options['cpu'] or 0:g}",
        "memory": f"--memory {options['memory']}",
        "gpu": f"--gpus {options['gpus']}",
    }
    keyword = r"(?<=has )(cpu|gpu|memory)=[\w.:-]+(?: MiB)?"
    return re.sub(keyword, lambda found: typed[found[1]], text)


def _default_name(words: Sequence[str]) -> str:
    """The script, module or program, and some characters that tell two jobs of it apart."""
    scripts = [word for word in words if word.endswith(SUFFIXES) and " " not in word]
    if "-m" in words[1:-1][:2]:
        word = words[words.index("-m") + 1]
    elif scripts:
        word = os.path.splitext(scripts[0])[0]
    else:
        word = words[script_position(words) or 0]
    stem = re.sub(r"[^A-Za-z0-9_.]+", "-", os.path.basename(word))[:59].strip("-.") or "job"
    return f"{stem}-{''.join('0123456789abcdefghjkmnpqrstvwxyz'[n % 32] for n in os.urandom(4))}"


def _show(settings: Settings, job: _Job) -> None:
    """Print a job for ``--dry-run``."""
    from hostd.cli.output import print_record
    from hostd.cli.units import size
    from hostd.sdk.job import GRACE_S

    options, values = job.options, job.values
    sizes = {path.removeprefix(f"{job.directory}/"): n for path, n in job.files.sizes.items()}
    record = {
        "id": "",
        "name": job.name,
        "command": job.command,
        "directory": job.directory,
        **{key: options[key] for key in ("image", "requirements", "pip", "retries")},
        **{key: values[key] for key in ("cpu", "gpus", "host", "label", "secret")},
        **{key: [each._asdict() for each in values[key]] for key in ("volume", "host_dir")},
        "memory_mib": values["memory"],
        "time_s": values["time"],
        "grace_s": GRACE_S if values["grace"] is None else values["grace"],
        "env": list(values["env"]),
        "files": sizes,
    }
    lines: list[tuple[str, object]] = [("name", job.name), ("command", shlex.join(job.command))]
    shown = {**options, "time": options["time"] or "24h", "env": tuple(values["env"])}
    for key in ("image", "requirements", "pip", *list(_VALUES)[1:], "retries"):
        given = shown[key] if isinstance(shown[key], tuple) else [shown[key]]
        lines += [(key.replace("_", "-"), each) for each in given if each]
    lines.append(("files", f"{len(sizes):,}, {size(sum(sizes.values()))}"))
    largest = sorted(sizes, key=lambda path: -sizes[path])[:LARGEST_SHOWN]
    print_record(settings, record, [*lines, *(("", f"{size(sizes[p]):>9}  {p}") for p in largest)])


def _submit(settings: Settings, job: _Job) -> str:
    from hostd.cli.progress import progress
    from hostd.cli.units import plain
    from hostd.sdk import job as runner
    from hostd.sdk.app import TAG_LENGTH_MAX, App
    from hostd.sdk.image import Image
    from hostd.sdk.options import TIMEOUT_S_MAX

    values, env = job.values, dict(job.values["env"])
    if job.options["time"] is not None:
        env[runner.TIME_VARIABLE] = job.options["time"].strip()
    if values["grace"] is not None:
        env[runner.GRACE_VARIABLE] = f"{values['grace']:g}"
    app = App(job.name, tags={"command": plain(shlex.join(job.command))[:TAG_LENGTH_MAX]})
    function = app.function(
        image=Image(job.image.steps, (job.files,)),
        name=job.name,
        cpu=values["cpu"],
        memory=values["memory"],
        gpu=values["gpus"],
        hosts=values["host"],
        labels=values["label"],
        startup_timeout=min(max(values["time"], STARTUP_S_MIN), TIMEOUT_S_MAX),
        retries=job.options["retries"],
        env=env,
        include_source=False,
        single_use_containers=True,
        **_attached(settings, job),
    )(runner.run)
    function.fields["timeout_s"] = values["time"]  # Beyond the day that functions may have.
    shown = progress(settings)
    with (
        shown.shown(),
        app.run(
            client=settings.client(),
            observer=shown,
            detach=True,
            environment_name=job.options["environment"],
        ),
    ):
        call = function.spawn(job.command, job.directory)
    return call.object_id


def _attached(settings: Settings, job: _Job) -> dict[str, Any]:
    """The job's secrets and mounts, looked up before its image is built."""
    values = job.values
    if not (values["secret"] or values["volume"] or values["host_dir"]):
        return {}
    from hostd.sdk.context import environment_of
    from hostd.sdk.secrets import Secret
    from hostd.sdk.volumes import HostDirectory, Volume

    def found(kind: Any, option: str, name: str, create: str) -> Any:
        named = kind.from_name(name, client=settings.client())
        try:
            named.id_in(environment_of(job.options["environment"]))
        except NotFoundError as error:
            raise NotFoundError(f"{option} {name}: {error.text}", hint=create) from None
        return named

    volumes: dict[str, object] = {
        path: HostDirectory(source, read_only=is_read_only)
        for source, path, is_read_only in values["host_dir"]
    }
    for name, path, is_read_only in values["volume"]:
        volume = found(Volume, "--volume", name, f"hostctl volume create {name}")
        volumes[path] = volume.with_mount_options(read_only=is_read_only)
    secrets = [
        found(Secret, "--secret", name, f"hostctl secret create {name} KEY=VALUE")
        for name in values["secret"]
    ]
    return {"secrets": secrets, "volumes": volumes}
