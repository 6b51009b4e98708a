"""What a person sees while images are built and an app runs: the SDK's Observer, in two forms.

``Progress`` says each fact once, as a line on standard error: for pipes and logs. ``LiveProgress``
also draws what is going on now below them (``hostd/cli/live.py``). Lines of containers go to the
stream on which they were written.
"""

from __future__ import annotations

import sys
import time
from collections import Counter, deque
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from itertools import groupby
from typing import TYPE_CHECKING, Any, Optional, TextIO

from hostd.cli.settings import Settings
from hostd.cli.units import age, duration, plain
from hostd.cli.waiting import QueueWatcher

if TYPE_CHECKING:
    from hostd.cli.debugger import Debugger
    from hostd.sdk.transfer import Transfer

STARTING = ("pulling", "creating", "starting", "warming")
BUILD_LINES_SHOWN = 4
"""Of the running step's output, in the live display."""
TEXT_MAX = 120
"""Of an instruction in a line: heredocs and long lists are cut."""
SPINNER = "⠋⠙⠹⠸⠼⠴⠦⠧⠇⠏"


class RunningStep:
    """An instruction that is being executed."""

    def __init__(self, label: str) -> None:
        self.label = label
        self.began = time.monotonic()
        self.output: deque[str] = deque(maxlen=BUILD_LINES_SHOWN)
        """The last lines that it wrote."""


