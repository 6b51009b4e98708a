"""hostctl attach: take up a spawned call again, with its logs and its result."""

from __future__ import annotations

import json
import sys
import threading
from functools import partial
from typing import Any
from urllib.parse import quote

import click

from hostd.cli.group import Command
from hostd.cli.settings import Settings
from hostd.cli.user_code import UserCodeError, text_of
from hostd.cli.waiting import QueueWatcher
from hostd.errors import Error

LOGS_JOIN_S = 2.0
"""After the result: for the last lines, which were written before it."""


@click.command(cls=Command)
@click.argument("call", metavar="CALL")
@click.option("--tail", type=click.IntRange(0), default=1_000, help="Earlier lines shown (1000).")
@click.pass_obj
def command(settings: Settings, call: str, tail: int) -> int | None:
    """Follow a spawned call and print its result.

    Ctrl-C leaves it running. A job of hostctl submit ends this command with its own exit status.
    """
    return follow(settings, call, tail=tail)


def follow(settings: Settings, call: str, *, tail: int) -> int | None:
    """Show the log of a call to its end, then its results; the exit status of a job."""
    record = settings.request("GET", f"/api/v1/calls/{quote(call, safe='')}")
    shown = threading.Thread(
        target=_show_logs, args=(settings, record["id"], tail), name="hostctl-logs", daemon=True
    )
    shown.start()
    if record["state"] == "queued":
        QueueWatcher(settings, record["app_id"], partial(print, file=sys.stderr, flush=True))
    from hostd.sdk.function_call import FunctionCall
    from hostd.sdk.job import CommandFailed

    found = FunctionCall.from_id(record["id"], client=settings.client())
    status = None
    try:
        for value in found.iter():
            shown.join(LOGS_JOIN_S)
            status = _print(settings, record, value)
    except Error:
        shown.join(LOGS_JOIN_S)
        raise
    except CommandFailed as failed:
        shown.join(LOGS_JOIN_S)
        return failed.status
    except Exception as error:
        shown.join(LOGS_JOIN_S)
        raise UserCodeError(text_of(error), 10) from error
    return status


def _show_logs(settings: Settings, call_id: str, tail: int) -> None:
    from hostd.sdk.logs import read_lines

    try:
        for line in read_lines(settings.client(), call_id, tail=tail, follow=True):
            target = sys.stdout if line["stream"] == "stdout" else sys.stderr
            print(line["text"], file=target, flush=True)
    except Error:
        pass  # The result says more, and logs are not kept as long.


def _print(settings: Settings, record: dict[str, Any], value: object) -> int | None:
    from hostd.sdk.job import ExitStatus

    if isinstance(value, ExitStatus):
        return value.code
    if settings.output in ("json", "jsonl"):
        print(json.dumps(value, default=repr), flush=True)
    elif value is not None:
        print(value, flush=True)
    return None
