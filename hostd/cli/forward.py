"""hostctl forward: a port of this machine that leads to one of a running container."""

from __future__ import annotations

import click

from hostd.cli.group import Command
from hostd.cli.ports.port_forward import forwarded_port
from hostd.cli.settings import Settings
from hostd.cli.work_refs import running_container


@click.command(cls=Command)
@click.argument("name")
@click.argument("port", type=click.IntRange(1, 65_535))
@click.option(
    "--local-port",
    type=click.IntRange(0, 65_535),
    metavar="PORT",
    help="The local port, or 0 for any free one (default: PORT if it is free).",
)
@click.pass_obj
def command(settings: Settings, name: str, port: int, local_port: int | None) -> None:
    """Reach a port of a workspace, job or container from here.

    It prints an address on this machine's loopback, which works until Ctrl-C. The server may
    listen on the container's loopback.
    """
    container = running_container(settings, name)
    with forwarded_port(settings.client(), container, port, local_port) as forwarded:
        print(forwarded.address, flush=True)
        forwarded.wait()
