"""Finds the line that says why a program has failed, among the last lines of its output. Pure.

The last line is seldom that line. Launchers such as torchrun raise an exception of their own when
a worker has failed, the other workers complain of their lost peer, and libraries write warnings
and summaries at exit. The search therefore goes backwards, past all of these.
"""

from __future__ import annotations

import re
import signal
from collections.abc import Sequence
from typing import NamedTuple

from hostd.model import LogLine

LINES_READ = 400
"""Enough for the tracebacks of eight workers and their launcher's report."""
LINE_CHARS_MAX, QUOTE_CHARS_MAX = 1_000, 300
OUTPUT_AFTER_MAX = 30
"""A program that has printed more ordinary lines after an error has survived that error."""

_CONTROL = re.compile(r"\x1b\[[0-9;?]*[A-Za-z]|[\x00-\x08\x0b-\x1f\x7f-\x9f]")
_WORKER = re.compile(r"(?:\[(?:rank|default)(\d+)\]: ?)+|(\d+): ")
"""The prefix that torch.distributed, ``torchrun --tee`` or ``srun --label`` gives to each line."""
_GROUP_MARGIN = re.compile(r" {2,}\| ")
"""Python indents the tracebacks in an exception group, as asyncio's TaskGroup raises it."""
_FRAME = re.compile(r'\s+File "([^"]+)", line (\d+)')
_LIBRARY = re.compile(r"-packages/|/lib/python|^<")
_EXCEPTION = re.compile(r"(?:\w+\.)*(?:[A-Z]\w*)?(?:Error|Exception|Interrupt)(?::.*)?")
_ANY_EXCEPTION = re.compile(r"[A-Za-z_][\w.<>]*(?::.*)?")
_ERROR = re.compile(
    r"\b(?:error|fatal|panic)(?:\[\w+\])?:(?!\s*[\d.]+\b)|^error [a-z]|what\(\):"
    r"|\b(?-i:ERROR|FATAL|CRITICAL)\b"
    r"|: (?:command )?not found$|no such file or directory|permission denied|no module named"
    r"|read-only file system|no space left on device|out of memory|unbound variable"
    r"|segmentation fault|error while loading|panicked at|syntax error",
    re.IGNORECASE,
)
_NOISE = re.compile(
    r"\s|wandb: (?!ERROR)|[WIE]\d{4} |\[[WI]\d* |[=*-]{5}|srun: |make(?:\[\d+\])?: \*\*\*"
    r"|Traceback \(|During handling|The above exception|Execution halted|Set the environment var"
    r"|.*(?:Warning: |\bWARN(?:ING)?\b|\bINFO\b|\bDEBUG\b|\d%\||\dit/s|\ds/it)"
    r"|.*torch\.distributed\.elastic\.\S+: |Root Cause|Failures:|\[\d+\]:$|\S+ FAILED$"
    r"|frame #\d+: |Exception raised from "
)
_FIRST_CAUSE = re.compile(
    r"OpenEncodeSessionEx failed|ERR_NVGPUCTRPERM|^No permission to enable .* event"
)
"""ffmpeg and the profilers follow these lines with errors that say less."""
_LAUNCHER = re.compile(
    r"ChildFailedError|CalledProcessError|Process(?:Raised|Exited)Exception|SignalException"
    r"|ExceptionGroup: "
)
_LOST_PEER = re.compile(
    r"Connection (?:reset|closed) by (?:remote )?peer|ncclRemoteError|remote process exited"
    r"|NCCL communicator was aborted|collective operation timeout|DistNetworkError|DistStoreError"
    r"|Rendezvous(?:Connection|Closed|Timeout)Error|gloo.*(?:Timed out|Broken pipe)"
)
_KILLED_WORKER = tuple(
    re.compile(each)
    for each in (
        r"(?m)^Root Cause .*\n(?:.*\n){1,5}? +rank +: (?P<worker>\d+) .*\n"
        r" +exitcode +: -(?P<signal>\d+)",
        r"failed \(exitcode: -(?P<signal>\d+)\) local_rank",
        r"exits with return code = -(?P<signal>\d+)",
        r"died with <Signals\.\w+: (?P<signal>\d+)>",
        r"process (?P<worker>\d+) terminated with signal (?P<signal>SIG\w+)",
        r"\[rank: (?P<worker>\d+)\] Child process .* terminated with code -(?P<signal>\d+)",
    )
)
"""How torchrun (twice), DeepSpeed, accelerate, mp.spawn and Lightning report a worker's signal."""
_EXITED_ROOT_CAUSE = re.compile(r"(?m)^Root Cause .*\n(?:.*\n){1,6}? +exitcode +: \d")
_SIGNALS = {key: each for each in signal.Signals for key in (each.name, str(each.value))}
CLOSING_LINES_MAX = 10
"""So many lines may follow a crash: the rest of its message, and the last words of a script."""
_TRACEBACK = re.compile(r"Traceback \(most recent call last\)|^(?:Syntax|Indentation|Tab)Error: ")
_HARMLESS = re.compile(
    r"Exception ignored |--- Logging error ---|Error in atexit|Error waiting on exit barrier"
)
"""The program goes on after the traceback that follows such a line. The last one is torchrun's,
when all its workers have succeeded and the first rank has exited a moment before the others."""
_CHAINED = re.compile(r"During handling of|The above exception")
_CRASH = re.compile(
    r"(?:^|: line \d+: +\d+ |^ +\d+ )"
    r"(?:Segmentation fault|Bus error|Illegal instruction|Killed|Aborted)(?:$|  | \(core)"
    r"|^\S+: (?:line )?\d+: \S+: (?:command )?not found$|^\S+\.py: error: |^Execution halted"
    r"|^\S*python[\d.]*: (?:can't open file|No module named)|^Fatal Python error: "
)
_GOES_ON = re.compile(r"\b(?:epoch|step|iter|iteration|loss|acc|accuracy)\W{1,3}\d", re.IGNORECASE)
_LOGGED = re.compile(r"\b(?:INFO|DEBUG)\b")
_HIDDEN_CAUSES = {
    r"not enough values to unpack|list index out of|with base 10: b?''": (
        r"stty: .*(?:Inappropriate ioctl|[Nn]ot a tty)|tput: No value for.*"
    ),
    r"Error building extension|Ninja build failed|Error compiling objects": (
        r"nvcc: (?:command )?(?:not found|No such file)|cuda\w*\.h: No such file"
    ),
}
"""Exceptions that name no cause, each with the line of a child process that does."""


