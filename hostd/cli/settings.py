"""The options that every command takes, before or after its name, and what follows from them."""

from __future__ import annotations

import os
import sys
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

import click

from hostd.cli.amounts import Duration
from hostd.errors import InvalidError

if TYPE_CHECKING:
    from collections.abc import Sequence

    from hostd.sdk.api import API
    from hostd.sdk.client import Client

OUTPUTS = ("table", "json", "jsonl", "id")
_OF_CLUSTER = ("HOSTD_URL", "HOSTD_SOCKET", "HOSTD_TOKEN", "HOSTD_CA", "HOSTD_CONTEXT")
TIMEOUT_DEFAULT_S = 30.0
"""Of one request to the API that is not a stream."""


@dataclass
class Settings:
    """What the global options and the environment say."""

    url: str | None = None
    context: str | None = None
    output: str = "table"
    no_color: bool = False
    quiet: bool = False
    debug: bool = False
    timeout_s: float = TIMEOUT_DEFAULT_S
    yes: bool = False
    accepts_older_lab: bool = False
    """The command must work in a lab of an earlier release, because it is a part of the way out."""
    _client: Client | None = field(default=None, compare=False)
    _replaced: dict[str, str | None] = field(default_factory=dict, compare=False, repr=False)

    def client(self) -> Client:
        """The client of the daemon that ``--url`` or the environment names; one per command."""
        if self._client is None:
            from hostd.sdk.client import Client

            self._client = Client.from_env()
            self._client.accepts_older_lab = self.accepts_older_lab
        return self._client

    @property
    def api(self) -> API:
        """The typed client of that daemon, which waits as long as ``--timeout`` says."""
        from hostd.sdk.api import API

        return API(self.client(), self.timeout_s)

    def export(self) -> None:
        """Put the options into the environment, where the SDK and the user's own script look."""
        if self.context is not None:
            for name in _OF_CLUSTER:
                self._replaced.setdefault(name, os.environ.pop(name, None))
            os.environ["HOSTD_CONTEXT"] = self.context
        if self.url is not None:
            self._replaced.setdefault("HOSTD_URL", os.environ.get("HOSTD_URL"))
            os.environ["HOSTD_URL"] = self.url

    def close(self) -> None:
        """Close what the command opened, and take back what it exported."""
        for name, value in self._replaced.items():
            os.environ.pop(name, None)
            if value is not None:
                os.environ[name] = value
        if self._client is not None:
            self._client.close()

    def request(self, method: str, path: str, body: object = None) -> Any:
        """The API's answer, within ``--timeout``."""
        return self.client().request(method, path, body, timeout=self.timeout_s)

    def change(self, method: str, path: str, body: object = None) -> Any:
        """``request``, repeated when its answer is lost; for routes that take effect once."""
        from hostd.sdk.asking import ask

        return ask(self.client(), method, path, body, timeout_s=self.timeout_s)

    def has_color(self, stream: Any) -> bool:
        """Whether escape sequences may go to this stream."""
        return not self.no_color and not os.environ.get("NO_COLOR") and is_terminal(stream)

    @property
    def is_live(self) -> bool:
        """Whether progress may be drawn and redrawn on standard error."""
        return not self.quiet and self.has_color(sys.stderr) and os.environ.get("TERM") != "dumb"


def is_terminal(stream: Any) -> bool:
    """Whether a person sees this stream."""
    try:
        if sys.platform == "win32" and stream.isatty():  # There, that is also true of NUL.
            from hostd.sdk.platform.console_windows import console_mode

            return console_mode(stream.fileno()) is not None
        return bool(stream.isatty())
    except ValueError:  # It was closed.
        return False


def environment_option(
    command: Any, *, default: str | None = None, is_passed: bool = True, also: Sequence[str] = ()
) -> Any:
    """``-e``, for commands about apps and named objects.

    What user code looks up by name while the command runs is meant in this environment, too.
    """
    return click.option(
        "-e",
        "--environment",
        *also,
        "environment",
        envvar="HOSTD_ENVIRONMENT",
        metavar="NAME",
        default=lambda: _configured_environment() or default,
        expose_value=is_passed,
        callback=_use_environment,
        help="The environment (default: HOSTD_ENVIRONMENT, else the context's, else main).",
    )(command)


