"""Replaces the names that can move in an image's steps by what they mean now (``DESIGN.md``)."""

from __future__ import annotations

import json
import os
import re
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple, cast

from hostd.errors import ImageBuildError
from hostd.sdk.building import build_steps
from hostd.sdk.image import Image
from hostd.sdk.images import step_sources
from hostd.sdk.local_files import ProjectDependencies
from hostd.sdk.projects.steps import ProjectStep
from hostd.sdk.recipe import build_request
from hostd.sdk.upload import Contents
from hostd.shared.package_sources import UNREACHABLE, Source, in_commands, shown_name

if TYPE_CHECKING:
    from hostd.sdk.client import Client
    from hostd.sdk.image import StepRecord
    from hostd.sdk.output import Observer
    from hostd.sdk.waiting import Steps
    from hostd.sdk.work_needs import WorkNeeds

_TITLE = "resolve branches, tags and addresses"
_LOOKUP = f"#: {_TITLE}\ntrue"
_ANSWER = "hostd-pin "


def pinned(
    client: Client,
    image: Image,
    observer: Observer,
    environment: str | None = None,
    *,
    work: WorkNeeds | None = None,
    is_queued: bool = False,
) -> Steps[Image]:
    """Return the image with pins in its steps. Without a name that can move, nobody is asked.

    Args:
        is_queued: the leader will build it, so as few of its steps as possible are built here.

    Raises:
        ImageBuildError: a source cannot be reached, or a step before it has failed.
    """
    lab = _Lab(client, observer, environment, work)
    steps: list[StepRecord] = []
    for given in image.steps:
        step = given.resolve(Contents()) if isinstance(given, ProjectDependencies) else given
        sources: list[Source] = []
        if isinstance(step, ProjectStep):
            sources, step.offered = step_sources.of_project(step)
        elif isinstance(step, dict) and step["op"] == "run" and "pins" not in step:
            sources = step_sources.of_command(step, steps)
        if not all(each.content for each in sources):
            sources = yield from lab.resolved(sources, step, steps, is_queued=is_queued)
        steps.append(_with_pins(step, sources) if sources else given)
    if all(new is old for new, old in zip(steps, image.steps)):
        return image
    return Image(tuple(steps), image.attached, force_all=image.force_all)


def _records(sources: Sequence[Source]) -> list[dict[str, object]]:
    return [{k: v for k, v in each._asdict().items() if k != "is_required"} for each in sources]


def _with_pins(step: StepRecord, sources: Sequence[Source]) -> StepRecord:
    if isinstance(step, dict):
        return {**step, "pins": _records(sources)}
    assert isinstance(step, ProjectStep), step

    def equipped(steps: Sequence[StepRecord]) -> tuple[StepRecord, ...]:
        own = [e.resolve(Contents()) if isinstance(e, ProjectDependencies) else e for e in steps]
        return tuple(_with_pins(e, sources) if step_sources.is_installer(e) else e for e in own)

    step.pins = _records(sources)
    step.shortcut = step.shortcut and equipped(step.shortcut)
    step.fallback = equipped(step.fallback)
    return step


class _Answer(NamedTuple):
    source: Source
    """Its content is empty if it could not be resolved."""
    problem: str


class _Listener:
    """Keeps the answers of a look-up, and shows only the work on the steps before it."""

    def __init__(self, observer: Observer) -> None:
        self._observer = observer
        self._has_begun = False
        self.answers: list[dict[str, Any]] = []

    def building(self, event: dict[str, Any], image: int, images: int) -> None:
        text = event.get("text", "")
        self._has_begun |= event["kind"] == "step" and text == f"RUN {_TITLE}"
        if event["kind"] == "line" and text.startswith(_ANSWER):
            self.answers.append(json.loads(text[len(_ANSWER) :]))
        elif event["kind"] in ("step", "line", "step_done") and not self._has_begun:
            self._observer.building(event, image, images)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._observer, name)


