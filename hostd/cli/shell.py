"""hostctl shell: a container of one's own, on an image or on a function's image with its code."""

from __future__ import annotations

from typing import Any

import click

from hostd.cli.build import build_image
from hostd.cli.group import Command
from hostd.cli.image import image_path
from hostd.cli.passing import pass_through
from hostd.cli.progress import progress
from hostd.cli.settings import Settings, in_environment
from hostd.cli.terminal import run_session, terminal_request
from hostd.errors import InvalidError
from hostd.sdk.image import SOURCE_ROOT, Image
from hostd.sdk.options import gpu_wishes

LIB_ROOT = "/run/hostd/lib"
"""Where every container has the SDK."""
SHELL = "if command -v bash >/dev/null; then exec bash; fi; exec sh"
"""The better of the two that the image has."""


@click.command(cls=Command)
@in_environment
@click.argument("place", metavar="[IMAGE|FILE::NAME]", default="")
@click.option("-c", "--command", "text", metavar="COMMAND", help="Run this and leave.")
@click.option("--volume", "volumes", metavar="NAME", multiple=True, help="Mount it at /mnt/NAME.")
@click.option("--secret", "secrets", metavar="NAME", multiple=True, help="Set its variables.")
@click.option("--gpu", metavar="KIND[:COUNT]", help="any, H100:2, none. Default: the function's.")
@click.pass_obj
def command(
    settings: Settings,
    place: str,
    text: str | None,
    volumes: tuple[str, ...],
    secrets: tuple[str, ...],
    gpu: str | None,
) -> int:
    """Open a shell in an image or in a function's environment.

    IMAGE is an id or a name; without it, Debian with Python. The container is removed when the
    shell ends, whose exit code becomes that of hostctl; 125 says that hostctl or hostd failed.
    """
    with pass_through(settings):
        image_id, source, fields = _environment(settings, place)
        _add_named(settings, fields, volumes, secrets)
        if gpu is not None:
            fields["gpu"] = [] if gpu == "none" else gpu_wishes("--gpu", gpu)
        if not fields.get("gpu"):
            fields.pop("gpu", None)  # An older hostd refuses the field.
        request: dict[str, object] = {
            "image_id": image_id,
            "source": source,
            **fields,
            "args": ["/bin/sh", "-c", SHELL if text is None else text],
            # Where the runner would find the function's module.
            **terminal_request({"PYTHONPATH": f"{SOURCE_ROOT}:{LIB_ROOT}"} if source else {}),
        }
        return run_session(settings.client().websocket("/api/v1/shell"), request)


Place = tuple[str, list[dict[str, object]], dict[str, Any]]
"""An image, the files that lie over it, and a function's secrets, mounts and GPUs."""


def _add_named(
    settings: Settings, fields: dict[str, Any], volumes: tuple[str, ...], secrets: tuple[str, ...]
) -> None:
    """What the options name, besides what the function has."""
    from hostd.sdk.attached import attached_fields, resolved
    from hostd.sdk.secrets import Secret
    from hostd.sdk.volumes import Volume

    client = settings.client()
    named = attached_fields(
        "hostctl shell",
        [Secret.from_name(name, client=client) for name in secrets],
        {f"/mnt/{name}": Volume.from_name(name, client=client) for name in volumes},
    )
    for field, found in resolved(named, client).items():
        fields[field] = [*fields.get(field, []), *found]  # type: ignore[misc]  # both are lists


def _environment(settings: Settings, place: str) -> Place:
    if "::" in place or place.endswith(".py"):
        return _of_function(settings, place)
    if place:
        return str(settings.request("GET", image_path(place))["id"]), [], {}
    return _built(settings, Image.debian_slim()), [], {}


def _of_function(settings: Settings, place: str) -> Place:
    from hostd.cli.loading import find, load
    from hostd.sdk.attached import resolved
    from hostd.sdk.context import environment_of
    from hostd.sdk.function import Function
    from hostd.sdk.output import PlainOutput
    from hostd.sdk.source import of_function
    from hostd.sdk.upload import Contents

    module, name = load(place)
    target = find(module, name)
    if not isinstance(target, Function):
        raise InvalidError(f"{target.name} is a local entrypoint: it has no container")
    image_id = _built(settings, target.image or Image.debian_slim())
    contents = Contents()
    source = contents.describe(of_function(target))
    contents.upload(settings.client(), PlainOutput())
    given = {k: v for k, v in target.fields.items() if k in ("secrets", "mounts")}
    more = {"environment": environment_of(None), "gpu": target.fields.get("gpu")}
    return image_id, source, {**resolved(given, settings.client()), **more}


def _built(settings: Settings, image: Image) -> str:
    shown = progress(settings)
    with shown.shown():
        return build_image(settings, shown, image)
