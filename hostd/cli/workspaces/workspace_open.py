"""hostctl workspace open: JupyterLab, VS Code and a terminal of a workspace in the browser."""

from __future__ import annotations

import sys
import time
from contextlib import suppress
from typing import NoReturn

import click

from hostd.cli.group import Command
from hostd.cli.output import print_record
from hostd.cli.settings import Settings, is_terminal
from hostd.errors import AuthError, Error, NotFoundError, PermissionDeniedError
from hostd.sdk.api import routes

CHECK_EVERY_S = 5.0


@click.command("open", cls=Command)
@click.argument("name")
@click.argument("tool", required=False, type=click.Choice(["jupyter", "code", "terminal"]))
@click.option(
    "--local-port",
    type=click.IntRange(0, 65_535),
    default=0,
    metavar="PORT",
    help="Listen on this port of this machine (default: any free one).",
)
@click.option("--print", "only_print", is_flag=True, help="Print the link, start no browser.")
@click.pass_obj
def command(
    settings: Settings, name: str, tool: str | None, local_port: int, only_print: bool
) -> None:
    """Open JupyterLab, VS Code or a terminal of a workspace in the browser.

    The browser's traffic goes through this command until Ctrl-C. The tools and their kernels keep
    running in the workspace after that. The link works once, for 15 minutes.
    """
    import secrets

    from hostd.cli.browser import WHICH_BROWSERS, open_privately
    from hostd.cli.ports.port_forward import carried_port
    from hostd.cli.workspaces.workspace import change

    workspace = change(settings, routes.start_workspace(name))
    # Cookies go to every port of a name, so other users of this machine must not know the name.
    local_name = f"{workspace['name']}.{secrets.token_hex(8)}.localhost"
    carrier = routes.carry_browser(workspace["id"], local_name=local_name).path
    with carried_port(settings.client(), carrier, local_port) as port:
        wanted = {"tool": tool, "local_name": local_name, "local_port": port}
        url = settings.api.call(routes.make_browser_link(workspace["id"], body=wanted))["url"]
        print_record(settings, {"id": url, "url": url}, [("open", url)])
        sys.stdout.flush()
        if not settings.quiet:
            click.echo("Keep this running while you work there. Ctrl-C closes the way.", err=True)
            click.echo(WHICH_BROWSERS, err=True)
        if not only_print and settings.output == "table" and is_terminal(sys.stdout):
            open_privately(url)
        with suppress(KeyboardInterrupt):
            _wait_while_allowed(settings, workspace["id"])


def _wait_while_allowed(settings: Settings, workspace_id: str) -> NoReturn:
    """Wait until the workspace is deleted or the access ends. A lost daemon may come back."""
    while True:
        time.sleep(CHECK_EVERY_S)
        try:
            settings.api.call(routes.show_workspace(workspace_id))
        except (AuthError, NotFoundError, PermissionDeniedError):
            raise
        except Error:
            continue
