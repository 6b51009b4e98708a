"""Resolve an Image into the recipe that the API takes: files hashed, Dockerfiles read."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from hostd.sdk.attached import resolved
from hostd.sdk.context import environment_of, is_modal
from hostd.sdk.registries import references_of, registry_auth

if TYPE_CHECKING:
    from hostd.sdk.client import Client
    from hostd.sdk.image import Image
    from hostd.sdk.secrets import Secret
    from hostd.sdk.upload import Contents


def recipe_of(image: Image, contents: Contents) -> dict[str, object]:
    """A Recipe record; the files it names are noted in ``contents`` for upload.

    Raises:
        InvalidError: a local file cannot be read.
    """
    steps = [step if isinstance(step, dict) else step.resolve(contents) for step in image.steps]
    return {"steps": steps}


def with_whole_context(
    request: dict[str, object], image: Image, contents: Contents
) -> dict[str, object]:
    """The same request with every file of its Dockerfiles' contexts, noted for upload."""
    from hostd.sdk.local_files import LocalDockerfile

    recipe: dict[str, list[object]] = request["recipe"]  # type: ignore[assignment]  # see above
    steps = [
        step.resolve(contents, whole=True) if isinstance(step, LocalDockerfile) else sent
        for step, sent in zip(image.steps, recipe["steps"])
    ]
    return {**request, "recipe": {"steps": steps}}


def _is_forced() -> bool:
    given = (os.environ.get(name, "") for name in ("MODAL_FORCE_BUILD", "MODAL_IGNORE_CACHE"))
    return is_modal() and any(text.lower() not in ("", "0", "false") for text in given)


def build_request(
    image: Image,
    contents: Contents,
    client: Client | None = None,
    environment: str | None = None,
) -> dict[str, object]:
    """A BuildRequest record. The client is asked about the secrets and volumes that it names."""
    recipe = recipe_of(image, contents)
    steps: list[dict[str, object]] = recipe["steps"]  # type: ignore[assignment]  # see recipe_of
    request: dict[str, object] = {"recipe": recipe, "force": image.force_all or _is_forced()}
    auth = registry_auth(references_of(steps))
    if auth:
        request["registry_auth"] = auth
    for number, step in enumerate(steps):
        if client is not None and step.keys() & {"secrets", "mounts", "gpu"}:
            own = {"environment": environment_of(environment)}
            steps[number] = {**resolved(step, client, environment), **own}
    first = steps[0]
    if "secret" in first and client is not None:
        recipe["steps"] = [{k: v for k, v in first.items() if k != "secret"}, *steps[1:]]
        secret: Secret = first["secret"]  # type: ignore[assignment]  # see Image.from_registry
        request["registry_secret"] = secret.reference(client, environment)
    return request
