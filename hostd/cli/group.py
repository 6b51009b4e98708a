"""The command line as a whole: the overview, lazy commands, global options, exit status."""

from __future__ import annotations

import importlib
import io
import os
import sys
from collections.abc import Sequence
from typing import Any

import click

from hostd import __version__
from hostd.cli import ALIASES, COMMANDS, SECTIONS
from hostd.cli.failures import report
from hostd.cli.interrupt import end_on_signals
from hostd.cli.settings import Settings, global_options
from hostd.shared.terminal_text import guard_terminal, release_terminal

CONTEXT = {"help_option_names": ["-h", "--help"], "max_content_width": 100}
COMPLETE = "_HOSTCTL_COMPLETE"
"""Set by the shell's completion script: click then prints candidates and exits."""
GLOBAL_OPTIONS_NOTE = "Takes the options of hostctl --help as well."
OVERVIEW = """Run jobs and Python functions on your lab's GPUs.

\b
  hostctl status                     free GPUs, the queue and your own work
  hostctl submit --gpus 1 train.py   queue a job
  hostctl attach JOB                 follow its output
  hostctl job get JOB                fetch what it wrote
"""
SYNONYMS = {"ls": "list", "rm": "delete", "inspect": "show"}
FOR_OLDER_LABS = ("upgrade", "status", "doctor")
"""These work in a lab that is older than hostctl. An upgrade and the installer need them there."""


class Command(click.Command):
    """A command that takes the global options too."""

    def __init__(self, *arguments: Any, **attributes: Any) -> None:
        attributes["context_settings"] = {**CONTEXT, **(attributes.get("context_settings") or {})}
        attributes.setdefault("epilog", GLOBAL_OPTIONS_NOTE)
        super().__init__(*arguments, **attributes)
        self.params += global_options(hidden=True)

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parse the words; while a shell asks for completions, first say where those come from."""
        if ctx.resilient_parsing:
            from hostd.cli.completers import attach

            attach(ctx)
        return super().parse_args(ctx, args)

    def invoke(self, ctx: click.Context) -> Any:
        """Run the command, after a warning if ``--timeout`` seems to stand for ``--time``."""
        is_given = ctx.get_parameter_source("timeout_s") == click.core.ParameterSource.COMMANDLINE
        if is_given and ctx.params.get("time", "") is None and not ctx.obj.quiet:
            print(
                "warning: --timeout limits the wait for an answer, and --time the work",
                file=sys.stderr,
            )
        return super().invoke(ctx)


class CommandGroup(click.Group):
    """Commands about one kind of object, such as ``hostctl image``."""

    command_class: type[click.Command] | None = Command

    def __init__(self, *arguments: Any, **attributes: Any) -> None:
        attributes["context_settings"] = {**CONTEXT, **(attributes.get("context_settings") or {})}
        super().__init__(*arguments, **attributes)
        self.params += global_options(hidden=True)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """The command of this name or of a synonym (ls, rm, inspect)."""
        own = super().get_command(ctx, cmd_name)
        return own or super().get_command(ctx, SYNONYMS.get(cmd_name, cmd_name))

    def resolve_command(
        self,
        ctx: click.Context,
        args: list[str],
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """The command that the first argument names, or a usage error that names the nearest."""
        if args[0] == "help":
            args = [*args[1:], "--help"]
            if len(args) == 1 and not ctx.resilient_parsing:
                click.echo(ctx.get_help())
                ctx.exit()
        is_known = args[0].startswith("-") or self.get_command(ctx, args[0]) is not None
        if not (is_known or ctx.resilient_parsing):
            from hostd.cli.guesses import unknown_command

            raise unknown_command(self, ctx, args)
        return super().resolve_command(ctx, args)


class Hostctl(CommandGroup):
    """The root: imports a command's module when that command is used."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        """All names, in the order of the table."""
        return list(COMMANDS)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Import the command of this name or alias."""
        entry = COMMANDS.get(ALIASES.get(cmd_name, cmd_name))
        if entry is None:
            return None
        command: click.Command = importlib.import_module(f"hostd.cli.{entry[0]}").command
        return command

    def resolve_command(
        self,
        ctx: click.Context,
        args: list[str],
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Take a plural without a verb, such as ``hostctl jobs --mine``, for its ``list``."""
        name, command, rest = super().resolve_command(ctx, args)
        if name in FOR_OLDER_LABS and isinstance(ctx.obj, Settings):
            ctx.obj.accepts_older_lab = True
        is_plural = args[0] in ALIASES and args[0].endswith("s") and not ctx.resilient_parsing
        if is_plural and isinstance(command, click.Group) and "list" in command.commands:
            has_verb = any(command.get_command(ctx, each) for each in rest)
            is_bare = not rest or rest[0].startswith("-")
            if is_bare and not has_verb and not {"-h", "--help"} & set(rest):
                rest = ["list", *rest]
        return name, command, rest

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """The overview, from the table alone."""
        formatter.width += 1  # click leaves two columns free, and the longest row needs one.
        for section in SECTIONS:
            rows = [(name, text) for name, (_, text, part) in COMMANDS.items() if part == section]
            with formatter.section(section):
                formatter.write_dl(rows)


def _print_version(context: click.Context, _: click.Parameter, value: bool) -> None:
    if value:
        click.echo(f"hostctl {__version__}")
        context.exit()


def hostctl() -> Hostctl:
    """The root command."""
    root = Hostctl(
        name="hostctl",
        help=OVERVIEW,
        epilog="hostctl COMMAND --help says more. Documentation: docs/reference/cli.md.",
    )
    for option in root.params:
        if isinstance(option, click.Option):
            option.hidden = False
    root.params.append(
        click.Option(
            ["--version"],
            is_flag=True,
            is_eager=True,
            expose_value=False,
            callback=_print_version,
            help="Print the version.",
        )
    )
    return root


def _print_anything() -> None:
    """Let no character fail on a terminal or in a pipe that cannot encode it."""
    if sys.platform == "win32":
        from hostd.sdk.platform.streams import prepare_streams

        prepare_streams()
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(errors="backslashreplace")


def run_command_line(arguments: Sequence[str]) -> int:
    """Run one command line; a failure becomes a message on standard error and an exit status."""
    settings = Settings(debug=bool(os.environ.get("HOSTD_DEBUG")))
    _print_anything()
    root, words = hostctl(), list(arguments)
    if COMPLETE in os.environ:
        root.main(words, prog_name=root.name, complete_var=COMPLETE)
    guard_terminal()
    try:
        with end_on_signals(), root.make_context(root.name, words, obj=settings) as context:
            status = root.invoke(context)
            sys.stdout.flush()
    except BaseException as error:  # noqa: BLE001 - the root of the program decides its status
        return report(error, settings)
    finally:
        settings.close()
        release_terminal()
    return status if isinstance(status, int) else 0
