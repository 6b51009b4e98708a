"""hostctl ssh: enter a workspace or a job with this machine's ssh, or print its configuration."""

from __future__ import annotations

import os
import re
import sys

import click

from hostd.cli.group import Command
from hostd.cli.passing import pass_through
from hostd.cli.settings import Settings, is_terminal
from hostd.cli.work_refs import running_container
from hostd.errors import ConfigError

SUFFIX = ".hostd"
OPTIONS = {
    # The API's certificate proves the host, and the token proves the user. The server's key is
    # new in each container and proves nothing.
    "StrictHostKeyChecking": "no",
    "UserKnownHostsFile": "/dev/null",  # On Windows, Git's ssh would make a file named "nul".
    "LogLevel": "ERROR",
    "ServerAliveInterval": "30",
    # hostctl decides when a lost link is given up, which may be after a day.
    "ServerAliveCountMax": "3000",
}
_CLUSTER_VARIABLES = ("HOSTD_URL", "HOSTD_SOCKET", "HOSTD_TOKEN", "HOSTD_CONTEXT")


@click.command(cls=Command, context_settings={"allow_interspersed_args": False})
@click.option("--config", is_flag=True, help="Print the lines for ~/.ssh/config.")
@click.option(
    "--stdio", is_flag=True, help="Act as the ProxyCommand that the lines of --config use."
)
@click.argument("name", required=False)
@click.argument("words", nargs=-1, metavar="[COMMAND]...", type=click.UNPROCESSED)
@click.pass_obj
def command(
    settings: Settings, name: str | None, words: tuple[str, ...], config: bool, stdio: bool
) -> None:
    """Enter a workspace or a running job by SSH.

    It needs no keys. As with ssh, the container's shell reads COMMAND, and its exit code becomes
    that of hostctl. After `hostctl ssh --config >> ~/.ssh/config`, ssh, scp, rsync, git and
    editors reach NAME.hostd.
    """
    if config and (name or stdio):
        raise click.UsageError("--config takes no NAME: its lines serve every NAME.hostd")
    if config:
        _print_config(settings)
    elif not name:
        raise click.UsageError("missing argument 'NAME'")
    elif stdio:
        from hostd.cli.workspaces.ssh_proxy import carry_standard_streams

        container = running_container(settings, name.removesuffix(SUFFIX))
        carry_standard_streams(settings.client(), container)
    else:
        with pass_through(settings):
            _become_ssh(settings, name.removesuffix(SUFFIX), words[words[:1] == ("--",) :])


def _print_config(settings: Settings) -> None:
    print(f"\nHost *{SUFFIX}")
    for key, value in {"ProxyCommand": _proxy_command(settings), **OPTIONS}.items():
        print(f"    {key} {value}")
    is_named = settings.context is not None or settings.url is not None
    given = [] if is_named else [each for each in _CLUSTER_VARIABLES if each in os.environ]
    if given and not settings.quiet:
        print(
            f"hint: ssh will need {given[0]} too, which an editor may not have;"
            " hostctl login and --context make that unnecessary",
            file=sys.stderr,
        )


def _proxy_command(settings: Settings, target: str | None = None) -> str:
    """Return the ProxyCommand for one container, or for whichever name ssh is given."""
    from hostd.sdk.platform.processes import hostctl_line

    words: list[str] = []
    for option, value in (("--context", settings.context), ("--url", settings.url)):
        words += [] if value is None else [option, value]
    line = hostctl_line([*words, "ssh", "--stdio", *([target] if target else [])])
    return line.replace("%", "%%") + ("" if target else " %n")


def _become_ssh(settings: Settings, name: str, words: tuple[str, ...]) -> None:
    import shutil

    from hostd.sdk.platform.processes import replace_process

    if (program := shutil.which("ssh")) is None:
        raise ConfigError(
            "this machine has no ssh",
            hint="install OpenSSH's client (openssh-client), or use hostctl exec",
        )
    container = running_container(settings, name)
    proxy = _proxy_command(settings, container)
    options = {"ProxyCommand": proxy, **OPTIONS}
    if is_terminal(sys.stdin) and is_terminal(sys.stdout):
        options["RequestTTY"] = "yes"
    host = name if re.fullmatch(r"\w[\w.-]*", name, re.ASCII) else container
    flags = [f"-o{key}={value}" for key, value in options.items()]
    replace_process(program, [*flags, "--", host + SUFFIX, *words])