class _Lab:
    """Resolves names in a build step, which has the network and the credentials of the real one."""

    def __init__(
        self, client: Client, observer: Observer, environment: str | None, work: WorkNeeds | None
    ) -> None:
        self._client, self._observer = client, observer
        self._environment, self._work = environment, work

    def resolved(
        self,
        sources: Sequence[Source],
        step: StepRecord,
        earlier: Sequence[StepRecord],
        *,
        is_queued: bool,
    ) -> Steps[list[Source]]:
        """Return the sources with their content, and after them those that they declare."""
        command = step.plan.get("command") if isinstance(step, ProjectStep) else None
        if isinstance(step, dict) and not str(step.get("command")).startswith("#: "):
            command = step.get("command")
        # The command itself may provide the access to these, so their silence proves nothing.
        typed = {each[:2] for each in in_commands(str(command or ""))}
        installers = [n for n, each in enumerate(earlier) if step_sources.is_installer(each)]
        answers: list[_Answer] = []
        if is_queued and installers:
            answers = yield from self._ask(sources, step, earlier[: installers[0]])
        if not answers or any(
            each.problem and (each.source.is_required or each.source[:2] in typed)
            for each in answers
        ):
            answers = yield from self._ask(sources, step, earlier)
        if not answers:  # The image lacks git or Python so far.
            answers = yield from self._ask(sources, step, Image.debian_slim().steps)
        if not answers:
            answers = [_Answer(each, "" if each.content else "git is missing") for each in sources]
        found = []
        for source, problem in answers:
            if problem and source.is_required:
                raise _unreachable(source, problem)
            mark = f"{UNREACHABLE}_{os.urandom(8).hex()}" if source[:2] in typed else UNREACHABLE
            found.append(source._replace(content=source.content or mark))
        return found

    def _ask(
        self, sources: Sequence[Source], step: StepRecord, base: Sequence[StepRecord]
    ) -> Steps[list[_Answer]]:
        """Return an answer for each source, or none at all if this base cannot give any."""
        lookup: dict[str, object] = {"op": "run", "command": _LOOKUP, "pins": _records(sources)}
        if isinstance(step, dict):
            lookup.update({key: step[key] for key in ("env", "secrets") if key in step})
        image = Image((*(yield from self._without_projects(base)), lookup))
        contents = Contents()
        request: dict[str, Any] = build_request(image, contents, self._client, self._environment)
        # The build of the image itself repeats the forced steps.
        steps = [{k: v for k, v in e.items() if k != "force"} for e in request["recipe"]["steps"]]
        request.update(recipe={"steps": steps}, force=False)
        agents = None
        if isinstance(step, ProjectStep) and step.credentials is not None:
            steps[-1].update(step.credentials.fields(self._client, self._environment))
            agents = step.credentials.agents
            request["ssh"] = list(agents.sockets) if agents else []
        contents.upload(self._client, self._observer)
        listener = _Listener(self._observer)
        yield from build_steps(
            self._client,
            request,
            cast("Observer", listener),
            image,
            agents=agents,
            mode="local",
            work=self._work,
        )
        return _answers(sources, {each["number"]: each for each in listener.answers})

    def _without_projects(self, steps: Sequence[StepRecord]) -> Steps[Sequence[StepRecord]]:
        """Build the steps up to the last one of a project, which must end its recipe."""
        ends = [number for number, each in enumerate(steps, 1) if isinstance(each, ProjectStep)]
        if not ends:
            return steps
        from hostd.sdk.projects.building import build_pinned

        part = Image(tuple(steps[: ends[-1]]))
        image_id = yield from build_pinned(
            self._client, part, self._observer, lambda _: None, self._environment, work=self._work
        )
        return (*Image.from_id(image_id).steps, *steps[ends[-1] :])


def _answers(sources: Sequence[Source], lines: Mapping[int, Mapping[str, Any]]) -> list[_Answer]:
    if not all(number in lines for number in range(len(sources))):
        return []
    answers = []
    for number, line in sorted(lines.items()):
        content, problem = line["content"], line["problem"]
        if not re.fullmatch(r"\w*", content):
            content, problem = "", "the log has hidden a part of its hash, which equals a secret"
        if number < len(sources):
            source = sources[number]
        else:
            source = Source(*line["source"])._replace(is_required=False)
        answers.append(_Answer(source._replace(content=content), problem))
    return answers


def _unreachable(source: Source, problem: str) -> ImageBuildError:
    from hostd.sdk.projects.hints import hint_for

    name = shown_name(source.address, source.revision)
    if source.revision is None:
        pin = f"add the file's hash to its address, as in {name}#sha256=HASH"
    else:
        pin = f"name a commit, as in git+{shown_name(source.address, None)}@COMMIT"
    pin = f"to pin it, so that a cached image needs no server, {pin}"
    access = hint_for(problem)
    return ImageBuildError(
        f"{name} cannot be resolved: {problem}", hint=f"{access}; {pin}" if access else pin
    )
