"""What all trials share: running work within a time limit, removing it, and naming the result.

A trial is a generator. It yields its findings, and None whenever it waits. So the trials of many
hosts run side by side in one thread, and closing a generator ends all that it has started.
"""

from __future__ import annotations

import inspect
import json
import math
import os
import re
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Generator, Iterable, Mapping, Sequence
from concurrent.futures import Future, wait
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from pathlib import Path
from types import ModuleType
from typing import Any, Literal, NamedTuple, TypeVar

from hostd.cli.settings import Settings
from hostd.cli.trials.programs import RESULT
from hostd.clock import scaled
from hostd.errors import Error, NotFoundError
from hostd.sdk.api import routes
from hostd.sdk.api.replies import JobDetails
from hostd.sdk.jobs import Job
from hostd.shared.units import spell_duration

T = TypeVar("T")
Status = Literal["ok", "warn", "fail", "skip"]

LOOK_S = scaled(0.5)
QUEUE_S = 120.0
"""A job that finds no room for so long is given up, and its check is skipped."""
END_S = 30.0
"""The time that each piece of work gets to end."""
LOG_LINES = 200
_LAUNCHER = r"torch[./]distributed[./]elastic|ChildFailedError"
"""torchrun's own traceback follows that of the rank that has failed."""
_ERROR = r"(Error|Exception): |^error: |NCCL WARN"


class Finding(NamedTuple):
    """The result of one check."""

    subject: str
    status: Status
    found: str
    fix: str = ""
    log: Sequence[str] = ()
    """The last lines of the work that has failed."""


Waiting = Generator["Finding | None", None, T]
Steps = Waiting[None]


class FailedError(Exception):
    """A check has not gone as it must. Its arguments are what was found, and perhaps a remedy."""


class SkippedError(Exception):
    """A check cannot be made, for the reason in its argument."""


@dataclass
class Timer:
    """The time limit that the trials of one step share."""

    limit_s: float = math.inf
    began_s: float = field(default_factory=time.monotonic)
    activity: str = ""
    """What the step waits for."""

    @property
    def elapsed_s(self) -> float:
        """The time since the step began."""
        return time.monotonic() - self.began_s


def side_by_side(trials: Iterable[Steps]) -> Steps:
    """Run trials at the same time."""
    running = list(trials)
    with ExitStack() as stack:
        for each in running:
            stack.callback(each.close)
        while running:
            for trial in tuple(running):
                for finding in trial:
                    if finding is None:
                        break
                    yield finding
                else:
                    running.remove(trial)
            if running:
                yield None


def python_command(program: ModuleType, *arguments: object) -> list[str]:
    """Return the command that runs a module's text in a container."""
    return ["python3", "-c", inspect.getsource(program), *map(str, arguments)]


def hostctl_command(*words: str) -> list[str]:
    """Return the command that runs this hostctl, also where it is not installed as a package."""
    path = [os.path.abspath(each) for each in sys.path]
    code = f"import sys; sys.path[:] = {path!r}; from hostd.cli import main; sys.exit(main())"
    return [sys.executable, "-X", "utf8", "-u", "-c", code, *words]


def cause_in(log: Sequence[str]) -> str:
    """Return the line of a log that most likely says why its program has failed."""
    end = next((at for at, each in enumerate(log) if re.search(_LAUNCHER, each)), len(log))
    lines = [each.strip() for each in log[: end or None] if each.strip()]
    lines = [each for each in lines if not re.match(r"srun: .* Exited with", each)] or lines
    errors = [each for each in lines if re.search(_ERROR, each)]
    return (errors or lines or ["it printed nothing"])[-1].removeprefix("error: ")


