"""hostctl logout."""

from __future__ import annotations

import click

from hostd.cli.context import current_name, print_context, write_config
from hostd.cli.group import Command
from hostd.cli.settings import Settings
from hostd.sdk.contexts import named, read_config


@click.command(cls=Command)
@click.pass_obj
def command(settings: Settings) -> None:
    """Forget the token of the context in use.

    Copies of it stay valid until it is revoked: see hostctl token.
    """
    name = current_name()
    default, contexts = read_config()
    write_config(default, {**contexts, name: named(name)._replace(token="", token_file="")})
    print_context(settings, name)
