"""hostctl image: list, show, delete, and what of an image is read."""

from __future__ import annotations

import sys
from collections.abc import Mapping
from typing import Any
from urllib.parse import quote

import click

from hostd.cli.access.sharing import add_sharing, grants_text
from hostd.cli.amounts import Duration
from hostd.cli.colleagues import confirm_image_deletion
from hostd.cli.exchange import COMMANDS as EXCHANGE
from hostd.cli.group import CommandGroup
from hostd.cli.output import Columns, print_list, print_record
from hostd.cli.settings import Settings, is_terminal
from hostd.cli.units import age, duration, moment, plain, size

PRUNE_S = 900.0
USERS_SHOWN = 3
COLUMNS: Columns = (
    ("IMAGE", lambda item: item["id"]),
    ("NAMES", lambda item: ", ".join(item["names"]) or "-"),
    (">FILES", lambda item: f"{item['entries']:,}"),
    (">SIZE", lambda item: size(item["size_bytes"])),
    (">AGE", lambda item: age(item["created_at_us"])),
    ("OWNER", lambda item: ",".join(item.get("owners", ())) or "-"),
    ("SHARED WITH", lambda item: grants_text(item["shared_with"]) if item["shared_with"] else "-"),
    ("USED BY", lambda item: _some(item.get("used_by", []))),
    ("MADE OF", lambda item: item.get("title") or "-"),
)
BUILDS: Columns = (
    ("BUILD", lambda item: item["id"]),
    ("OWNER", lambda item: item["owner"] or "-"),
    ("STATE", lambda item: item["state"]),
    (">AGE", lambda item: age(item["created_at_us"])),
    (">TOOK", lambda item: _took(item)),
    ("IMAGE", lambda item: item["image_id"] or "-"),
    ("LAST STEP", lambda item: item["steps"][-1]["text"][:60] if item["steps"] else "-"),
)


def _some(users: list[str]) -> str:
    """Name the first users. The whole lab uses a base image, and ``image show`` names all."""
    more = [f"+{len(users) - USERS_SHOWN}"] if len(users) > USERS_SHOWN else []
    return ",".join([*users[:USERS_SHOWN], *more]) or "-"


def _took(build: Mapping[str, Any]) -> str:
    ended_us = build["finished_at_us"]
    return duration(ended_us - build["created_at_us"]) if ended_us else "-"


def image_path(ref: str) -> str:
    """Where the API has this image."""
    return f"/api/v1/images/{quote(ref, safe='')}"


@click.group(cls=CommandGroup)
def command() -> None:
    """Look at images, bring them in and send them out."""


@command.command("list")
@click.pass_obj
def list_images(settings: Settings) -> None:
    """List images."""
    print_list(settings, settings.request("GET", "/api/v1/images"), COLUMNS)


@command.command("builds")
@click.option(
    "--limit",
    type=click.IntRange(1, 1_000),
    default=50,
    metavar="N",
    help="How many entries to list (default: 50).",
)
@click.pass_obj
def list_builds(settings: Settings, limit: int) -> None:
    """List the builds that ran a step or failed; explain and logs take their ids."""
    print_list(settings, settings.request("GET", f"/api/v1/builds?limit={limit}"), BUILDS)


@command.command("show")
@click.argument("image")
@click.pass_obj
def show_image(settings: Settings, image: str) -> None:
    """Show an image and how it was made."""
    record = settings.request("GET", image_path(image))
    config = record["config"]
    lines = [
        ("id", record["id"]),
        ("names", ", ".join(record["names"]) or "-"),
        ("owner", ", ".join(record.get("owners", ())) or "everybody"),
        ("used by", ", ".join(record.get("used_by", ())) or "-"),
        ("made of", record.get("title") or "-"),
        ("architecture", record.get("architecture") or "-"),
        ("files", f"{record['entries']:,}"),
        ("size", size(record["size_bytes"])),
        ("created", moment(record["created_at_us"])),
        ("workdir", config["workdir"]),
        ("user", config["user"] or "root"),
        ("entrypoint", " ".join(config["entrypoint"]) or "-"),
        ("cmd", " ".join(config["cmd"]) or "-"),
    ]
    lines += [("env", f"{name}={value}") for name, value in sorted(config["env"].items())]
    lines += [("step", step) for step in record["history"]]
    print_record(settings, record, lines)


