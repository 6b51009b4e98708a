"""The commands of ``hostctl`` and ``hostd``, from their own parsers."""

from __future__ import annotations

import argparse
import inspect
import re
import textwrap
from collections.abc import Iterator

import click

from hostd import daemon
from hostd.cli import COMMANDS, SECTIONS
from hostd.cli.group import GLOBAL_OPTIONS_NOTE, hostctl
from scripts.reference.markdown import blocks, code_block, prose, table


def lists() -> dict[str, str]:
    """Return the page's lists by the names of their regions."""
    root = click.Context(hostctl(), info_name="hostctl")
    return {
        "overview": table(("subject", "commands"), map(_overview_row, SECTIONS)),
        "global options": _options(root),
        "hostctl": blocks(part for section in SECTIONS for part in _section(root, section)),
        "hostd": blocks(_daemon_commands()),
    }


def _names_in(section: str) -> list[str]:
    return [name for name, (_, _, own_section) in COMMANDS.items() if own_section == section]


def _overview_row(section: str) -> tuple[str, str]:
    return section, ", ".join(f"[`{name}`](#hostctl-{name})" for name in _names_in(section))


def _section(root: click.Context, section: str) -> Iterator[str]:
    yield f"## {section}"
    for name in _names_in(section):
        yield from _command(root, name, level=3)


def _command(parent: click.Context, name: str, level: int) -> Iterator[str]:
    assert isinstance(parent.command, click.Group)
    command = parent.command.get_command(parent, name)
    assert command is not None
    if command.hidden:
        return
    context = click.Context(command, parent, info_name=name, **command.context_settings)
    yield f"{'#' * level} {context.command_path}"
    yield code_block(" ".join([context.command_path, *command.collect_usage_pieces(context)]))
    yield from _paragraphs(command.help or "")
    yield _options(context)
    yield from _paragraphs((command.epilog or "").replace(GLOBAL_OPTIONS_NOTE, ""))
    if isinstance(command, click.Group):
        for inner in command.list_commands(context):
            yield from _command(context, inner, level + 1)


def _paragraphs(help_text: str) -> Iterator[str]:
    """Yield the paragraphs of a help text. In click, a backspace marks one that keeps its lines."""
    for paragraph in inspect.cleandoc(help_text).partition("\f")[0].split("\n\n"):
        if paragraph.lstrip().startswith("\b"):
            yield code_block(textwrap.dedent(paragraph.partition("\b\n")[2]))
        else:
            yield _help(paragraph)


def _help(text: str) -> str:
    """Return a help text with its flags as code, which a browser does not break at their dashes."""
    if "`" not in text:
        text = re.sub(r"(?<![\w-])--[a-z][\w-]*", r"`\g<0>`", text)
    return prose(text)


def _options(context: click.Context) -> str:
    options = (each for each in context.command.params if isinstance(each, click.Option))
    records = filter(None, (each.get_help_record(context) for each in options))
    return table(("option", "meaning"), ((f"`{flags}`", _help(text)) for flags, text in records))


def _daemon_parsers(chosen: str) -> dict[str, argparse.ArgumentParser]:
    actions = daemon._parser(chosen)._actions
    (commands,) = (each for each in actions if isinstance(each, argparse._SubParsersAction))
    return dict(commands.choices)


def _daemon_commands() -> Iterator[str]:
    for name in _daemon_parsers(""):
        parser = _daemon_parsers(name)[name]
        yield f"### hostd {name}"
        yield _help(parser.description or "")
        yield table(("argument", "meaning"), _daemon_arguments(parser))


def _daemon_arguments(parser: argparse.ArgumentParser) -> Iterator[tuple[str, str]]:
    for action in parser._actions:
        if action.help != argparse.SUPPRESS and action.dest != "help":
            value = "" if action.nargs == 0 else action.metavar or action.dest.upper()
            spelling = f"{', '.join(action.option_strings)} {value}".strip()
            yield f"`{spelling}`", _help((action.help or "") % vars(action))
