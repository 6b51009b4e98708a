"""The ENTRYPOINT of an image. It is run on request and under the name ``modal``, or else named."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from hostd.errors import Error, PermissionDeniedError
from hostd.sdk.asking import ask
from hostd.sdk.context import is_modal
from hostd.sdk.modal_names.differences import warn

if TYPE_CHECKING:
    from hostd.sdk.client import Client
    from hostd.sdk.image import Image

VARIABLE = "HOSTD_ENTRYPOINT"
"""An image that sets it to 1 has its entrypoint run."""


def command_in(client: Client, image: Image, image_id: str, words: list[str]) -> list[str]:
    """The command of a sandbox that is given these words."""
    entrypoint, default, is_wanted = _configured(client, image, image_id)
    if is_modal() or is_wanted:
        return [*entrypoint, *(words or default)]
    _warn_of(entrypoint)
    return words


def warn_if_unused(client: Client, image: Image, image_id: str) -> None:
    """Say so if the image of a function has one that is not run."""
    if not is_modal():
        with suppress(Error):  # No app fails for the sake of a warning.
            entrypoint, _, is_wanted = _configured(client, image, image_id)
            _warn_of([] if is_wanted else entrypoint)


def before_shell(client: Client, image_id: str, *, is_asked: bool) -> list[str]:
    """Return the words that go before a shell's command, and warn of a skipped entrypoint."""
    entrypoint, _, is_wanted = _configured(client, None, image_id)
    if is_asked and not entrypoint:
        warn("--entrypoint has no effect: the image has no ENTRYPOINT")
    if is_asked or is_wanted:
        return entrypoint
    if entrypoint:
        warn(f"the image's ENTRYPOINT {entrypoint} is not run; --entrypoint starts through it")
    return []


def warn_for_workspace(client: Client, image_id: str) -> None:
    """Warn if a workspace's image has an entrypoint, for which a workspace has no main command."""
    if entrypoint := _configured(client, None, image_id)[0]:
        warn(f"the image's ENTRYPOINT {entrypoint} is not run in a workspace; call it yourself")


def _configured(
    client: Client, image: Image | None, image_id: str
) -> tuple[list[str], list[str], bool]:
    """Return ENTRYPOINT, CMD and whether the image asks that they are run.

    The host is not asked about a recipe that cannot set them.
    """
    config = None
    if image is None or any(map(_may_set_them, image.steps)):
        with suppress(PermissionDeniedError):
            config = ask(client, "GET", f"/api/v1/images/{image_id}").get("config")
    if config is None:
        return [], [], False
    # The base image's shell is for people; Modal's waits, as a sandbox without a command does.
    default = [] if config["cmd"] == ["/bin/bash"] else config["cmd"]
    return config["entrypoint"], default, config["env"].get(VARIABLE) == "1"


def _may_set_them(step: object) -> bool:
    if not isinstance(step, dict):
        return hasattr(step, "is_configuring") and bool(step.is_configuring)
    is_foreign = step["op"] == "from" and step["image"] not in ("debian_slim", "scratch")
    return is_foreign or step["op"] in ("entrypoint", "cmd")


def _warn_of(entrypoint: list[str]) -> None:
    if entrypoint:
        warn(
            f"the image's ENTRYPOINT {entrypoint} is ignored: it runs if the image sets"
            f" {VARIABLE}=1, and image.entrypoint([]) clears it"
        )
