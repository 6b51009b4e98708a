"""Builds an image whose steps may need the files of a project.

Each such step ends a build of its own, because its report decides whether the result is current.
For a job, the client only looks into the cache, and describes the rest for the leader.
"""

from __future__ import annotations

import re
from collections import deque
from contextlib import suppress
from functools import cached_property
from typing import TYPE_CHECKING, Any, NamedTuple, cast

from hostd.errors import (
    Error,
    ImageBuildError,
    InvalidError,
    PermissionDeniedError,
)
from hostd.sdk.api import API, routes
from hostd.sdk.building import build_steps
from hostd.sdk.image import Image
from hostd.sdk.images.pinning import pinned
from hostd.sdk.projects import lab_gpus, shortcut
from hostd.sdk.projects.hints import hint_for
from hostd.sdk.projects.shortcut import has_old_pip, needs_own_package
from hostd.sdk.projects.steps import ProjectStep
from hostd.sdk.recipe import build_request
from hostd.sdk.source import times_of
from hostd.sdk.upload import Contents
from hostd.shared.cuda import newest_cuda
from hostd.shared.project_inputs import LOOKUPS_MAX, digest_of

if TYPE_CHECKING:
    from hostd.sdk.agents import Agents
    from hostd.sdk.api.replies import GPUInfo, ProjectReport
    from hostd.sdk.client import Client
    from hostd.sdk.image import StepRecord
    from hostd.sdk.output import Observer
    from hostd.sdk.projects.steps import Sources
    from hostd.sdk.submission.job_script import Warn
    from hostd.sdk.waiting import Steps
    from hostd.sdk.work_needs import WorkNeeds

HINT_LINES = 200
"""Installers print the cause of a failure well before their last line."""
ASSUMED_CUDA = "12.0"
_ALL_FILES, _INPUTS = -2, -3
"""The parts of a directory's cache of digests, beside those of ``job_source.py``."""
_ANY_BASE = Image.from_scratch().steps
"""The leader replaces this first step of a part with the result of the part before it."""
_CREDENTIAL = re.compile(r"(?i)(TOKEN|KEY|SECRET|PASSWORD|PASSWD|_PASS|_PAT|CREDENTIALS?)(_|$)")
_URL_WITH_PASSWORD = re.compile(r"://[^/\s:]*:[^/\s]+@")


def build(
    client: Client,
    image: Image,
    observer: Observer,
    warn: Warn,
    environment: str | None = None,
    *,
    work: WorkNeeds | None = None,
) -> Steps[str]:
    """Build an image, and return its id.

    Raises:
        Error: as ``build_steps``.
    """
    image = yield from pinned(client, image, observer, environment, work=work)
    return (yield from build_pinned(client, image, observer, warn, environment, work=work))


def build_pinned(
    client: Client,
    image: Image,
    observer: Observer,
    warn: Warn,
    environment: str | None = None,
    *,
    work: WorkNeeds | None = None,
) -> Steps[str]:
    """Build an image whose steps have their pins already, and return its id."""
    builder = _Builder(client, observer, warn, environment, work=work)
    try:
        return (yield from builder.build(image))
    except ImageBuildError as error:
        raise with_hint(error, builder.watcher) from None


class Unbuilt(NamedTuple):
    """What the cache lacks of an image."""

    recipe: dict[str, Any]
    """A JobRecipe record, whose files are uploaded."""
    agents: Agents | None


def look_up(
    client: Client,
    image: Image,
    observer: Observer,
    warn: Warn,
    environment: str | None = None,
    *,
    work: WorkNeeds | None = None,
) -> Steps[str | Unbuilt]:
    """Return the id of an image that is cached and has its copies, or else how to build it."""
    image = yield from pinned(client, image, observer, environment, work=work, is_queued=True)
    builder = _Builder(client, observer, warn, environment, work=work, is_lookup=True)
    try:
        return (yield from builder.build(image))
    except Error as error:
        if not (error.fields.get("needs_build") or error.fields.get("needs_files")):
            raise
    return builder.unbuilt(image)


def with_hint(error: Error, watcher: Watcher) -> Error:
    """Return the error of a step with the way out, if its output shows a well-known cause."""
    hint = hint_for("\n".join([*watcher.lines, error.text]))
    if hint and isinstance(error, ImageBuildError) and "exit_code" in error.fields:
        return ImageBuildError(error.text, hint=hint, **error.fields)
    return error


def warn_of_report(report: ProjectReport, warn: Warn) -> None:
    """Pass on the warnings of a project's step, and name the credentials that it has exported."""
    for text in report["warnings"]:
        warn(text)
    names = sorted(
        name
        for name, value in report["variables"].items()
        if value and (_CREDENTIAL.search(name) or _URL_WITH_PASSWORD.search(value))
    )
    if names:
        warn(
            f"the build has exported {', '.join(names)} into the image, where its readers find"
            " them; keep credentials in a secret (hostctl secret create, and --secret)"
        )