class _Error(NamedTuple):
    text: str
    worker: str
    is_exception: bool
    output_after: int
    """How many ordinary lines the program has printed after it."""


def tells_of_lost_peer(text: str) -> bool:
    """Return whether an error is the kind that a rank gets when another rank has failed."""
    return _LOST_PEER.search(text) is not None


def error_line(lines: Sequence[LogLine]) -> str:
    """Return the error that has ended a program, or an empty text if it has printed none.

    A Python exception is preceded by the last place in the user's own code: ``train.py:12: …``.
    """
    printed = _printed_error(lines)
    if (killed := _killed_worker(lines)) is None:
        return printed
    worker, number = killed
    is_own = printed and not _LAUNCHER.search(printed) and "exits with return code" not in printed
    # A launcher sends SIGTERM after another failure, and an abort follows its own message.
    if is_own and number == signal.SIGTERM:
        return printed
    text = f"{worker} was killed by {number.name} ({signal.strsignal(number)})"
    if is_own and (number == signal.SIGABRT or not tells_of_lost_peer(printed)):
        text += f", after {printed}"
    return _shortened(text)


def _killed_worker(lines: Sequence[LogLine]) -> tuple[str, signal.Signals] | None:
    """Return the worker that has died of a signal, by its launcher's last report."""
    text = "\n".join(_text(each) for each in lines if each.stream != "system")
    for pattern in _KILLED_WORKER:
        for found in list(pattern.finditer(text))[-1:]:
            after = text[found.end() :].splitlines()
            # The launcher has restarted its workers, or a script has gone on to another program.
            has_gone_on = sum(map(bool, map(_GOES_ON.search, after))) > CLOSING_LINES_MAX
            has_other_cause = _EXITED_ROOT_CAUSE.search(text, found.end())
            if found["signal"] in _SIGNALS and not (has_gone_on or has_other_cause):
                worker = found.groupdict().get("worker")
                return f"worker {worker}" if worker else "a worker", _SIGNALS[found["signal"]]
    return None


def _printed_error(lines: Sequence[LogLine]) -> str:
    errors = [each for each in _errors(lines) if each.output_after <= OUTPUT_AFTER_MAX]
    telling = [each for each in errors if not _LAUNCHER.search(each.text)]
    causes = filter(_FIRST_CAUSE.search, map(_text, lines[-OUTPUT_AFTER_MAX:]))
    if not any(each.is_exception for each in telling) and (cause := next(causes, "")):
        return _shortened(cause)
    own = [each for each in telling if not tells_of_lost_peer(each.text)]
    if not (errors := own or telling or errors):
        return ""
    # A script's "error: training failed" says less than the exception just before it.
    recent = [each for each in errors if each.output_after == errors[-1].output_after]
    errors = [each for each in recent if each.is_exception] or recent
    if not errors[-1].worker:
        return _shortened(_with_cause(errors[-1].text, lines))
    # Take the worker that failed first, and the last of its chained exceptions.
    worker = next(each.worker for each in errors if each.worker)
    text = next(each.text for each in reversed(errors) if each.worker == worker)
    return _shortened(f"worker {worker}: {_with_cause(text, lines)}")


