"""Opening the secrets that a build names."""

from __future__ import annotations

import base64
from collections.abc import Mapping

import msgspec

from hostd.dockerconfig import split_registry
from hostd.errors import InvalidError
from hostd.model import BuildRequest, Call, From, HostMount, Recipe, Run
from hostd.model.projects import SetUpProject
from hostd.runtime.attachments import Attachments


async def with_secrets(attachments: Attachments, wanted: BuildRequest) -> BuildRequest:
    """A request with the values of the secrets that it names, for its registry and its steps."""
    if wanted.registry_secret is not None:
        variables = await attachments.variables(wanted.registry_secret)
        wanted = msgspec.structs.replace(
            wanted, registry_auth=_with_secret(wanted, variables), registry_secret=None
        )
    return await _with_step_secrets(attachments, wanted)


def with_own_cache(wanted: BuildRequest, owner: str) -> BuildRequest:
    """Add the owner to the cache key of steps with host directories: each has other rights."""
    steps = [
        msgspec.structs.replace(step, env={**step.env, "HOSTD_BUILD_USER": owner})
        if isinstance(step, Run | Call) and any(isinstance(m, HostMount) for m in step.mounts)
        else step
        for step in wanted.recipe.steps
    ]
    if isinstance(steps[-1], SetUpProject):  # Its key says nothing about the files that it sees.
        steps[-1] = msgspec.structs.replace(steps[-1], owner=owner)
    return msgspec.structs.replace(wanted, recipe=Recipe(steps=steps))


def of_code(wanted: BuildRequest, owner: str) -> BuildRequest:
    """Keep a build that code in a container asks for apart from those of people.

    It shares no cache directory with them. A call step names its own key, with which code
    could otherwise plant a layer in an image that its owner builds later and runs with secrets.
    """
    steps = [
        msgspec.structs.replace(step, env={**step.env, "HOSTD_BUILD_CODE_OF": owner})
        if isinstance(step, Call)
        else step
        for step in wanted.recipe.steps
    ]
    return msgspec.structs.replace(wanted, recipe=Recipe(steps=steps), shares_packages=False)


async def _with_step_secrets(attachments: Attachments, wanted: BuildRequest) -> BuildRequest:
    """Open the secrets that steps name: the builder knows only those that a request brings."""
    steps, values = list(wanted.recipe.steps), dict(wanted.secrets)
    for number, step in enumerate(steps):
        if not isinstance(step, Run | Call | SetUpProject) or not step.secrets:
            continue
        ids = dict(step.secret_env)
        for reference in step.secrets:
            for name, value in (await attachments.variables(reference)).items():
                ids[name] = f"{name} of step {number}"
                values[ids[name]] = base64.b64encode(value.encode()).decode()
        steps[number] = msgspec.structs.replace(step, secrets=[], secret_env=ids)
    return msgspec.structs.replace(wanted, recipe=Recipe(steps=steps), secrets=values)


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