class Watcher:
    """Keeps the report of a build, and shows only the builds that do some work."""

    def __init__(self, observer: Observer) -> None:
        self._observer = observer
        self._held: list[dict[str, Any]] = []
        self.lines: deque[str] = deque(maxlen=HINT_LINES)
        self.has_worked = False
        self.report: ProjectReport | None = None

    def building(self, event: dict[str, Any], image: int, images: int) -> None:
        """Take the next event of the build."""
        self._held.append(event)
        if event["kind"] == "line":
            self.lines.append(event.get("text", ""))
        self.has_worked |= event["kind"] in ("step", "line")
        self.report = event.get("report")
        if self.has_worked:
            self.show()

    def show(self) -> None:
        """Show the events that were held back."""
        while self._held:
            self._observer.building(self._held.pop(0), 1, 1)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._observer, name)


def _agents_of(step: ProjectStep) -> Agents | None:
    return step.credentials.agents if step.credentials is not None else None


class _Builder:
    def __init__(
        self,
        client: Client,
        observer: Observer,
        warn: Warn,
        environment: str | None,
        *,
        work: WorkNeeds | None,
        is_lookup: bool = False,
    ) -> None:
        self._client, self._observer = client, observer
        self._warn, self._environment = warn, environment
        self._work, self._is_lookup = work, is_lookup
        self._watcher = Watcher(observer)
        self._asked: dict[str, Any] = {}
        """The request of the latest part."""
        self._reached = 0
        """That part ends with the step of this number."""

    @property
    def watcher(self) -> Watcher:
        return self._watcher

    def build(self, image: Image) -> Steps[str]:
        pending: tuple[StepRecord, ...] = ()
        for number, step in enumerate(image.steps, 1):
            pending += (step,)
            self._reached = number
            if isinstance(step, ProjectStep):
                part = Image(pending, force_all=image.force_all)
                image_id = yield from self._current(part, step, _INPUTS - number)
                if number == len(image.steps):
                    self._watcher.show()
                    return image_id
                pending = Image.from_id(image_id).steps
        rest = Image(pending, force_all=image.force_all)
        request = self._asked = self._request(rest)
        if self._is_lookup:
            image_id = yield from self._ask(request, rest)
            self._watcher.show()
            return image_id
        return (
            yield from build_steps(
                self._client,
                request,
                self._observer,
                rest,
                work=self._work,
            )
        )

    def unbuilt(self, image: Image) -> Unbuilt:
        """Describe the part that a look-up has not found, and all parts after it."""
        ends = [(self._asked, image.steps[self._reached - 1])]
        pending = _ANY_BASE
        for number, step in enumerate(image.steps[self._reached :], self._reached + 1):
            pending += (step,)
            if isinstance(step, ProjectStep):
                self._add_lab(step)
                ends.append((self._project_request(Image(pending), step), step))
                pending = _ANY_BASE
            elif number == len(image.steps):
                ends.append((self._request(Image(pending)), step))
        parts: list[dict[str, Any]] = []
        files: list[list[dict[str, object]]] = []
        times: list[dict[str, int]] = []
        known: dict[Sources, tuple[int, str]] = {}
        agents = None
        for request, step in ends:
            parts.append({"request": {**request, "force": self._asked["force"]}})
            if not isinstance(step, ProjectStep):
                continue
            if step.sources not in known:
                known[step.sources] = len(files), step.sources.git_tag()
                records, times_ns = self._uploaded(step)
                files.append(records)
                times.append(times_ns)
            parts[-1]["files"], request["recipe"]["steps"][-1]["git_tag"] = known[step.sources]
            parts[-1]["shortcut"] = self._shortcut_record(step)
            agents = agents or _agents_of(step)
        recipe = {"parts": parts, "files": files, "times_ns": times}
        return Unbuilt(recipe, agents)

    def _shortcut_record(self, step: ProjectStep) -> dict[str, object] | None:
        def records(steps: tuple[StepRecord, ...]) -> object:
            return self._request(Image((*_ANY_BASE, *steps)))["recipe"]["steps"][1:]

        if not step.shortcut:
            return None
        return {
            "steps": records(step.shortcut),
            "gives_way_on": shortcut.NOWHERE,
            "warning": shortcut.OWN_PACKAGE_WARNING,
            "fallback": records(step.fallback),
            "falls_back_on": shortcut.OLD_PIP,
            "fallback_warning": shortcut.OLD_PIP_WARNING,
        }

    def _request(self, image: Image) -> dict[str, Any]:
        contents = Contents()
        request = build_request(image, contents, self._client, self._environment)
        contents.upload(self._client, self._observer)
        return request

    def _project_request(self, image: Image, step: ProjectStep) -> dict[str, Any]:
        """Return the request of a part that ends with a project's step, without its files."""
        request = self._request(image)
        if step.credentials is not None:
            fields = step.credentials.fields(self._client, self._environment)
            request["recipe"]["steps"][-1].update(fields)
            agents = step.credentials.agents
            request["ssh"] = list(agents.sockets) if agents else []
        return request

    def _add_lab(self, step: ProjectStep) -> None:
        """Tell a step what it must know about the lab's GPUs."""
        if step.plan["tool"] in ("conda", "pixi"):
            step.plan["cuda_version"] = self._cuda_version(step)
        step.plan.update(lab_gpus.plan_fields(self._gpus, needs_cuda=step.needs_cuda))

    def _current(self, image: Image, step: ProjectStep, cache_part: int) -> Steps[str]:
        """Return the result of a step for the files as they are now."""
        self._add_lab(step)
        return (yield from self._look_up(image, step, cache_part))

    def _look_up(self, image: Image, step: ProjectStep, cache_part: int) -> Steps[str]:
        request = self._asked = self._project_request(image, step)
        sent, agents = request["recipe"]["steps"][-1], _agents_of(step)
        for _ in range(LOOKUPS_MAX):
            try:
                image_id = yield from self._ask(request, image, agents)
            except Error as error:
                if not error.fields.get("needs_files"):
                    raise
                if (plain_id := (yield from self._by_shortcut(image, step))) is not None:
                    return plain_id
                if self._is_lookup:
                    raise
                files, times_ns = self._uploaded(step)
                sent.update(files=files, times_ns=times_ns, git_tag=step.sources.git_tag())
                image_id = yield from self._ask(request, image, agents)
            report, contents = self._watcher.report, Contents()
            assert report is not None, "the last step is a project's"
            with contents.remembering(step.sources.root, cache_part):
                present = step.sources.digests(list(report["inputs"]), contents)
            if present == report["inputs"] or ("files" in sent and self._watcher.has_worked):
                warn_of_report(report, self._warn)
                step.sources.replaced = report["replaced"]
                return image_id
            sent["identity"] = digest_of(sent["identity"], present)
        raise InvalidError(f"the files that {step.title} reads keep changing")

    def _by_shortcut(self, image: Image, step: ProjectStep) -> Steps[str | None]:
        """Return the result of a step's shortcut, or None if the step itself must run."""
        for steps in (step.shortcut, step.fallback) if step.shortcut else ():
            plain = Image((*image.steps[:-1], *steps), force_all=image.force_all)
            try:
                return (yield from self._ask(self._request(plain), plain))
            except ImageBuildError as error:
                if needs_own_package(error):
                    self._warn(shortcut.OWN_PACKAGE_WARNING)
                    return None
                if steps is not step.shortcut or not has_old_pip(error):
                    raise
            self._warn(shortcut.OLD_PIP_WARNING)
        return None

    def _ask(
        self,
        request: dict[str, Any],
        image: Image,
        agents: Agents | None = None,
    ) -> Steps[str]:
        self._watcher = Watcher(self._observer)
        return build_steps(
            self._client,
            request,
            cast("Observer", self._watcher),
            image,
            agents=agents,
            mode="lookup" if self._is_lookup else None,
            work=self._work,
        )

    def _uploaded(self, step: ProjectStep) -> tuple[list[dict[str, object]], dict[str, int]]:
        """Upload the files of a step, and return their records and their times."""
        entries = [each._replace(remote=f"/{path}") for path, each in step.sources.entries.items()]
        size_bytes = sum(each.status.st_size for each in entries if each.status)
        contents = Contents()
        uploading = contents.uploading(self._client, self._observer, size_bytes)
        with uploading as upload, contents.remembering(step.sources.root, _ALL_FILES):
            records = contents.describe(entries, upload)
        # Earlier steps may have run since the listing, and an edit must not get its old time.
        return records, times_of(each._replace(status=None) for each in entries)

    @cached_property
    def _gpus(self) -> list[GPUInfo]:
        with suppress(PermissionDeniedError):
            return API(self._client).call(routes.list_gpus(), retry=True)["items"]
        return []

    def _cuda_version(self, step: ProjectStep) -> str:
        """Return the CUDA that suits the lab's oldest driver and its oldest GPU."""
        from hostd.sdk.gpus.engine_builds import card_of

        version = newest_cuda([card_of(each) for each in self._gpus])
        if not version and step.needs_cuda:
            self._warn(f"no host reports a driver, so conda solves for CUDA {ASSUMED_CUDA}")
            return ASSUMED_CUDA
        return version
