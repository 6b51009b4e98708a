"""Routes that build images; the reply is the build's log as it grows."""

from __future__ import annotations

import base64
import binascii
from collections.abc import Mapping
from contextlib import aclosing

import msgspec
from aiohttp import web

from hostd.api.auth.admission import caller_of
from hostd.api.auth.sandbox_border import plain_build
from hostd.api.route import LINES, V1, Route, body_of, line_of, start_lines
from hostd.api.services import services_of
from hostd.build import Build
from hostd.control.services import Services
from hostd.dockerconfig import split_registry
from hostd.errors import InvalidError
from hostd.ids import BuildId
from hostd.model import AgentAnswer, BuildEvent, BuildRequest, Call, From, Recipe, Run


async def build_image(request: web.Request) -> web.StreamResponse:
    """POST /api/v1/builds: JSON lines of BuildEvent; identical builds at once share one log."""
    services = services_of(request)
    wanted = await body_of(request, BuildRequest)
    if caller_of(request) is not None:
        wanted = msgspec.structs.replace(wanted, shares_packages=False)
    if wanted.registry_secret is not None:
        variables = await services.attachments.variables(wanted.registry_secret)
        wanted = msgspec.structs.replace(
            wanted, registry_auth=_with_secret(wanted, variables), registry_secret=None
        )
    return await follow(request, services.builder.build(await _with_step_secrets(services, wanted)))


async def _with_step_secrets(services: Services, wanted: BuildRequest) -> BuildRequest:
    """Open the secrets that steps name: the builder knows only those that a request brings."""
    steps, values = list(wanted.recipe.steps), dict(wanted.secrets)
    for number, step in enumerate(steps):
        if not isinstance(step, Run | Call) or not step.secrets:
            continue
        ids = dict(step.secret_env)
        for reference in step.secrets:
            for name, value in (await services.attachments.variables(reference)).items():
                ids[name] = f"{name} of step {number}"
                values[ids[name]] = base64.b64encode(value.encode()).decode()
        steps[number] = msgspec.structs.replace(step, secrets=[], secret_env=ids)
    return msgspec.structs.replace(wanted, recipe=Recipe(steps=steps), secrets=values)


async def answer_for_agent(request: web.Request) -> web.Response:
    """POST /api/v1/builds/{id}/agent: for a step with ``RUN --mount=type=ssh``."""
    build = services_of(request).builder.find(BuildId(request.match_info["id"]))
    answer = await body_of(request, AgentAnswer)
    try:
        message = base64.b64decode(answer.message, validate=True)
    except binascii.Error as error:
        raise InvalidError("message is no base64") from error
    build.agents.answer(answer.seq, message)
    return web.Response(status=204)


def _with_secret(wanted: BuildRequest, variables: Mapping[str, str]) -> dict[str, str]:
    """The credentials of a request with those of a secret, for the registry of its first step."""
    first = wanted.recipe.steps[0]
    absent = {"REGISTRY_USERNAME", "REGISTRY_PASSWORD"} - variables.keys()
    if absent or not isinstance(first, From):
        raise InvalidError(
            f"the secret for the registry has no {', '.join(sorted(absent))}"
            if absent
            else "a secret for a registry needs an image of one as the first step"
        )
    login = f"{variables['REGISTRY_USERNAME']}:{variables['REGISTRY_PASSWORD']}"
    return {**wanted.registry_auth, split_registry(first.image)[0]: login}


async def follow(request: web.Request, build: Build) -> web.StreamResponse:
    """Answer with a build's log as it grows."""
    response = await start_lines(request, {"Hostd-Build": build.id})
    # Closed at once when the client goes: a build goes on only while somebody reads its log.
    async with aclosing(build.events()) as events:
        async for event in events:
            await response.write(line_of(event))
    await response.write_eof()
    return response


ROUTES = (
    Route(
        "POST",
        V1 + "/builds",
        build_image,
        "Build an image and follow its log",
        request=BuildRequest,
        containers=plain_build,
        reply=BuildEvent,
        media=LINES,
    ),
    Route(
        "POST",
        V1 + "/builds/{id}/agent",
        answer_for_agent,
        "Answer a build step's question to an SSH agent",
        request=AgentAnswer,
    ),
)
