"""How failures look: ``error:`` and ``hint:`` lines on standard error, and the exit status.

Expected failures carry text, hint and status (``hostd.errors``). An exception of the user's own
code is shown with the user's own traceback. Anything else is a bug of ours.
"""

from __future__ import annotations

import os
import sys

import click

from hostd.cli.interrupt import Terminated
from hostd.cli.settings import Settings
from hostd.cli.user_code import UserCodeError
from hostd.errors import Error, InvalidError

CTRL_C = 130
SIGTERM = 143
BROKEN_PIPE = 141
"""What a shell shows for a program that SIGPIPE ended."""


def report(error: BaseException, settings: Settings) -> int:
    """Say what went wrong; returns the exit status."""
    if isinstance(error, click.exceptions.Exit):
        return error.exit_code
    if isinstance(error, SystemExit):
        return _exit_status(error)
    from hostd.sdk.platform.streams import is_broken_pipe

    if is_broken_pipe(error):
        # Nobody reads any more: whatever is still buffered must not raise again at exit.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return BROKEN_PIPE
    is_mistake = isinstance(error, Error) and error.fields.get("is_about_debug")
    if settings.debug and not (is_mistake or isinstance(error, UserCodeError)):
        sys.excepthook(type(error), error, error.__traceback__)
    if isinstance(error, (KeyboardInterrupt, click.Abort)):
        return CTRL_C
    if isinstance(error, Terminated):
        return SIGTERM
    if isinstance(error, UserCodeError):
        _say(error.text.rstrip("\n"))
        return error.exit_status
    return _report_message(error, settings)


def _exit_status(error: SystemExit) -> int:
    """What ``sys.exit`` of a user's entrypoint means, as the interpreter does it."""
    if error.code is None or isinstance(error.code, int):
        return error.code or 0
    _say(str(error.code))
    return 1


def _report_message(error: BaseException, settings: Settings) -> int:
    if isinstance(error, click.ClickException):
        return _report_usage(error)
    if isinstance(error, Error):
        _say(f"error: {error.text}")
        for note in getattr(error, "__notes__", ()):
            if not str(note).startswith("hint: "):  # It names the input of a map, for example.
                _say(str(note))
        if error.hint and not settings.quiet:
            _say(f"hint: {_with_links(error.hint, settings)}")
        return error.exit_status
    if isinstance(error, UnicodeEncodeError) and error.encoding == "utf-8":
        _say(f"error: {error.object!r:.200} is not UTF-8 text")
        _say("hint: check that your terminal and LANG use the same encoding")
        return InvalidError.exit_status
    _say(f"error: hostctl has a bug: {type(error).__name__}: {error}")
    _say("hint: run it again with --debug and report the traceback")
    return 1


def _with_links(hint: str, settings: Settings) -> str:
    """Replace a mention of the manual by its address on the host, or the command that prints it."""
    if "docs/" not in hint:
        return hint
    from hostd.shared.manual import MENTION

    try:
        url = settings.client().url
    except Error:
        url = ""
    return MENTION.sub(
        lambda found: (
            f"{url}/manual/{found[1]}{found[2] or ''}"
            if url
            else f"`hostctl manual {found[1].rpartition('/')[2]}`"
        ),
        hint,
    )


def _report_usage(error: click.ClickException) -> int:
    if type(error).__name__ == "NoArgsIsHelpError":  # click 8.2 and later: its text is the help
        _say(error.format_message())
        return error.exit_code
    message, hint = error.format_message(), ""
    if isinstance(error, click.UsageError) and error.ctx is not None:
        from hostd.cli.guesses import usage_advice

        message, hint = usage_advice(error) or (message, f"{error.ctx.command_path} --help")
    _say(f"error: {message[:1].lower()}{message[1:].rstrip('.')}")
    if hint:
        _say(f"hint: {hint}")
    return error.exit_code


def _say(text: str) -> None:
    print(text, file=sys.stderr)
