"""hostctl attach: follow a job or a spawned call, with its log, to its end."""

from __future__ import annotations

import json
import sys
import threading
import time
from contextlib import suppress
from functools import partial
from urllib.parse import quote

import click

from hostd.cli.group import Command
from hostd.cli.settings import Settings
from hostd.cli.units import plain
from hostd.cli.user_code import UserCodeError, text_of
from hostd.cli.waiting import POLL_INTERVAL_S, REPEAT_AFTER_S, QueueWatcher
from hostd.cli.work_refs import JOBS_FIRST, find_work
from hostd.errors import (
    CancelledError,
    ConflictError,
    Error,
    ExecutionError,
    FunctionTimeoutError,
)
from hostd.sdk.api.jobs import ENDED, details, find_job, is_whole_array
from hostd.sdk.api.replies import JobDetails
from hostd.shared.log_prefixes import prefix
from hostd.shared.terminal_text import harmless_output, unguarded

LOGS_JOIN_S = 2.0
"""After the result: for each of the last lines, which were written before it."""
JOB_LOGS_JOIN_S = 30.0
"""The same for a job, whose log ends by itself: a busy host may take seconds to send it."""
JOIN_SLICES = 4
"""These times are waited in parts, so that a laptop's sleep uses up only one part."""


@click.command(cls=Command)
@click.argument("call", metavar="JOB|CALL")
@click.option(
    "--tail",
    type=click.IntRange(0),
    default=1_000,
    help="How many earlier lines to show (default: 1000).",
)
@click.pass_obj
def command(settings: Settings, call: str, tail: int) -> int | None:
    """Follow a job or a spawned call to its end.

    For a job, this command exits with the job's exit status. For a call, it prints the result.
    Ctrl-C leaves them running.
    """
    found = find_work(settings, call, JOBS_FIRST)
    if found["kind"] not in ("job", "call"):
        raise ConflictError(
            f"attach waits for the result of a job or a call, and {found['kind']} {call} has none",
            hint=f"hostctl logs -f {found['id']} follows its log",
        )
    return follow(settings, found["id"], tail=tail)


def follow(settings: Settings, call: str, *, tail: int) -> int | None:
    """Show the log of a job or call to its end, then a call's results; a job's exit status."""
    job = find_job(settings.api, call)
    if job is not None:
        return _follow_job(settings, job, tail)
    _follow_call(settings, call, tail)
    return None


def _follow_job(settings: Settings, job: JobDetails, tail: int) -> int:
    shown = _Log(settings, job["id"], tail, is_array=is_whole_array(job))
    said, said_at = "", 0.0
    try:
        while job["state"] not in ENDED:
            wait_s = REPEAT_AFTER_S if said or job["state"] == "running" else POLL_INTERVAL_S
            job = details(settings.client(), job["id"], wait_s)
            if job["state"] not in ("queued", "held"):
                said = ""
            elif (news := f"{job['place']} {job['reason']}") != said and (
                not said or time.monotonic() - said_at >= REPEAT_AFTER_S
            ):
                said, said_at = news, time.monotonic()
                _say(settings, _waiting_text(job))
    except KeyboardInterrupt:
        _say(settings, f"job {job['id']} goes on: hostctl attach follows it, hostctl stop ends it")
        raise
    if not shown.finish(JOB_LOGS_JOIN_S):
        _say(settings, f"the end of its log has not come: hostctl logs {job['id']}")
    for text in job["warnings"]:
        print(plain(f"warning: {text}"), file=sys.stderr, flush=True)
    is_plain = settings.quiet and job["outcome"] == "failed"
    status = _exit_status(job, is_told=is_plain or job["reason"] in shown.last_note)
    for hint in dict.fromkeys(filter(None, (each["hint"] for each in job["causes"]))):
        _say(settings, f"hint: {hint}")
    return status


def _waiting_text(job: JobDetails) -> str:
    from hostd.cli.jobs.job_view import why

    place = f" at place {job['place']} of the queue" if job["place"] else ""
    return f"{job['name']} waits{place}: {why(job)}"


def _exit_status(job: JobDetails, *, is_told: bool) -> int:
    """That of the job's command; an error if the job has ended for another cause."""
    if job["state"] == "succeeded":
        return 0
    text = plain(f"job {job['name']}: {job['reason'] or job['state']}")
    if job["state"] == "cancelled":
        raise CancelledError(text)
    if job["outcome"] == "timed_out":
        raise FunctionTimeoutError(
            text, hint=f"hostctl job rerun {job['id']} goes on from its files"
        )
    if not job["exit_status"]:
        raise ExecutionError(text)
    if not is_told:
        print(text, file=sys.stderr)
    return int(job["exit_status"])


def _say(settings: Settings, text: str) -> None:
    if not settings.quiet:
        print(plain(text), file=sys.stderr, flush=True)


def _follow_call(settings: Settings, call: str, tail: int) -> None:
    record = settings.request("GET", f"/api/v1/calls/{quote(call, safe='')}")
    shown = _Log(settings, record["id"], tail)
    if record["state"] == "queued":
        QueueWatcher(settings, record["app_id"], partial(print, file=sys.stderr, flush=True))
    from hostd.sdk.function_call import FunctionCall

    found = FunctionCall.from_id(record["id"], client=settings.client())
    try:
        for value in found.iter():
            shown.finish()
            _print(settings, value)
    except Error:
        shown.finish()
        raise
    except Exception as error:
        shown.finish()
        raise UserCodeError(text_of(error), 10) from error


class _Log:
    """Prints a log in a thread of its own; lines of an array begin with their task's index."""

    def __init__(self, settings: Settings, ref: str, tail: int, *, is_array: bool = False) -> None:
        self._is_array = is_array
        self.last_note = ""
        """The last line that hostd itself has written."""
        self._steps = 0
        """Odd while a line is being written, which a pager may delay."""
        self._thread = threading.Thread(
            target=self._show, args=(settings, ref, tail), name="hostctl-logs", daemon=True
        )
        self._thread.start()

    def finish(self, silence_s: float = LOGS_JOIN_S) -> bool:
        """Wait for the log's end, for as long as lines come; whether it has ended."""
        from hostd.sdk.link.keeper import wait_for_links

        quiet = 0
        while self._thread.is_alive() and quiet < JOIN_SLICES:
            seen = self._steps
            self._thread.join(silence_s / JOIN_SLICES)
            was_lost = self._thread.is_alive() and wait_for_links()
            quiet = 0 if was_lost or seen != self._steps or seen % 2 else quiet + 1
        return not self._thread.is_alive()

    def _show(self, settings: Settings, ref: str, tail: int) -> None:
        from hostd.sdk.logs import read_lines

        # The result says more than an error here, and logs are not kept as long.
        with suppress(Error, BrokenPipeError):
            for line in read_lines(settings.client(), ref, tail=tail, follow=True):
                self._steps += 1
                self.last_note = line["text"] if line["stream"] == "system" else self.last_note
                target = sys.stdout if line["stream"] == "stdout" else sys.stderr
                text = prefix(line, task=self._is_array) + line["text"]
                if target.isatty():
                    text = harmless_output(text, may_move_up=True)
                print(text, file=unguarded(target), flush=True)
                self._steps += 1


def _print(settings: Settings, value: object) -> None:

    if settings.output in ("json", "jsonl"):
        print(json.dumps(value, default=repr), flush=True)
    elif value is not None:
        print(value, flush=True)
