"""Names the end of a job's attempt in its owner's terms. Pure."""

from __future__ import annotations

import re
import signal
from collections.abc import Sequence
from typing import NamedTuple

from hostd.errors import OutOfMemoryError
from hostd.jobs.error_line import error_line, final_crash, last_message, tells_of_lost_peer
from hostd.jobs.hidden_crashes import with_crash
from hostd.jobs.progress.leaving import has_finished
from hostd.jobs.saved_state import KeptAttempt
from hostd.model import LogLine
from hostd.model.jobs import JobOutcome
from hostd.runtime.spec import ContainerExit
from hostd.shared.units import memory_text, spell_limit, spell_memory
from hostd.store.work.job_records import JobRow

_NOT_EXECUTED = re.compile(rb"ERROR \(catatonit:\d+\): failed to exec pid1: (.+)")
_STOP_SIGNALS = ("SIGTERM", "SIGINT")
"""A trainer that gets one of these saves its work and exits, often with the status 0."""
_CRASH_SIGNALS = (signal.SIGSEGV, signal.SIGBUS, signal.SIGILL, signal.SIGFPE)


def tells_of_full_disk(why: str) -> bool:
    """Whether a start has failed for lack of disk, in our words or in the OCI runtime's."""
    return "no space left on device" in why.lower()


def why_not_executed(line: bytes) -> str:
    """The cause, if this is the init's line on a command that it cannot execute."""
    found = _NOT_EXECUTED.fullmatch(line)
    return found[1].decode(errors="replace") if found else ""


def time_limit_reason(job: JobRow) -> str:
    """Of an attempt that has used up its time."""
    return (
        f"reached its time limit, --time {job.program.time_text or spell_limit(job.terms.time_s)}"
    )


class End(NamedTuple):
    """How an attempt's processes have ended."""

    outcome: JobOutcome
    reason: str
    is_plain: bool = False
    """The exit status says it all, so the log needs no line."""
    status: int | None = None
    """The exit status to report, if it is not the init's."""
    is_shortage: bool = False
    """The host ended it for lack of disk or memory, and the reason says so."""


def name_end(
    job: JobRow,
    kept: KeptAttempt,
    exited: ContainerExit,
    not_executed: str,
    output: Sequence[LogLine] = (),
) -> End:
    """Name the end of an attempt whose processes have ended.

    Args:
        output: its last lines; of one that was stopped, those before the signal.
    """
    status = exited.status
    error = error_line(output) if status else ""
    # Slurm ends a job so whichever of its programs was killed, even if its script has gone on.
    is_oom = exited.oom or (job.program.slurm is not None and exited.oom_kills > 0)
    if kept.stop is not None and (kept.is_signalled or kept.is_killed):
        if kept.stop.outcome == "stopped" and job.program.slurm is not None and is_oom:
            return _out_of_memory(job, kept, exited)  # The script has ended on the first node.
        # A rank that has raised may take longer to exit than the peer that only lost contact.
        is_for_peer = kept.stop.outcome == "stopped" and tells_of_lost_peer(kept.stop.reason)
        if is_for_peer and error and not tells_of_lost_peer(error):
            return End("failed", f"was ended after its own error: {error}")
        if is_for_peer and status - 128 in _CRASH_SIGNALS:  # Writing a core dump takes its time.
            return _name_exit(job, kept, exited, output)
        return End(kept.stop.outcome, kept.stop.reason)
    if exited.shortage is not None:
        text = f"{exited.describe()}; {exited.shortage.hint}"
        is_memory = isinstance(exited.shortage, OutOfMemoryError)
        return End("out_of_memory" if is_memory else "failed", text, is_shortage=True)
    if is_oom:
        return _out_of_memory(job, kept, exited)
    if not_executed and status == 1:
        status = 127 if not_executed.startswith("No such file") else 126
        text = f"ended with exit status {status}: {job.program.command[0][:200]}: {not_executed}"
        return End("failed", text, status=status)
    return _name_exit(job, kept, exited, output)


def _out_of_memory(job: JobRow, kept: KeptAttempt, exited: ContainerExit) -> End:
    text = f"ran out of memory at a peak of {spell_memory(round(exited.peak_bytes / 2**20))}"
    if exited.is_host_oom and kept.memory_limit_mib:
        text += ": its host had no more, and it was the most over its --memory there"
    elif job.terms.memory_mib:
        text += f", with --memory {memory_text(job.terms.memory_mib)}; submit it with more"
    elif kept.memory_limit_mib:
        default = memory_text(kept.memory_limit_mib)
        text += f", with its host's default of {default}; --memory gives more"
    else:
        text += ": its host had no more; --memory reserves some"
    return End("out_of_memory", text)


def _name_exit(
    job: JobRow, kept: KeptAttempt, exited: ContainerExit, output: Sequence[LogLine]
) -> End:
    """Name the end of a command that has run, and has exited without an order to stop."""
    status = exited.status
    error = error_line(output) if status else ""
    text = f"ended with exit status {status}"
    warning = _warning_signal(job, kept)
    may_have_left = not status and warning and kept.warned_at_us
    if warning in _STOP_SIGNALS or (
        may_have_left and not has_finished(job.program.command, output, kept.warned_at_us)
    ):
        text = f"{time_limit_reason(job)}: it {text} after the warning {warning}"
        return End("timed_out", text)
    if warning:
        text += f" after {warning} had warned it of its time limit"
    if status - 128 in set(signal.Signals):
        number = signal.Signals(status - 128)
        text += f": killed by {number.name} ({signal.strsignal(number)})"
        if number.name == warning:
            text += (
                ", because the command has no handler for its --signal; a shell script outlives"
                f" that signal if it begins with `trap : {warning.removeprefix('SIG')}`"
            )
        return End("failed", f"{text}, after {error}" if error else text)
    if status and error:
        text += f": {error}"
    elif status and (message := last_message(output)):
        text += f"; its last message was: {message}"
    elif not status and exited.oom_kills:  # The last line of its log says the same.
        text = with_crash(text, exited.describe_kills())
    elif not status and (crash := final_crash(output)):
        text = with_crash(text, crash)
    return End("failed" if status else "succeeded", text, is_plain=not warning)


def _warning_signal(job: JobRow, kept: KeptAttempt) -> str:
    """Return the name of the ``--signal`` that an attempt got before its time limit, if any.

    A limit that was raised afterwards does not take the signal back. A Slurm job is judged by its
    exit status alone, as in Slurm.
    """
    warning = job.program.signal
    if warning is None or job.program.slurm is not None:
        return ""
    return warning.name if kept.is_warned or kept.was_warned else ""


def after_lost_image(end: End, *, can_be_built: bool) -> End:
    """Name the end of an attempt that has failed after it could not read a file of its image."""
    cause = "the lab has lost a file of its image"
    if can_be_built:  # An interruption uses no retry, and the leader sees to the image next.
        return End("interrupted", f"was interrupted: {cause}")
    return end._replace(reason=f"{end.reason}; {cause}, so build that again", is_plain=False)
