"""The ENTRYPOINT of an image: containers start through it under the name ``modal`` only."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from hostd.errors import Error, PermissionDeniedError
from hostd.sdk.context import is_modal
from hostd.sdk.differences import warn

if TYPE_CHECKING:
    from hostd.sdk.client import Client
    from hostd.sdk.image import Image


def command_in(client: Client, image: Image, image_id: str, words: list[str]) -> list[str]:
    """The command of a sandbox that is given these words."""
    entrypoint, default = _configured(client, image, image_id)
    if is_modal():
        return [*entrypoint, *(words or default)]
    _warn_of(entrypoint)
    return words


def warn_if_unused(client: Client, image: Image, image_id: str) -> None:
    """Say so if the image of a function has one that is not run."""
    if not is_modal():
        with suppress(Error):  # No app fails for the sake of a warning.
            _warn_of(_configured(client, image, image_id)[0])


def _configured(client: Client, image: Image, image_id: str) -> tuple[list[str], list[str]]:
    """Its ENTRYPOINT and CMD; the host is not asked about a recipe that cannot set them."""
    if not any(map(_may_set_them, image.steps)):
        return [], []
    try:
        config = client.request("GET", f"/api/v1/images/{image_id}")["config"]
    except PermissionDeniedError:
        return [], []
    # The base image's shell is for people; Modal's waits, as a sandbox without a command does.
    return config["entrypoint"], [] if config["cmd"] == ["/bin/bash"] else config["cmd"]


def _may_set_them(step: object) -> bool:
    if not isinstance(step, dict):
        return hasattr(step, "is_configuring") and bool(step.is_configuring)
    is_foreign = step["op"] == "from" and step["image"] not in ("debian_slim", "scratch")
    return is_foreign or step["op"] in ("entrypoint", "cmd")


def _warn_of(entrypoint: list[str]) -> None:
    if entrypoint:
        warn(
            f"the image's ENTRYPOINT {entrypoint} is ignored: only programs that import modal"
            " start through it; image.entrypoint([]) clears it"
        )
