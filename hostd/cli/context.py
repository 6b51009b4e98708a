"""hostctl context: list, show, use, remove; and the writing of ``config.toml``."""

from __future__ import annotations

import json
import os
import sys
import tempfile
from collections.abc import Mapping
from functools import partial
from typing import Any

import click

from hostd.cli.group import CommandGroup
from hostd.cli.output import Columns, print_list, print_record
from hostd.cli.settings import Settings
from hostd.errors import ConfigError
from hostd.sdk.contexts import Context, chosen_name, config_path, forget, named, read_config
from hostd.sdk.options import check_name

COLUMNS: Columns = (
    ("CONTEXT", lambda item: item["id"]),
    ("CURRENT", lambda item: "yes" if item["is_current"] else "no"),
    ("URLS", lambda item: ",".join(item["urls"]) or "this machine"),
    ("ENVIRONMENT", lambda item: item["environment"] or "-"),
    ("TOKEN", lambda item: "yes" if item["has_token"] else "no"),
)


def write_config(default: str, contexts: Mapping[str, Context]) -> None:
    """Replace the file, at once and readable by its owner alone; ConfigError."""
    toml = partial(json.dumps, ensure_ascii=False)  # Strings and arrays are written alike in both.
    lines = [f"context = {toml(default)}"]
    for name, context in contexts.items():
        lines += ["", f"[contexts.{toml(name)}]"]
        lines += [f"{key} = {toml(value)}" for key, value in context._asdict().items() if value]
    path = os.path.realpath(config_path())
    hint = "HOSTD_CONFIG names another file"
    if os.path.exists(path) and not os.path.isfile(path):
        raise ConfigError(f"{path} is not a regular file", hint=hint)
    try:
        os.makedirs(os.path.dirname(path), mode=0o700, exist_ok=True)
        descriptor, temporary = tempfile.mkstemp(dir=os.path.dirname(path))
        with open(descriptor, "w", encoding="utf-8") as file:
            file.write("\n".join(lines) + "\n")
        os.replace(temporary, path)
    except OSError as error:
        raise ConfigError(f"{path} cannot be written: {error.strerror}", hint=hint) from None
    forget()


def make_default(settings: Settings, name: str, context: Context) -> None:
    """Keep a context, and use it from now on."""
    write_config(name, {**read_config()[1], name: context})
    print_context(settings, name)
    if chosen_name() != name and not settings.quiet:
        first = "HOSTD_URL, HOSTD_SOCKET, HOSTD_CONTEXT or pyproject.toml"
        print(f"hint: here {first} says otherwise, and comes first", file=sys.stderr)


def current_name() -> str:
    """The name of the context in use; ConfigError when there is none."""
    if not (name := chosen_name()):
        raise ConfigError("no context is in use", hint="hostctl context list shows all")
    return name


def print_context(settings: Settings, name: str) -> None:
    """Print a context, without its token."""
    record = _record(name, named(name))
    lines = [(title.lower(), text_of(record)) for title, text_of in COLUMNS]
    print_record(settings, record, [*lines, ("ca", record["ca"] or "-"), ("file", config_path())])


def _record(name: str, context: Context) -> dict[str, Any]:
    return {
        "id": name,
        "is_current": name == chosen_name(),
        "urls": context.urls,
        "ca": context.ca,
        "environment": context.environment,
        "has_token": bool(context.token or context.token_file),
    }


@click.group(cls=CommandGroup)
def command() -> None:
    """Choose among the clusters that you have logged in to."""


@command.command("list")
@click.pass_obj
def list_contexts(settings: Settings) -> None:
    """List contexts."""
    print_list(settings, {"items": [_record(*each) for each in read_config()[1].items()]}, COLUMNS)


@command.command("show")
@click.argument("name", required=False)
@click.pass_obj
def show(settings: Settings, name: str | None) -> None:
    """Show a context; without a name the one in use."""
    print_context(settings, name or current_name())


@command.command("use")
@click.argument("name")
@click.option("-e", "--environment", metavar="NAME", help="Also set the context's environment.")
@click.pass_obj
def use(settings: Settings, name: str, environment: str | None) -> None:
    """Make a context the default of hostctl and the SDK."""
    context = named(name)
    if environment is not None:
        context = context._replace(environment=check_name("environment name", environment))
    make_default(settings, name, context)


@command.command("remove")
@click.argument("name")
@click.pass_obj
def remove(settings: Settings, name: str) -> None:
    """Forget a context and its token."""
    named(name)
    default, contexts = read_config()
    del contexts[name]
    write_config("" if default == name else default, contexts)
    print_record(settings, {"id": name}, [("removed", name)])
