"""hostctl submit: queue a command as a batch job.

The job is a detached app with one function (``hostd/sdk/job.py``) and one spawned call, so that it
has everything calls have: a place in the queue, logs, retries, an explanation, an exit status.
"""

from __future__ import annotations

import os
import re
import shlex
from itertools import islice
from typing import Any

import click

from hostd.cli.attach import follow
from hostd.cli.group import Command
from hostd.cli.progress import progress
from hostd.cli.settings import Settings, environment_option
from hostd.errors import InvalidError

DIRECTORY = "/root/job"
"""Where the current directory's files lie in the container."""
DIRECTIVE = re.compile(r"# ?HOSTD\s")
"""Formatters of Python put the space there."""
DIRECTIVE_LINES_MAX = 100
IGNORED = (".git", ".venv", "venv", "node_modules", "**/__pycache__", ".hostd")
INTERPRETERS = {".py": ("python3", "-u"), ".sh": ("bash",)}


class _Submit(Command):
    """Also takes the options that the script has in its ``#HOSTD`` lines; those given win."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        given = list(args)
        rest = super().parse_args(ctx, args)
        words = ctx.params.get("words") or ()
        written = _directives(words[0]) if words else []
        if written:
            ctx.params.clear()
            rest = super().parse_args(ctx, [*written, *given])
        return rest


def _directives(path: str) -> list[str]:
    """The options in the first comment lines of a script."""
    if not path.endswith(tuple(INTERPRETERS)) or not os.path.isfile(path):
        return []
    found: list[str] = []
    with open(path, encoding="utf-8", errors="replace") as file:
        for line in islice(file, DIRECTIVE_LINES_MAX):
            if directive := DIRECTIVE.match(line):
                found += shlex.split(line[directive.end() :])
            elif line.strip() and not line.startswith("#"):
                break
    return found


@click.command(cls=_Submit, context_settings={"allow_interspersed_args": False})
@click.option("--name", help="Of the job; default: its command.")
@click.option("--image", help="Name or id of an image, or a Dockerfile; default: Debian, Python.")
@click.option(
    "--pip", multiple=True, metavar="PACKAGE", help="Install it in the image; repeatable."
)
@click.option("--cpu", type=float, metavar="CORES", help="Cores asked for.")
@click.option("--memory", metavar="SIZE", help="Memory asked for: 512M, 16G; MiB without a unit.")
@click.option("--gpus", metavar="N|TYPE[:N]", help="GPUs for it alone: 2, A100, H100:2.")
@click.option("--host", multiple=True, metavar="HOST", help="Run on one of these; repeatable.")
@click.option("--label", multiple=True, metavar="KEY=VALUE", help="Of its host; repeatable.")
@click.option("--time", "time_limit", metavar="TIME", help="30m, 12h (24h, the most).")
@click.option("--retries", type=click.IntRange(0, 100), default=0, help="After failures.")
@click.option("--env", multiple=True, metavar="KEY[=VALUE]", help="Set it, or pass it on.")
@click.option("--no-files", is_flag=True, help="Do not bring the current directory.")
@click.option("--wait", is_flag=True, help="Follow it, and end with its exit status.")
@environment_option
@click.argument("words", nargs=-1, required=True, type=click.UNPROCESSED, metavar="[--] COMMAND...")
@click.pass_obj
def command(
    settings: Settings, /, words: tuple[str, ...], wait: bool, **options: Any
) -> int | None:
    """Queue a command as a batch job.

    The files of the current directory go with it as they are now. A script (.py, .sh) may have
    options in comments: #HOSTD --cpu 4 --memory 8G

    hostctl attach ID follows the job and ends with its exit status; hostctl logs, explain, calls
    and stop take the ID, too.
    """
    call_id = _submit(settings, words, options)
    if wait:
        return follow(settings, call_id, tail=1_000_000)
    if settings.output in ("json", "jsonl"):
        print(f'{{"id": "{call_id}"}}')
    else:
        print(call_id)
    return None


def _submit(settings: Settings, words: tuple[str, ...], options: dict[str, Any]) -> str:
    from hostd.sdk import job
    from hostd.sdk.app import App

    name = options["name"] or re.sub(r"[^A-Za-z0-9_.-]", "-", os.path.basename(words[0]))
    app = App((name[:64].lstrip("-.")) or "job")
    function = app.function(
        image=_image(options),
        name="job",
        cpu=options["cpu"],
        memory=_mebibytes(options["memory"]),
        gpu=_gpus(options["gpus"]),
        hosts=options["host"],
        labels=dict(pair.partition("=")[::2] for pair in options["label"]),
        timeout=_seconds(options["time_limit"]),
        retries=options["retries"],
        env=_variables(options["env"]),
        include_source=False,
        single_use_containers=True,
    )(job.run)
    shown = progress(settings)
    with (
        shown.shown(),
        app.run(
            client=settings.client(),
            observer=shown,
            detach=True,
            environment_name=options["environment"],
        ),
    ):
        interpreter = INTERPRETERS.get(os.path.splitext(words[0])[1], ())
        is_script = bool(interpreter) and os.path.isfile(words[0])
        directory = "/root" if options["no_files"] else DIRECTORY
        call = function.spawn([*(interpreter if is_script else ()), *words], directory)
    return call.object_id


def _gpus(text: str | None) -> str | None:
    """A number alone takes GPUs of any type; 0 none."""
    if not text or not text.isdecimal():
        return text or None
    return f"any:{text}" if int(text) else None


def _image(options: dict[str, Any]) -> Any:
    from hostd.sdk.image import Image

    ref = options["image"]
    if ref is None:
        image = Image.debian_slim()
    elif os.path.isfile(ref):
        image = Image.from_dockerfile(ref)
    else:
        image = Image.from_id(ref) if ref.startswith("im-") else Image.from_name(ref)
    if options["pip"]:
        image = image.pip_install(*options["pip"])
    if not options["no_files"]:
        image = image.add_local_dir(".", DIRECTORY, ignore=IGNORED)
    return image


def _mebibytes(text: str | None) -> int | None:
    if text is None:
        return None
    found = re.fullmatch(r"(\d+(?:\.\d+)?)\s*([KMGT]?)(?:i?B)?", text.strip(), re.IGNORECASE)
    if found is None:
        raise InvalidError(f"--memory is {text!r}, expected a size such as 512M or 16G")
    factor = {"": 1.0, "K": 1 / 1024, "M": 1.0, "G": 1024.0, "T": 1024.0**2}[found[2].upper()]
    return round(float(found[1]) * factor)


def _seconds(text: str | None) -> float:
    if text is None:
        return 86_400.0
    found = re.fullmatch(r"(\d+(?:\.\d+)?)([smhd]?)", text.strip())
    if found is None:
        raise InvalidError(f"--time is {text!r}, expected a time such as 30m or 12h")
    return float(found[1]) * {"": 60, "s": 1, "m": 60, "h": 3_600, "d": 86_400}[found[2]]


def _variables(pairs: tuple[str, ...]) -> dict[str, str]:
    variables = {}
    for pair in pairs:
        key, equals, value = pair.partition("=")
        if not equals and key not in os.environ:
            raise InvalidError(f"--env {key}: it is not set here", hint=f"--env {key}=VALUE")
        variables[key] = value if equals else os.environ[key]
    return variables
