"""hostctl image pull, push, import, export, overlap."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from typing import IO, Any
from urllib.parse import quote, urlencode

import click

from hostd.cli.group import Command
from hostd.cli.output import print_list, print_record, print_table
from hostd.cli.progress import Progress, progress
from hostd.cli.settings import Settings, is_terminal
from hostd.cli.units import size
from hostd.errors import Error, InvalidError
from hostd.memory import PIECE_BYTES

LAYOUT = ("oci-layout", "index.json", "blobs")


def _path(ref: str, more: str) -> str:
    return f"/api/v1/images/{quote(ref, safe='')}/{more}"


def _follow(settings: Settings, shown: Progress, path: str, request: dict[str, Any]) -> str:
    """Follow work whose log is that of a build; the id of its image."""
    from hostd.sdk.building import follow

    with shown.shown():
        return follow(settings.client(), path, request, shown)


@click.command(cls=Command)
@click.argument("reference")
@click.option("--name", help="Give the image this name, too.")
@click.pass_obj
def pull(settings: Settings, reference: str, name: str | None) -> None:
    """Pull an image from a registry, even if it was pulled before, since its tag may have moved.

    Uses what docker login left in ~/.docker/config.json, here or on the host.
    """
    from hostd.sdk.registries import registry_auth

    steps = [{"op": "from", "image": reference}]
    request: dict[str, Any] = {"recipe": {"steps": steps}, "pull": True}
    request["registry_auth"] = registry_auth([reference])
    if name is not None:
        request["name"] = name
    image = _follow(settings, progress(settings), "/api/v1/builds", request)
    print_record(settings, {"id": image, "reference": reference}, [(image, "")])


@click.command(cls=Command)
@click.argument("image")
@click.argument("reference", required=False)
@click.option(
    "--compression",
    type=click.Choice(["gzip", "zstd"]),
    default="gzip",
    help="zstd is faster and smaller; engines from before 2021 cannot read it.",
)
@click.pass_obj
def push(settings: Settings, image: str, reference: str | None, compression: str) -> None:
    """Send an image to a registry; REFERENCE is its name when none is given."""
    from hostd.sdk.registries import registry_auth

    reference = reference or image
    request = {"reference": reference, "compression": compression}
    request["registry_auth"] = registry_auth([reference])  # type: ignore[assignment]  # a table
    found = _follow(settings, progress(settings), _path(image, "push"), request)
    print_record(settings, {"id": found, "reference": reference}, [(reference, "")])


@click.command("import", cls=Command)
@click.argument("source", metavar="FILE|DIRECTORY|-")
@click.option("--name", help="Give the image this name.")
@click.option(
    "--files",
    is_flag=True,
    help="Treat the input as a root file system, even if it looks like an image archive.",
)
@click.pass_obj
def import_(settings: Settings, source: str, name: str | None, files: bool) -> None:
    """Import an archive of docker save, an OCI layout, or a root file system.

    Archives may be compressed with gzip, zstd, bzip2 or xz.
    """
    known = os.path.getsize(source) if os.path.isfile(source) else None
    if os.path.isdir(source):
        files = files or not all(os.path.exists(os.path.join(source, part)) for part in LAYOUT)
        pieces = _directory(source, (".",) if files else LAYOUT)
    else:
        pieces = _file(source, known)
    query = {"content": "files" if files else "image", **({"name": name} if name else {})}
    reply = settings.client().upload(f"/api/v1/images/import?{urlencode(query)}", pieces, known)
    if settings.output == "table":
        for item in reply["items"]:
            print(item["id"], *item["names"])
    else:
        print_list(settings, reply, ())


def _file(source: str, known: int | None) -> Iterator[bytes]:
    from hostd.sdk.client import exactly

    if source == "-":
        yield from _pieces(sys.stdin.buffer)
        return
    try:
        with open(source, "rb", buffering=0) as file:
            yield from _pieces(file) if known is None else exactly(file, known)
    except OSError as error:
        raise InvalidError(f"{source} cannot be read: {error.strerror}") from None


def _pieces(file: IO[bytes]) -> Iterator[bytes]:
    while piece := file.read(PIECE_BYTES):
        yield piece


def _directory(source: str, names: tuple[str, ...]) -> Iterator[bytes]:
    """A layout or a root file system as an archive, made by tar."""
    options = ["--xattrs", "--xattrs-include=*"] if sys.platform == "linux" else []
    command = ["tar", "--numeric-owner", *options, "-C", source, "-cf", "-", *names]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        yield from _pieces(process.stdout)
    if process.returncode != 0:
        raise InvalidError(f"tar could not read all of {source}")


@click.command(cls=Command)
@click.argument("image")
@click.argument("file", metavar="FILE|-", required=False)
@click.option(
    "--files",
    is_flag=True,
    help="Write only the root file system, without layers and configuration.",
)
@click.pass_obj
def export(settings: Settings, image: str, file: str | None, files: bool) -> None:
    """Write an image as an archive that docker load, podman load and skopeo take."""
    content = "?content=files" if files else ""
    pieces = settings.client().chunks("GET", _path(image, f"archive{content}"))
    if file in (None, "-"):
        if is_terminal(sys.stdout):
            raise InvalidError("an archive is nothing for a terminal", hint="name a FILE")
        for piece in pieces:
            sys.stdout.buffer.write(piece)
        sys.stdout.buffer.flush()
        return
    assert file is not None, "None was written to standard output"
    unfinished = f"{file}.part"
    try:
        with open(unfinished, "wb") as target:
            for piece in pieces:
                target.write(piece)
        os.replace(unfinished, file)
    except Error:  # A lost connection is an OSError too, and not the file's fault.
        raise
    except OSError as error:
        raise InvalidError(f"{file} cannot be written: {error.strerror}") from None
    finally:
        if os.path.exists(unfinished):
            os.unlink(unfinished)


@click.command(cls=Command)
@click.argument("images", nargs=-1, required=True, metavar="IMAGE IMAGE...")
@click.option("--svg", metavar="FILE", help="Draw the result as an UpSet diagram in this file.")
@click.pass_obj
def overlap(settings: Settings, images: tuple[str, ...], svg: str | None) -> None:
    """Compare 2 to 6 images: which file contents they share, and which only one of them has."""
    query = urlencode([("image", image) for image in images])
    reply = settings.request("GET", f"/api/v1/images/overlap?{query}")
    if svg is not None:
        from hostd.cli.upset import draw

        try:
            with open(svg, "w", encoding="utf-8") as file:
                file.write(draw(images, reply["parts"]))
        except OSError as error:
            raise InvalidError(f"{svg} cannot be written: {error.strerror}") from None
    if settings.output != "table":
        print_record(settings, {"id": reply["images"][0], **reply}, [])
        return
    total = sum(part["size_bytes"] for part in reply["parts"]) or 1
    marks = tuple(
        (image, lambda part, place=place: "x" if place in part["images"] else "-")
        for place, image in enumerate(images)
    )
    columns = (
        *marks,
        (">FILES", lambda part: f"{part['files']:,}"),
        (">SIZE", lambda part: size(part["size_bytes"])),
        (">SHARE", lambda part: f"{100 * part['size_bytes'] / total:.1f} %"),
    )
    print_table(columns, reply["parts"])


COMMANDS = (pull, push, import_, export, overlap)