@command.command("name")
@click.argument("image")
@click.argument("name")
@click.pass_obj
def name_image(settings: Settings, image: str, name: str) -> None:
    """Give an image a name for --image; one with a name does not expire."""
    from hostd.cli.build import build_image
    from hostd.cli.progress import progress
    from hostd.sdk.image import Image

    known = Image.from_id(settings.request("GET", image_path(image))["id"])
    shown = progress(settings)
    with shown.shown():
        named = build_image(settings, shown, known, name=name)
    print_record(settings, {"id": named, "name": name}, [("named", f"{name} ({named})")])


@command.command("delete")
@click.argument("images", nargs=-1, required=True, metavar="IMAGE...")
@click.pass_obj
def delete_images(settings: Settings, images: tuple[str, ...]) -> None:
    """Delete images; refused while any work or a kept job uses one."""
    for ref in images:
        record = settings.change("DELETE", image_path(confirm_image_deletion(settings, ref)))
        print_record(settings, record, [("deleted", record["id"])])


@command.command("prune")
@click.option(
    "--unused",
    type=Duration(),
    default="0s",
    help="Delete only what has been unused for this long, such as 7d.",
)
@click.option("-n", "--dry-run", is_flag=True, help="Only say what would be deleted.")
@click.pass_obj
def prune_images(settings: Settings, unused: float, dry_run: bool) -> None:
    """Delete everybody's cached build steps and unnamed images, and free their space.

    Named images, snapshots and imports stay, and so does what an app, a kept job or a sandbox uses.
    The next build runs the deleted steps again.
    """
    body = {"unused_s": unused, "dry_run": dry_run}
    if is_terminal(sys.stdin) and not (settings.yes or dry_run):
        click.confirm("Delete all users' unnamed images and build steps?", abort=True, err=True)
    record = settings.client().request("POST", "/api/v1/images/prune", body, timeout=PRUNE_S)
    what = f"{len(record['images']):,} images and {record['steps']:,} build steps"
    lines = [("would delete" if dry_run else "deleted", what)]
    for host, freed in record["freed_bytes"].items():
        said = (
            "it did not answer, and frees its part within a day" if freed is None else size(freed)
        )
        lines.append((f"freed on {host}", said))
    print_record(settings, record, lines)


@command.command("reads")
@click.argument("image")
@click.pass_obj
def show_reads(settings: Settings, image: str) -> None:
    """Show which files the starts of functions really read, in order."""
    reply = settings.request("GET", f"{image_path(image)}/reads")
    if settings.output != "table":
        print_list(settings, reply, ())
        return
    for trace in reply["items"]:
        print(
            f"{trace['function']}: {len(trace['files']):,} files, {size(trace['bytes'])}, "
            f"{trace['share']:.1%} of the image"
        )
        for number, file in enumerate(trace["files"], 1):
            print(f"{number:6}  {size(file['size_bytes']):>8}  {plain(file['path'])}")


TREE: Columns = (
    (">SIZE", lambda item: size(item["size_bytes"])),
    (">FILES", lambda item: f"{item['files']:,}"),
    (">READ", lambda item: size(item["bytes_read"]) if item["files_read"] else "-"),
    ("NAME", lambda item: item["name"] + ("/" if item["kind"] == "dir" else "")),
)


@command.command("tree")
@click.argument("image")
@click.argument("path", default="/")
@click.pass_obj
def show_tree(settings: Settings, image: str, path: str) -> None:
    """Show a directory of an image, the largest first, and how much of it is ever read."""
    reply = settings.request("GET", f"{image_path(image)}/tree?path={quote(path)}")
    print_list(settings, reply, TREE)


for _command in EXCHANGE:
    command.add_command(_command)


add_sharing(
    command,
    "image",
    lambda _, ref: ref,
    read="run it, build on it and look into it. Later images of the same name are shared too",
    change="delete it",
    metavar="IMAGE",
)
