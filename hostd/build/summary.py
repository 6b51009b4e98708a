"""What the events of a build add up to."""

from __future__ import annotations

from collections import deque

from msgspec.structs import replace

from hostd.errors import CancelledError
from hostd.model import BuildEvent
from hostd.model.builds import BuildInfo, BuildStepInfo

OUTPUT_LINES = 20
TEXT_CHARS_MAX = 300


class Summary:
    """Follows one build's log."""

    def __init__(self, build_id: str, owner: str, at_us: int) -> None:
        self._info = BuildInfo(id=build_id, owner=owner, state="running", created_at_us=at_us)
        self._steps: dict[tuple[str, int], BuildStepInfo] = {}
        self._output: deque[str] = deque(maxlen=OUTPUT_LINES)

    @property
    def info(self) -> BuildInfo:
        """The build as it is now."""
        output = [] if self._info.state == "succeeded" else list(self._output)
        return replace(self._info, steps=list(self._steps.values()), output=output)

    @property
    def is_news(self) -> bool:
        """Whether it has done more than look into the cache."""
        has_run = any(step.state != "cached" for step in self._steps.values())
        return has_run or self._info.state == "failed"

    def add(self, event: BuildEvent) -> None:
        """Take the next event."""
        key, text = (event.stage, event.step), event.text[:TEXT_CHARS_MAX]
        match event.kind:
            case "cached":
                self._steps[key] = BuildStepInfo(
                    text=text, state="cached", started_at_us=event.at_us
                )
            case "step":
                self._steps[key] = BuildStepInfo(
                    text=text, state="running", started_at_us=event.at_us
                )
                self._output.clear()
            case "line":
                self._output.append(text)
            case "step_done" if key in self._steps:
                done = replace(self._steps[key], state="succeeded", duration_us=event.duration_us)
                self._steps[key] = done
            case "done" | "failed":
                self._end(event)
            case _:
                pass

    def _end(self, event: BuildEvent) -> None:
        problem = event.problem or {}
        is_cancelled = problem.get("code") == CancelledError.code
        state = "succeeded" if not problem else "cancelled" if is_cancelled else "failed"
        self._info = replace(
            self._info,
            state=state,
            finished_at_us=event.at_us,
            image_id=event.image_id,
            error=event.text[: 10 * TEXT_CHARS_MAX],
            hint=str(problem.get("hint") or ""),
        )
        for key, step in self._steps.items():
            if step.state == "running":
                took_us = event.at_us - step.started_at_us
                self._steps[key] = replace(step, state=state, duration_us=took_us)