class Trial:
    """Makes checks about one subject, such as a host, one after the other."""

    def __init__(self, settings: Settings, subject: str, timer: Timer) -> None:
        self.settings = settings
        self.subject = subject
        self.timer = timer
        self.log: list[str] = []
        """The output of the work that was read last."""
        self.jobs: list[Job] = []
        self._undo = ExitStack()
        self._leftovers: list[str] = []

    def say(self, status: Status, found: str, fix: str = "") -> Finding:
        """Return a finding about this subject."""
        log = self.log[-LOG_LINES:] if status == "fail" else ()
        return Finding(self.subject, status, found, fix, log)

    def attempt(self, steps: Steps, fix: str, fixes: Mapping[str, str] | None = None) -> Steps:
        """Make one check, turn its failure into a finding, and remove what it has made.

        Args:
            fix: the remedy if no better one is known.
            fixes: remedies by a pattern in the failure or its log.
        """
        self.jobs, self.log, self._leftovers = [], [], []
        with self._undo:
            try:
                yield from steps
            except SkippedError as reason:
                yield self.say("skip", str(reason))
            except FailedError as failure:
                found, *own = failure.args
                text = "\n".join([found, *self.log])
                known = [each for key, each in (fixes or {}).items() if re.search(key, text)]
                logs = [f"see hostctl logs {each.object_id}" for each in self.jobs[-1:]]
                yield self.say("fail", found, "; ".join([[*known, *own, fix][0], *logs]))
            except Error as error:
                yield self.say("fail", error.text, error.hint or fix)
            except OSError as error:
                yield self.say("fail", str(error), fix)
        for each in self._leftovers:
            yield self.say("warn", each, "remove it yourself; its name contains doctor")

    def afterwards(self, what: str, remove: Callable[[], object]) -> None:
        """Have something removed when the check ends, in whatever way."""

        def undo() -> None:
            try:
                with suppress(NotFoundError):
                    remove()
            except (Error, OSError, subprocess.SubprocessError) as error:
                self._leftovers.append(f"{what} could not be removed: {error}")

        self._undo.callback(undo)

    def afterwards_run(self, what: str, *words: str) -> None:
        """Have a command of hostctl remove something, if it exists when the check ends."""

        def remove() -> None:
            done = subprocess.run(
                hostctl_command(*words),
                stdin=subprocess.DEVNULL,
                capture_output=True,
                encoding="utf-8",
                timeout=2 * END_S,
            )
            if done.returncode not in (0, NotFoundError.exit_status):
                raise OSError(cause_in(done.stderr.splitlines()))

        self.afterwards(what, remove)

    def pause(self, activity: str) -> Steps:
        """Wait a moment. Raises FailedError at the step's time limit."""
        self.timer.activity = activity
        if self.timer.elapsed_s > self.timer.limit_s:
            limit = spell_duration(self.timer.limit_s)
            raise FailedError(f"the time limit of {limit} (--time-limit) ended at: {activity}")
        yield None

    def call(
        self, activity: str, function: Callable[[], T], future: Future[T] | None = None
    ) -> Waiting[T]:
        """Run a blocking function in a thread, which is abandoned at the time limit."""
        result: Future[T] = future or Future()

        def run() -> None:
            try:
                result.set_result(function())
            except Exception as error:  # noqa: BLE001 - ``result`` raises it in the trial.
                result.set_exception(error)

        threading.Thread(target=run, daemon=True).start()
        while not wait([result], 0.05).done:
            yield from self.pause(activity)
        return result.result()

    def submit(self, name: str, command: Sequence[str], **options: Any) -> Waiting[Job]:
        """Queue a scavenger job. Its own time limit ends it even if hostctl is killed."""
        options = {"cpu": 0.1, "time": self.timer.limit_s + END_S, **options}
        submitted: Future[Job] = Future()

        def submit() -> Job:
            return Job.submit(
                *command,
                name=f"doctor-{name}",
                grace=0,
                work_class="scavenger",
                notify=["none"],
                no_files=True,
                no_project=True,
                client=self.settings.client(),
                **options,
            )

        def cancel() -> None:
            if wait([submitted], END_S).done and submitted.exception() is None:
                submitted.result().cancel()
                submitted.result().wait(END_S)

        self.afterwards(f"job doctor-{name}", cancel)
        self.jobs.append((yield from self.call("the job is being submitted", submit, submitted)))
        return self.jobs[-1]

    def details(self, job: Job) -> JobDetails:
        """Return the state of a job, and read its log."""
        details = self.settings.api.call(routes.show_job(job.object_id), retry=True)
        entries = job.logs.tail(10 * LOG_LINES) if details["attempts"] else []
        self.log = [line for each in entries for line in each.message.splitlines()]
        if details["state"] in ("failed", "cancelled"):
            own = [each.message for each in entries if each.stream != "system"]
            details["reason"] += f": {cause_in(own)}" if own else ""
        return details

    def results(self, *jobs: Job) -> Waiting[list[dict[str, Any]]]:
        """Wait until jobs have succeeded, and return what their programs have reported."""
        give_up_s = time.monotonic() + min(QUEUE_S, self.timer.limit_s / 2)
        left, found = list(jobs), list[str]()
        while True:
            activity = ""
            for job in tuple(left):
                details = self.details(job)
                _check_state(details, is_overdue=time.monotonic() > give_up_s)
                if details["state"] == "succeeded":
                    found += (each.partition(RESULT)[2] for each in self.log if RESULT in each)
                    left.remove(job)
                else:
                    last = self.log[-1] if self.log else details["reason"]
                    activity = f"job {details['name']} is {details['state']}: {last}".rstrip(": ")
            if not left:
                return [json.loads(each) for each in found if each.startswith('{"')]
            yield from self.pause(activity)

    def hostctl(self, *words: str, files: Mapping[str, str] | None = None) -> Steps:
        """Run hostctl as a user would, in a directory that has only these files."""
        return self.command(hostctl_command(*words), files or {})

    def command(self, words: Sequence[str], files: Mapping[str, str]) -> Steps:
        """Run a program of this machine, whose output becomes ``log``. Raises FailedError."""
        top = Path(self._undo.enter_context(tempfile.TemporaryDirectory()))
        (directory := top / "doctor").mkdir()
        for name, text in files.items():
            (directory / name).write_bytes(text.encode())
        with (top / "log").open("wb") as log:
            process = subprocess.Popen(
                words,
                cwd=directory,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,  # A second signal would keep it from ending its work.
            )
        self._undo.callback(_end, process)
        while True:
            status = process.poll()
            self.log = (top / "log").read_text("utf-8", "replace").splitlines()
            if status:
                raise FailedError(cause_in(self.log))
            if status == 0:
                return
            yield from self.pause(self.log[-1].strip() if self.log else "the command has started")


def _check_state(job: JobDetails, *, is_overdue: bool) -> None:
    """Raise if a job has failed, or if the lab's own work leaves no room for it."""
    if job["state"] in ("failed", "cancelled"):
        raise FailedError(f"the job {job['reason']}")
    if job["state"] in ("queued", "held"):
        last = job["attempts"][-1] if job["attempts"] else None
        if last is not None and last["outcome"] == "preempted":
            raise SkippedError("other work has taken its room; try again later")
        if last is not None:
            raise FailedError(f"the job {last['reason']}")
        if re.search(r"the disk of \S+ is full", job["reason"]):
            raise FailedError(f"the job is {job['reason']}", "free space there: hostctl disk")
        if is_overdue:
            raise SkippedError(f"its job found no room: {job['reason']}")


def _end(process: subprocess.Popen[bytes]) -> None:
    process.terminate()
    try:
        process.wait(END_S)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()