class Progress:
    """Says facts as lines; knows what is going on for the live form."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._is_quiet = settings.quiet
        self._watcher: Optional[QueueWatcher] = None
        self.app_id: Optional[str] = None
        self._steps: dict[tuple[str, int], str] = {}
        self._cached: list[str] = []
        self._is_cached = True
        self._build_began = 0.0
        self.running_steps: dict[tuple[str, int], RunningStep] = {}
        """Instructions that are being executed, by stage and number: several when a Dockerfile has
        stages that do not need each other."""
        self.transfer: Optional[Transfer] = None
        self._containers: dict[str, str] = {}
        self._started: set[str] = set()
        self.debugger: Optional[Debugger] = None
        """It gets the lines with which containers announce a breakpoint."""

    # --- images --------------------------------------------------------------------------------

    def building(self, event: Mapping[str, Any], image: int, images: int) -> None:
        """Say what a build does; an image whose steps were all cached is one line."""
        kind = event["kind"]
        place = (event.get("stage", ""), event.get("step", 0))
        if not self._build_began:
            self._begin_build()
        if kind in ("step", "cached"):
            self._steps[place] = event.get("text") or self._steps.get(place, "")
        label = self._label(event, image, images)
        if kind == "cached":
            self._end_cached(f"{label} (cached)")
        elif kind == "step":
            self.running_steps[place] = RunningStep(label)
        elif kind == "line":
            self._step_output(place, plain(event.get("text", "")))
        elif kind == "step_done":
            self._end_step(place, label, event.get("duration_us", 0))
        elif kind in ("done", "failed"):
            self._end_build(event)

    def _begin_build(self) -> None:
        self._steps, self._cached, self._is_cached = {}, [], True
        self._build_began = time.monotonic()

    def _end_cached(self, line: str) -> None:
        if self._is_cached:
            self._cached.append(line)
        else:
            self.say(f"=> {line}")

    def _step_output(self, place: tuple[str, int], text: str) -> None:
        # The first line proves that the step runs; a cached one never says anything.
        self._say_step()
        if text.startswith("hostd: warning: "):  # Other output goes from a terminal with its step.
            self.say(text.removeprefix("hostd: "))
            return
        if place in self.running_steps:
            self.running_steps[place].output.append(text)
        self._say_output(f"   {place[0]}: {text}" if place[0] else f"   {text}")

    def _say_step(self) -> None:
        if self._is_cached:
            self._is_cached = False
            for line in self._cached:
                self.say(f"=> {line}")
            self._cached = []

    def _end_step(self, place: tuple[str, int], label: str, length_us: int) -> None:
        self._say_step()
        self.say(f"=> {label} {duration(length_us)}")
        self.running_steps.pop(place, None)

    def _end_build(self, event: Mapping[str, Any]) -> None:
        image_id = event.get("image_id")
        took = duration((time.monotonic() - self._build_began) * 1e6)
        if event["kind"] == "done":
            self.say(f"image {image_id} " + ("(cached)" if self._is_cached else f"built in {took}"))
        self.running_steps, self._build_began = {}, 0.0

    def _label(self, event: Mapping[str, Any], image: int, images: int) -> str:
        stage, number = event.get("stage", ""), event.get("step", 0)
        text = " ".join(plain(self._steps.get((stage, number), "").replace("\n", " ")).split())
        if len(text) > TEXT_MAX:
            text = text[: TEXT_MAX - 1] + "…"
        which = f"{image}/{images} " if images > 1 else ""
        stage = f"{plain(stage)} " if stage else ""
        return f"[{which}{stage}{number}/{event.get('steps', 0)}] {text}"

    # --- the app -------------------------------------------------------------------------------

    def transferring(self, transfer: Transfer) -> None:
        """Say when an upload is done. The commands that download say more than that themselves."""
        self.transfer = None if transfer.is_done else transfer
        if transfer.is_done and transfer.verb == "upload" and transfer.files:
            self.say(f"uploaded {transfer.files} file{'s' if transfer.files != 1 else ''}")

    def running(self, app_id: str, name: str) -> None:
        """Remember the app, and say why it waits whenever it does."""
        self.app_id = app_id
        self._stop_watching()
        self._watcher = QueueWatcher(self._settings, app_id, self.say)

    def _stop_watching(self) -> None:
        if self._watcher is not None:
            self._watcher.stop()

    def logs(self, event: Mapping[str, Any]) -> None:
        """Write the lines of containers."""
        shown = event["lines"]
        if self.debugger is not None:
            shown = [line for line in shown if not self.debugger.takes(line)]
        for is_stdout, lines in groupby(shown, lambda line: line["stream"] == "stdout"):
            target = sys.stdout if is_stdout else sys.stderr
            _write(target, "".join(f"{line['text']}\n" for line in lines))
        if event.get("lost"):
            self.say(f"{event['lost']} lines were lost: this side was too slow")

    def container(self, event: Mapping[str, Any]) -> None:
        """Say how long the first container of each function took to start."""
        self._containers[event["container"]] = event["state"]
        function, phases = event["function"], event.get("phases_us")
        if phases and function not in self._started:
            self._started.add(function)
            self.say(f"{function}: first container started in {duration(sum(phases.values()))}")
        if event["state"] == "exited":
            del self._containers[event["container"]]

    def stopped(self, app_id: str) -> None:
        """Nothing is going on any more."""
        self._containers = {}
        self._stop_watching()

    def containers(self) -> Counter[str]:
        """How many containers are starting, busy, idle and stopping now."""
        states = list(self._containers.values())
        return Counter("starting" if state in STARTING else state for state in states)

    # --- lines ---------------------------------------------------------------------------------

    def say(self, text: str) -> None:
        """One line of talk, unless quiet."""
        if not self._is_quiet:
            _write(sys.stderr, f"{text}\n")

    def _say_output(self, text: str) -> None:
        self.say(text)

    @contextmanager
    def shown(self) -> Iterator[None]:
        """The length of the command; the live form draws during it."""
        yield


class LiveProgress(Progress):
    """Draws what is going on below the lines that were said."""

    def __init__(self, settings: Settings) -> None:
        super().__init__(settings)
        self._calls = _Calls(settings)

    def running(self, app_id: str, name: str) -> None:
        """Look at the app's calls from now on."""
        super().running(app_id, name)
        self._calls.follow(app_id)

    def stopped(self, app_id: str) -> None:
        """Look no more."""
        super().stopped(app_id)
        self._calls.end()

    def _say_output(self, text: str) -> None:
        """The output of build steps is in the live lines, and in the error if one fails."""

    @contextmanager
    def shown(self) -> Iterator[None]:
        """Draw during the block."""
        from hostd.cli.live import LiveRegion

        try:
            with LiveRegion(sys.stderr, self.compose).shown():
                yield
        finally:
            self._calls.end()

    def compose(self, width: int) -> Sequence[str]:
        """The lines that show what is going on now."""
        if self.debugger is not None and self.debugger.is_attached:
            return []
        spin = SPINNER[int(time.monotonic() * 10) % len(SPINNER)]
        lines = []
        steps = list(self.running_steps.values())
        for step in steps:
            took = duration((time.monotonic() - step.began) * 1e6)
            lines.append(f"{spin} {clipped(step.label, width - 14)} {took}")
            shown = list(step.output)[-max(1, BUILD_LINES_SHOWN // len(steps)) :]
            lines += [f"\033[2m   {line}\033[0m" for line in shown]
        if (transfer := self.transfer) is not None:
            cells = _cells(transfer.done_bytes, transfer.total_bytes, width - 15)
            lines.append(f"{spin} {transfer.verb}ing {cells} {transfer.describe()}")
        lines += [f"{spin} {line}" for line in self._calls.lines(width)]
        counts = self.containers()
        if counts["starting"] and not steps:
            ready = sum(counts.values()) - counts["starting"]
            lines.append(f"{spin} containers: {counts['starting']} starting, {ready} ready")
        return lines


class _Calls:
    """The open calls of an app, asked of the API twice a second by a thread of its own."""

    PERIOD_S = 0.5
    SHOWN_MAX = 6

    def __init__(self, settings: Settings) -> None:
        import threading

        self._settings = settings
        self._stop = threading.Event()
        self._open: list[Mapping[str, Any]] = []

    def follow(self, app_id: str) -> None:
        import threading

        threading.Thread(target=self._ask, args=(app_id,), daemon=True).start()

    def end(self) -> None:
        self._stop.set()
        self._open = []

    def lines(self, width: int) -> list[str]:
        """How far each call is; beyond some, how many more there are."""
        calls = self._open
        lines = [_call_line(call, width) for call in calls[: self.SHOWN_MAX]]
        if len(calls) > self.SHOWN_MAX:
            lines.append(f"and {len(calls) - self.SHOWN_MAX} more calls")
        return lines

    def _ask(self, app_id: str) -> None:
        from hostd.errors import ConnectionError, Error, TimeoutError

        client = self._settings.client()
        while not self._stop.wait(self.PERIOD_S):
            try:
                calls = client.request("GET", "/api/v1/calls?limit=100", timeout=5)["items"]
            except (ConnectionError, TimeoutError):
                continue  # The leader changes, or the link is lost.
            except Error:
                return  # The display goes without; the call itself says what is wrong.
            self._open = [
                call for call in calls if call["app_id"] == app_id and not call["finished_at_us"]
            ]


def _call_line(call: Mapping[str, Any], width: int) -> str:
    name = plain(call["function"])
    if call["kind"] == "map":
        failed = f", {call['inputs_failed']} failed" if call["inputs_failed"] else ""
        return f"{name} {bar(call['inputs_done'], call['inputs_total'], width)}{failed}"
    return f"{name} {call['state']} for {age(call['created_at_us'])}"


def progress(settings: Settings) -> Progress:
    """The form that fits standard error."""
    return LiveProgress(settings) if settings.is_live else Progress(settings)


def bar(done: int, total: int, width: int) -> str:
    """A bar with its figures: ``━━━━━━━━────────  8/16``."""
    return f"{_cells(done, total, width)} {done}/{total}"


def _cells(done: int, total: int, width: int) -> str:
    cells = max(8, min(40, width - 50))
    full = cells * min(done, total) // total if total else 0
    return "━" * full + "─" * (cells - full)


def clipped(text: str, width: int) -> str:
    """The text, cut with an ellipsis when it is longer."""
    return text if len(text) <= width else text[: max(1, width - 1)] + "…"


def _write(target: TextIO, text: str) -> None:
    try:
        target.write(text)
        target.flush()
    except (OSError, ValueError):
        pass  # Nobody reads any more; what runs goes on to its end.
