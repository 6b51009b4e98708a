"""hostctl build: images of functions, or of a directory with a Dockerfile."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

import click

from hostd.cli.group import Command
from hostd.cli.output import print_record
from hostd.cli.progress import progress
from hostd.cli.settings import Settings
from hostd.errors import InvalidError
from hostd.sdk.work_needs import WorkNeeds

if TYPE_CHECKING:
    from collections.abc import Mapping

    from hostd.cli.progress import Progress
    from hostd.sdk.agents import Agents
    from hostd.sdk.image import Image


@click.command(cls=Command)
@click.argument("source", metavar="FILE[::NAME]|DIRECTORY")
@click.option(
    "-f",
    "--file",
    "dockerfile",
    metavar="FILE",
    help="Build this Dockerfile instead of the directory's own.",
)
@click.option("--name", help="Give the finished image this name.")
@click.option(
    "--build-arg",
    "build_args",
    metavar="NAME=VALUE",
    multiple=True,
    help="Set an ARG.",
)
@click.option("--target", metavar="STAGE", default="", help="Build this stage of the Dockerfile.")
@click.option(
    "--secret",
    "secrets",
    metavar="id=ID,src=FILE",
    multiple=True,
    help="A file (or env=NAME) for RUN --mount=type=secret. It is not stored in the image.",
)
@click.option(
    "--ssh",
    "agents",
    metavar="ID[=SOCKET]",
    multiple=True,
    help="Let RUN --mount=type=ssh use your SSH agent. The ID is usually `default`.",
)
@click.option("--no-cache", is_flag=True, help="Execute every step again.")
@click.pass_obj
def command(  # noqa: PLR0913 - one for each option
    settings: Settings,
    source: str,
    dockerfile: str | None,
    name: str | None,
    build_args: tuple[str, ...],
    target: str,
    secrets: tuple[str, ...],
    agents: tuple[str, ...],
    no_cache: bool,
) -> None:
    """Build an image from a Python file or a Dockerfile.

    For a Python file, it builds the images of all its functions, or that of function NAME. For a
    directory, it builds the Dockerfile there, with the directory as the context. Prints the ids of
    the images.
    """
    from hostd.sdk.agents import Agents

    if os.path.isdir(source):
        named: list[tuple[str, Image, WorkNeeds | None]] = [
            ("", _of_directory(source, dockerfile, build_args, target), None)
        ]
    else:
        if dockerfile or build_args or target:
            raise InvalidError(
                f"{source} is no directory; -f, --build-arg and --target are for one"
            )
        named = _of_file(source)
    if name is not None and len(named) > 1:
        raise InvalidError(f"--name {name} is one name for {len(named)} images", hint="add ::NAME")
    own = Agents(agents)
    more = {"force": no_cache, "secrets": _secrets(secrets), "ssh": list(own.sockets)}
    shown = progress(settings)
    with shown.shown():
        for number, (function, image, work) in enumerate(named, 1):
            image_id = build_image(
                settings,
                shown,
                image,
                name=name,
                more=more,
                agents=own,
                number=number,
                count=len(named),
                work=work,
            )
            record = {"id": image_id, "name": name, "function": function or None}
            print_record(settings, record, [(image_id, function)])


def build_image(  # noqa: PLR0913 - the options of one request
    settings: Settings,
    shown: Progress,
    image: Image,
    *,
    name: str | None = None,
    more: Mapping[str, object] | None = None,
    agents: Agents | None = None,
    number: int = 1,
    count: int = 1,
    work: WorkNeeds | None = None,
) -> str:
    """Upload what an image needs and build it; its id. ``more``: fields of the BuildRequest."""
    from hostd.sdk.building import build_steps
    from hostd.sdk.images.pinning import pinned
    from hostd.sdk.recipe import build_request
    from hostd.sdk.upload import Contents
    from hostd.sdk.waiting import finish

    contents, client = Contents(), settings.client()
    image = finish(pinned(client, image, shown, work=work))
    request = {**build_request(image, contents, client), **(more or {})}
    if name is not None:
        request["name"] = name
    contents.upload(client, shown)
    return finish(
        build_steps(
            client, request, shown, image, image=number, images=count, agents=agents, work=work
        )
    )


def _secrets(options: tuple[str, ...]) -> dict[str, str]:
    """The contents of secrets by id, in base64; docker's syntax."""
    import base64

    secrets = {}
    for text in options:
        fields = dict(field.partition("=")[::2] for field in text.split(","))
        name = fields.get("id") or fields.get("env") or ""
        path = fields.get("src") or fields.get("source")
        if not name or set(fields) - {"id", "src", "source", "env", "type"}:
            raise InvalidError(f"--secret is {text!r}, expected id=ID,src=FILE or id=ID,env=NAME")
        try:
            data = read_file(path) if path else os.fsencode(os.environ[fields.get("env", name)])
        except (OSError, KeyError) as error:
            raise InvalidError(f"secret {name} cannot be read: {error}") from None
        secrets[name] = base64.b64encode(data).decode()
    return secrets


def read_file(path: str) -> bytes:
    """A whole file."""
    with open(path, "rb") as file:
        return file.read()


def _of_directory(
    directory: str, dockerfile: str | None, build_args: tuple[str, ...], target: str
) -> Image:
    from hostd.sdk.image import Image

    path = dockerfile or os.path.join(directory, "Dockerfile")
    if not os.path.isfile(path):
        raise InvalidError(f"Dockerfile {path} is not there", hint="-f names another one")
    return Image.from_dockerfile(
        path, context_dir=directory, build_args=_pairs(build_args), target=target
    )


def _pairs(build_args: tuple[str, ...]) -> dict[str, str]:
    pairs = {}
    for text in build_args:
        key, equals, value = text.partition("=")
        if not equals:
            # As docker does: a name alone takes the value of the environment.
            if key not in os.environ:
                raise InvalidError(f"--build-arg {text} has no value, and the environment has none")
            value = os.environ[key]
        pairs[key] = value
    return pairs


def _of_file(source: str) -> list[tuple[str, Image, WorkNeeds | None]]:
    """Names of functions and their images, each image once, with the needs of its first one."""
    from hostd.cli.loading import apps_of, find, load
    from hostd.sdk.function import Function

    module, name = load(source)
    if name:
        target = find(module, name)
        if not isinstance(target, Function):
            raise InvalidError(f"{name} is a local entrypoint: it has no image")
        functions = [target]
    else:
        functions = [f for app in apps_of(module) for f in app.registered_functions.values()]
    from hostd.sdk.pythons.image_choice import ImageChoice

    images: dict[int, tuple[list[str], Image, WorkNeeds]] = {}
    choice = ImageChoice()
    for function in functions:
        image = choice.of(function)
        work = WorkNeeds("function", function.fields)
        images.setdefault(id(image), ([], image, work))[0].append(function.name)
    return [(", ".join(names), image, work) for names, image, work in images.values()]