def _with_cause(error: str, lines: Sequence[LogLine]) -> str:
    for symptom, cause in _HIDDEN_CAUSES.items():
        for text in map(_text, lines) if re.search(symptom, error) else ():
            if found := re.search(cause, text):
                return f"{error[: QUOTE_CHARS_MAX // 2]}, after {text[found.start() :]}"
    return error


def final_crash(lines: Sequence[LogLine]) -> str:
    """Return the error if the output ends with a traceback, or with a shell's report of a crash.

    This is for a program whose exit status is 0, so a line that only reads like an error is none.
    """
    lines = [each for each in lines if each.stream != "system" and each.text.strip()]
    texts = [_split(_text(each))[1] for each in lines]
    end, closing, has_gone_on = len(texts), 0, False
    for at in reversed(range(end)):
        text, before = texts[at], texts[at - 1] if at else ""
        if _TRACEBACK.search(text):
            if _HARMLESS.search(before):
                end = at - 1
            elif not _CHAINED.match(before):
                return error_line(lines[:end]) or last_message(lines[:end])
        elif _CRASH.search(text):
            return error_line(lines[max(at - 3, 0) : at + 1]) or _shortened(text)
        elif text and text[0] not in "│╰╭" and (not _NOISE.match(text) or _LOGGED.search(text)):
            closing += 1
            # An exception's own message may name a step.
            is_message = before.startswith((" ", "╰")) and _ANY_EXCEPTION.fullmatch(text)
            has_gone_on = not is_message and bool(_GOES_ON.search(text))
        if has_gone_on or closing > CLOSING_LINES_MAX:
            break
    return ""


def last_message(lines: Sequence[LogLine]) -> str:
    """Return the last line that is no warning or progress bar. It often says why a program ends."""
    for line in reversed(lines):
        text = _text(line)
        if text and line.stream != "system" and not _NOISE.match(text):
            return _shortened(text)
    return ""


def _errors(lines: Sequence[LogLine]) -> list[_Error]:
    """Return each line that reads like an error, oldest first."""
    parsed = [(line.stream, *_split(_text(line))) for line in lines if line.stream != "system"]
    found: list[_Error] = []
    places: dict[tuple[str, str], str] = {}  # Of the tracebacks that have not ended yet.
    printed = 0
    for number, (stream, worker, text) in enumerate(parsed):
        source = stream, worker
        if frame := _FRAME.match(text):
            is_own = not _LIBRARY.search(frame[1])
            own = f"{frame[1].rpartition('/')[2]}:{frame[2]}: "
            places[source] = own if is_own else places.get(source, "")
        elif (_ANY_EXCEPTION if source in places else _EXCEPTION).fullmatch(text):
            if text.endswith(":"):  # The message goes on in the next line.
                rest = (each[2].strip() for each in parsed[number + 1 :] if each[:2] == source)
                text = f"{text} {next(filter(None, rest), '')}"
            is_raised = source in places or not text.startswith("Error")
            found.append(_Error(places.pop(source, "") + text, worker, is_raised, printed))
        elif _ERROR.search(text) and (not _NOISE.match(text) or "what():" in text):
            found.append(_Error(text, worker, False, printed))
        elif stream == "stdout" and text and not _NOISE.match(text):
            printed += 1
    return [each._replace(output_after=printed - each.output_after) for each in found]


def _text(line: LogLine) -> str:
    # A traceback may begin on the line of a progress bar.
    latest = line.text.rstrip().rpartition("\r")[2]
    return _CONTROL.sub("", latest[:LINE_CHARS_MAX]).rstrip()


def _split(text: str) -> tuple[str, str]:
    """Return the number of the worker that has written a line, if any, and the rest of it."""
    found = _WORKER.match(text)
    worker, rest = (found[1] or found[2], text[found.end() :]) if found else ("", text)
    margin = _GROUP_MARGIN.match(rest)
    return worker, rest[margin.end() :] if margin else rest


def _shortened(text: str) -> str:
    text = " ".join(text.split())
    return text if len(text) <= QUOTE_CHARS_MAX else text[: QUOTE_CHARS_MAX - 1] + "…"
