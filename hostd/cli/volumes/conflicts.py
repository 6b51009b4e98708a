"""hostctl volume conflicts: list, fetch and discard the copies of a volume's lost files."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator, Sequence

import click

from hostd.cli.group import Command
from hostd.cli.objects import environment_option
from hostd.cli.output import ColumnsOf, print_list, print_warning
from hostd.cli.settings import Settings, is_terminal
from hostd.cli.units import moment, plain, size
from hostd.errors import AlreadyExistsError, InvalidError, NotFoundError
from hostd.sdk.api import routes
from hostd.sdk.api.replies import VolumeAuthor, VolumeConflict
from hostd.shared.file_names import as_spelled

CAUSES = {
    "collided": "{} changed it first",
    "not_deleted": "not deleted: {} changed it first",
    "undecided": "{} changed it first; its writer still tries",
    "replaced": "replaced by {}",
    "deleted": "deleted by {}",
    "late": "written too late to count",
    "over_quota": "over the quota",
}
COLUMNS: ColumnsOf[VolumeConflict] = (
    ("ID", lambda item: str(item["id"])),
    ("PATH", lambda item: item["path"] or f"({item['files']:,} more files)"),
    (">SIZE", lambda item: size(item["size_bytes"])),
    ("WRITTEN BY", lambda item: _author(item["written_by"])),
    ("WHAT HAPPENED", lambda item: CAUSES[item["kind"]].format(_author(item["lost_to"]))),
    ("WHEN", lambda item: moment(item["at_us"]).partition(".")[0]),
)


def _author(author: VolumeAuthor) -> str:
    title = author["title"] or "another writer"
    return f"{author['owner']}'s {title}" if author["owner"] else title


@click.command("conflicts", cls=Command)
@click.argument("name")
@click.argument("chosen", nargs=-1, metavar="[ID|PATH]...")
@click.option(
    "--get",
    "directory",
    metavar="DIR",
    help="Download each copy to DIR/ID/PATH, or one copy to standard output with -.",
)
@click.option("--discard", is_flag=True, help="Delete the copies, and with them their warnings.")
@environment_option
@click.pass_obj
def command(
    settings: Settings,
    name: str,
    chosen: tuple[str, ...],
    directory: str | None,
    discard: bool,
    environment: str,
) -> None:
    """List or fetch the copies of files that are not committed.

    When two writers change a file without seeing each other's changes, the first commit wins. The
    other copy is kept until you discard it. So are the files of work that was given up, and those
    that did not fit into a quota. Without an ID or a PATH, the command applies to all.
    """
    from hostd.sdk.volumes import Volume

    volume = Volume.from_name(name, environment_name=environment, client=settings.client())
    volume_id = volume.object_id
    found = list(_items(settings, volume_id))
    found = _chosen(found, chosen, name)
    copies = [each for each in found if each["kind"] != "not_deleted"]
    if directory == "-":
        _print_copy(settings, volume_id, copies)
    elif directory is not None:
        for each in copies:
            _download(settings, volume_id, each, os.path.join(directory, str(each["id"])))
    if discard:
        if found and is_terminal(sys.stdin) and not settings.yes:
            click.confirm(f"Delete the copies of {len(found):,} conflicts?", abort=True, err=True)
        for each in found:
            settings.api.call(routes.discard_volume_conflict(volume_id, str(each["id"])))
    if directory is None and not discard:
        print_list(settings, {"items": found, "next_cursor": None}, COLUMNS)
        if found and not settings.quiet:
            click.echo(f"hostctl volume conflicts {name} [ID] --get DIR fetches them.", err=True)
    elif not found and not settings.quiet:
        click.echo(f"volume {name} has no conflicts", err=True)


def _items(settings: Settings, volume_id: str) -> Iterator[VolumeConflict]:
    cursor: str | None = ""
    while cursor is not None:
        page = settings.api.call(routes.list_volume_conflicts(volume_id, cursor=cursor))
        yield from page["items"]
        cursor = page["next_cursor"]


def _chosen(found: list[VolumeConflict], words: Sequence[str], volume: str) -> list[VolumeConflict]:
    """Return the conflicts that the words name by id, or else by a file or directory."""
    chosen: dict[int, VolumeConflict] = {}
    for word in words:
        inside = f"/{as_spelled(word).strip('/')}/".replace("//", "/")
        named = [each for each in found if str(each["id"]) == word]
        named = named or [each for each in found if f"/{each['path']}/".startswith(inside)]
        if not named:
            raise NotFoundError(
                f"volume {volume} has no conflict with the id or path {word!r:.200}",
                hint=f"hostctl volume conflicts {volume} lists them",
            )
        chosen.update((each["id"], each) for each in named)
    return list(chosen.values()) if words else found


def _print_copy(settings: Settings, volume_id: str, found: Sequence[VolumeConflict]) -> None:
    if (files := sum(each["files"] for each in found)) != 1 or not found[0]["path"]:
        raise InvalidError(
            f"standard output takes one file, and {files:,} are chosen",
            hint="name one conflict by its id, or give --get a directory",
        )
    request = routes.read_volume_file(volume_id, conflict=found[0]["id"], path=found[0]["path"])
    from hostd.sdk.transfer.resuming import resumed_chunks

    sys.stdout.buffer.writelines(resumed_chunks(settings.client(), request.path))


def _download(settings: Settings, volume_id: str, conflict: VolumeConflict, directory: str) -> None:
    from hostd.cli.progress import progress
    from hostd.sdk.transfer.download import fetch_files
    from hostd.sdk.transfer.download_target import RemoteFile, Target, local_errors

    files = [
        RemoteFile(e["path"], e["type"], e["size_bytes"], e["mtime_ns"], e["mode"], e["target"])
        for e in settings.api.call(routes.list_conflict_files(volume_id, str(conflict["id"])))[
            "items"
        ]
    ]
    with local_errors(directory), (shown := progress(settings)).shown():
        target = Target(directory, replaces="none", warn=print_warning)
        wanted = {each.path: each for each in files if target.wants(each)}
        route = routes.read_volume_files(volume_id, conflict=conflict["id"]).path
        fetch_files(settings.client(), route, wanted, target, shown)
        done = target.finish()
    for path, why in done.skipped.items():
        if path in wanted or any(each.path == path and each.type == "file" for each in files):
            raise AlreadyExistsError(
                f"{os.path.join(directory, path)} is not written: {why}",
                hint="give --get another directory",
            )
        click.echo(plain(f"warning: {path} is left out: {why}"), err=True)
    click.echo(plain(os.path.join(directory, conflict["path"])))