def _configured_environment() -> str:
    # click asks for defaults after the options that were given, --context among them.
    from hostd.sdk.context import configured_environment

    return configured_environment()


def in_environment(command: Any) -> Any:
    """The same for commands that only run user code there."""
    return environment_option(command, is_passed=False, also=["--env"])


def modal_option(command: Any) -> Any:
    """``--modal``, for commands that load the user's file."""

    def use(_context: click.Context, _parameter: click.Parameter, is_given: bool) -> None:
        if is_given:
            os.environ["HOSTD_AS_MODAL"] = "1"
        if os.environ.get("HOSTD_AS_MODAL") == "1" and os.environ.get("MODAL_ENVIRONMENT"):
            os.environ["HOSTD_ENVIRONMENT"] = os.environ["MODAL_ENVIRONMENT"]

    return click.option(
        "--modal",
        is_flag=True,
        is_eager=True,
        expose_value=False,
        callback=use,
        help="Make `import modal` in your code import hostd.",
    )(command)


def _use_environment(
    context: click.Context, parameter: click.Parameter, value: str | None
) -> str | None:
    if value and not context.resilient_parsing:
        from hostd.sdk.options import check_name

        if "=" in value:
            flags = [flag for each in context.command.params for flag in each.opts]
            sets = "--env" in flags and "--env" not in parameter.opts
            raise InvalidError(
                f"{', '.join(parameter.opts)} chooses one of hostd's environments, such as dev,"
                " and sets no variable",
                hint=f"--env {value.partition('=')[0]:.80}=VALUE sets one"
                if sets
                else "variables come from secrets: hostctl secret create NAME KEY=VALUE",
            )
        check_name("environment name", value)
        os.environ["HOSTD_ENVIRONMENT"] = value
        if os.environ.get("HOSTD_AS_MODAL") == "1":
            os.environ["MODAL_ENVIRONMENT"] = value
    return value or None


def _store(context: click.Context, parameter: click.Parameter, value: Any) -> None:
    if value is None or context.resilient_parsing:
        return
    settings = context.find_root().ensure_object(Settings)
    if parameter.name == "json":
        settings.output = "json"
    else:
        setattr(settings, str(parameter.name), value)
    settings.export()
    context.find_root().call_on_close(settings.close)


def _global(*names: str, help_text: str, **attributes: Any) -> click.Option:
    return click.Option(
        names, expose_value=False, callback=_store, help=help_text, default=None, **attributes
    )


def global_options(*, hidden: bool) -> list[click.Option]:
    """New option objects for one command; commands hide them, the overview shows them."""
    return [
        _global(
            "--context",
            metavar="NAME",
            help_text="Cluster to talk to (HOSTD_CONTEXT).",
            hidden=hidden,
        ),
        _global("--url", help_text="Daemon to talk to (HOSTD_URL).", hidden=hidden),
        _global(
            "-o",
            "--output",
            type=click.Choice(OUTPUTS),
            help_text="Form of the data on standard output.",
            hidden=hidden,
        ),
        _global("--json", is_flag=True, help_text="The same as -o json.", hidden=hidden),
        _global("--no-color", is_flag=True, help_text="No colour (NO_COLOR).", hidden=hidden),
        _global("-q", "--quiet", is_flag=True, help_text="No progress, no advice.", hidden=hidden),
        _global(
            "-v",
            "--debug",
            is_flag=True,
            help_text="Tracebacks of hostctl itself (HOSTD_DEBUG).",
            hidden=hidden,
        ),
        _global(
            "--timeout",
            "timeout_s",
            type=Duration(is_positive=True),
            help_text=f"How long the host may be silent ({TIMEOUT_DEFAULT_S:g}s).",
            hidden=hidden,
        ),
        _global("-y", "--yes", is_flag=True, help_text="Do not ask.", hidden=hidden),
    ]
