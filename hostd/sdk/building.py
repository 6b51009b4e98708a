"""Build one image on the host and follow its log."""

from __future__ import annotations

from contextlib import closing, suppress
from functools import partial
from typing import TYPE_CHECKING, Literal

from hostd.errors import (
    ConnectionError,
    DockerfileError,
    Error,
    ImageBuildError,
    from_problem,
)
from hostd.sdk.asking import repeat_steps
from hostd.sdk.waiting import Wait, consume, finish

if TYPE_CHECKING:
    from hostd.sdk.agents import Agents
    from hostd.sdk.client import Client
    from hostd.sdk.image import Image
    from hostd.sdk.output import Observer
    from hostd.sdk.waiting import Steps
    from hostd.sdk.work_needs import WorkNeeds

TAIL_LINES = 20
"""Output of a failed step that its error shows."""


def build_steps(  # noqa: PLR0913 - the options of one request
    client: Client,
    request: dict[str, object],
    observer: Observer,
    source: Image,
    *,
    image: int = 1,
    images: int = 1,
    agents: Agents | None = None,
    mode: Literal["local", "lookup"] | None = None,
    work: WorkNeeds | None = None,
) -> Steps[str]:
    """Send a BuildRequest whose files are uploaded already, and return the id of the image.

    Args:
        client: of the host that builds.
        request: the BuildRequest record. It gets the whole context if the host asks for that.
        observer: told of every event.
        source: what the request was made from.
        image: the number of this image among ``images``, for the observer.
        images: how many are built one after another.
        agents: of SSH, that the steps may use.
        mode: ``local`` does not wait for the copies of a new image, and ``lookup`` builds none.
        work: the image is made for the processors of hosts that can take it.

    Raises:
        ImageBuildError: a step failed; the text has the last lines of its output.
        Error: the host refused the recipe, or the connection broke.
    """
    place = (image, images)
    path = f"/api/v1/builds?{mode}=1" if mode else "/api/v1/builds"

    def send(wanted: dict[str, object]) -> Steps[str]:
        # Steps that were finished are cached: a build goes on where a lost host had left it.
        act = partial(_follow, client, path, wanted, observer, place, agents=agents, work=work)
        return repeat_steps(client, act)

    def run(wanted: dict[str, object]) -> Steps[str]:
        if work is not None and work.record:
            wanted = {**wanted, "work": work.record}
        return (yield from send(wanted))

    try:
        return (yield from run(request))
    except DockerfileError as error:
        if not error.fields.get("needs_context"):
            raise
    from hostd.sdk.recipe import with_whole_context
    from hostd.sdk.upload import Contents

    contents = Contents()
    request.update(with_whole_context(request, source, contents))
    contents.upload(client, observer)
    return (yield from run(request))


def build_whole(client: Client, image: Image, *, verbose: bool, name: str | None = None) -> str:
    """Build an image; its id. Added files are built in, copy=True or not: snapshots have them."""
    return finish(build_whole_steps(client, image, verbose=verbose, name=name))


def build_whole_steps(
    client: Client,
    image: Image,
    *,
    verbose: bool,
    name: str | None = None,
    work: WorkNeeds | None = None,
) -> Steps[str]:
    """``build_whole`` as steps (``waiting.py``)."""
    from hostd.sdk.image import Image
    from hostd.sdk.images.pinning import pinned
    from hostd.sdk.output import PlainOutput, default_observer
    from hostd.sdk.recipe import build_request
    from hostd.sdk.upload import Contents

    whole = Image((*image.steps, *image.attached), force_all=image.force_all)
    contents, observer = Contents(), PlainOutput(is_verbose=True) if verbose else default_observer()
    whole = yield from pinned(client, whole, observer, work=work)
    request = build_request(whole, contents, client)
    contents.upload(client, observer)
    if name is not None:
        request["name"] = name
    image._built_id = image_id = yield from build_steps(client, request, observer, whole, work=work)
    return image_id


def follow(
    client: Client,
    path: str,
    request: dict[str, object],
    observer: Observer,
    *,
    image: int = 1,
    images: int = 1,
    agents: Agents | None = None,
) -> str:
    """The same for any request that a build's log answers."""
    return finish(_follow(client, path, request, observer, (image, images), agents=agents))


def _follow(
    client: Client,
    path: str,
    request: dict[str, object],
    observer: Observer,
    place: tuple[int, int],
    *,
    agents: Agents | None,
    work: WorkNeeds | None = None,
) -> Steps[str]:
    tail: list[str] = []
    with closing(client.line_steps("POST", path, request)) as events:
        for event in events:
            if isinstance(event, Wait):
                yield event
                continue
            observer.building(event, *place)
            kind = event["kind"]
            if kind == "agent" and agents is not None:
                agents.answer(client, event)
            elif kind == "step":
                tail = []
            elif kind == "line":
                tail = [*tail[1 - TAIL_LINES :], event.get("text", "")]
            elif kind == "done":
                if work is not None:
                    work.can_matter = bool(event.get("architecture"))
                # The connection can serve the next request only if its answer was read to the end.
                with suppress(Error):
                    yield from consume(events, lambda _: None)
                return str(event["image_id"])
            elif kind == "failed":
                raise with_output(from_problem(event["problem"]), tail, event.get("build_id"))
    raise ConnectionError("the log of a build ended without its result")


def with_output(error: Error, tail: list[str], build_id: str | None) -> Error:
    """Return the error of a failed step together with the last lines of its output."""
    if not isinstance(error, ImageBuildError):
        return error
    text = "\n".join([error.text, *(f"    {line}" for line in tail)])
    whole = f"hostctl logs {build_id} shows the whole build" if build_id else None
    return ImageBuildError(text, hint=error.hint or whole, **error.fields)
