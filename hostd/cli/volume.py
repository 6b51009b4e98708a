"""hostctl volume: volumes, their files and their versions."""

from __future__ import annotations

import os
import sys
from typing import TYPE_CHECKING

import click

from hostd.cli.amounts import Size
from hostd.cli.colleagues import own_name
from hostd.cli.group import CommandGroup
from hostd.cli.objects import add_shared_commands, environment_option
from hostd.cli.output import ColumnsOf, print_list, print_record, print_warning
from hostd.cli.settings import Settings, is_terminal
from hostd.cli.units import age, moment, plain, size
from hostd.cli.volumes import conflicts, live
from hostd.errors import InvalidError
from hostd.sdk.api import routes
from hostd.sdk.api.replies import DeletedVolume, VolumeFile, VolumeUsage, VolumeVersion
from hostd.shared.file_names import as_spelled, spell
from hostd.shared.names import is_same_person
from hostd.shared.units import BYTE

if TYPE_CHECKING:
    from hostd.sdk.volumes import Volume

SKIPPED_SHOWN = 20
FILES: ColumnsOf[VolumeFile] = (
    ("PATH", lambda item: item["path"] + ("/" if item["type"] == "directory" else "")),
    (">SIZE", lambda item: "-" if item["type"] == "directory" else size(item["size_bytes"])),
    (">CHANGED", lambda item: moment(item["mtime_ns"] // 1000).partition(".")[0]),
)
VERSIONS: ColumnsOf[VolumeVersion] = (
    ("VERSION", lambda item: str(item["version"])),
    (">FILES", lambda item: f"{item['entries']:,}"),
    (">SIZE", lambda item: size(item["size_bytes"])),
    ("WRITER", lambda item: item["writer"] or "client"),
    ("AUTHOR", lambda item: item["author"] or "-"),
    (">AGE", lambda item: age(item["at_us"])),
    ("READ BY", lambda item: _readers_of(item)),
)
DELETED: ColumnsOf[DeletedVolume] = (
    ("NAME", lambda item: item["name"]),
    ("ID", lambda item: item["id"]),
    ("OWNER", lambda item: item["owner"] or "-"),
    (">SIZE", lambda item: size(item["size_bytes"])),
    (">DELETED", lambda item: age(item["deleted_at_us"])),
    (">KEPT UNTIL", lambda item: moment(item["kept_until_us"]).partition(".")[0]),
)
USAGE: ColumnsOf[VolumeUsage] = (
    ("NAME", lambda item: item["name"] or "(no owner)"),
    (">LOGICAL", lambda item: size(item["logical_bytes"])),
    (">PHYSICAL", lambda item: size(item["physical_bytes"])),
    (">GARBAGE", lambda item: size(item["garbage_bytes"])),
    (">QUOTA", lambda item: size(item["quota_bytes"])),
)


@click.group(cls=CommandGroup)
def command() -> None:
    """Keep files for containers; look at them from here."""


assert isinstance(command, CommandGroup)
add_shared_commands(command, "volume", can_create=False)


def _volume(settings: Settings, name: str, environment: str) -> Volume:
    from hostd.sdk.volumes import Volume

    return Volume.from_name(name, environment_name=environment, client=settings.client())


def _jobs(count: int) -> str:
    return "1 job" if count == 1 else f"{count:,} jobs"


def _readers_of(version: VolumeVersion) -> str:
    readers = [_jobs(version["jobs"])] if version["jobs"] else []
    readers += [f"model {each}" for each in version["models"]]
    note = " (kept while there is room)" if version["is_retained"] else ""
    return (", ".join(readers) or "-") + note


@command.command("ls")
@click.argument("name")
@click.argument("path", default="/")
@click.option("-r", "--recursive", is_flag=True, help="Also list subdirectories.")
@environment_option
@click.pass_obj
def list_files(settings: Settings, name: str, path: str, recursive: bool, environment: str) -> None:
    """List the files of a volume."""
    object_id = _volume(settings, name, environment).object_id
    request = routes.list_volume_files(object_id, path=as_spelled(path), recursive=recursive)
    found = settings.api.call(request)
    print_list(settings, found, FILES)


@command.command("put")
@click.argument("name")
@click.argument("local", type=click.Path(exists=True))
@click.argument("remote", default="/")
@click.option("-f", "--force", is_flag=True, help="Replace files that already exist in the volume.")
@environment_option
@click.pass_obj
def put(
    settings: Settings, name: str, local: str, remote: str, force: bool, environment: str
) -> None:
    """Upload a file or directory; content that the hosts have is not sent.

    Times, modes, empty directories and links inside the directory are kept. A link to a file
    outside it sends that file's content. The command fails if it must leave content out.
    """
    from hostd.cli.progress import progress
    from hostd.errors import AlreadyExistsError
    from hostd.sdk.platform.arguments import warn_of_windows_paths
    from hostd.sdk.volume_upload import put_directory, put_file

    warn_of_windows_paths([remote], print_warning)
    volume, shown = _volume(settings, name, environment), progress(settings)
    remote += spell(os.path.basename(os.path.abspath(local))) if remote.endswith("/") else ""
    send = put_directory if os.path.isdir(local) else put_file
    try:
        with shown.shown():
            send(volume, local, remote, force=force, observer=shown, warn=print_warning)
    except AlreadyExistsError as error:
        raise AlreadyExistsError(error.text, hint="--force replaces files") from None


@command.command("import")
@click.argument("name")
@click.argument("directory")
@click.argument("remote", default="/")
@click.option("-f", "--force", is_flag=True, help="Replace files that differ.")
@click.option("--host", metavar="HOST", help="The host that has the directory (default: any host).")
@click.option("--detach", is_flag=True, help="Print the id of the job, and do not follow it.")
@environment_option
@click.pass_context
def import_directory(
    ctx: click.Context,
    name: str,
    directory: str,
    remote: str,
    force: bool,
    host: str | None,
    detach: bool,
    environment: str,
) -> int | None:
    """Copy a directory of the hosts, such as one on NFS, without passing this machine.

    The copy runs as a job with your own rights, so the admin must have allowed the directory in
    runtime.host_directories. Files that the volume has with the same size and time are left out.
    """
    from hostd.cli import submit
    from hostd.errors import InvalidError

    if not directory.startswith("/") or ":" in directory:
        raise InvalidError(
            f"{directory!r:.200} is not an absolute path on the hosts without a colon",
            hint="hostctl volume put uploads a directory of this machine",
        )
    if ".." in remote.split("/"):
        raise InvalidError(f"{remote!r:.200} is no path in a volume")
    remote += os.path.basename(directory.rstrip("/")) if remote.endswith("/") else ""
    volume = _volume(ctx.obj, name, environment)
    words = [
        *("--no-files", "--host-dir", f"{directory}:/source:ro", "--volume", f"{name}:/volume"),
        *("--name", f"import-{volume.object_id[-8:]}-{os.urandom(2).hex()}"),
        *(("--environment", environment) if environment else ()),
        *(("--host", host) if host else ()),
        *(() if detach else ("--wait",)),
        *("--", "python3", "-m", "hostd.sdk.copy_tree", *(("--force",) if force else ())),
        *("/source", f"/volume/{remote.lstrip('/')}"),
    ]
    with submit.command.make_context("submit", words, parent=ctx) as inner:
        status: int | None = submit.command.invoke(inner)
    return status


@command.command("get")
@click.argument("name")
@click.argument("remote")
@click.argument("local", default=".")
@click.option("-f", "--force", is_flag=True, help="Replace local files that already exist.")
@click.option(
    "--version",
    type=click.IntRange(1),
    metavar="N",
    help="Read this version instead of the newest.",
)
@environment_option
@click.pass_obj
def get(
    settings: Settings,
    name: str,
    remote: str,
    local: str,
    force: bool,
    version: int | None,
    environment: str,
) -> None:
    """Download a file or directory; to - for standard output.

    All files come from one version of the volume. Files that you already have with the same size
    and time are skipped, so the same command resumes an interrupted download.
    """
    from hostd.cli.progress import progress
    from hostd.sdk.transfer.download_target import REFUSED
    from hostd.sdk.transfer.volume_download import download
    from hostd.sdk.transfer.volume_reader import VolumeReader

    volume = _volume(settings, name, environment)
    if local == "-":
        reader = VolumeReader(volume, version, print_warning)
        sys.stdout.buffer.writelines(reader.pieces(as_spelled(remote)))
        return
    with (shown := progress(settings)).shown():
        done = download(
            volume, remote, local, force=force, observer=shown, version=version, warn=print_warning
        )
    for path, why in list(done.skipped.items())[:SKIPPED_SHOWN]:
        print_warning(plain(f"{path} is left out: {why}"))
    if len(done.skipped) > SKIPPED_SHOWN:
        print_warning(f"{len(done.skipped):,} names are left out in all")
    if REFUSED in done.skipped.values():
        raise InvalidError(
            "the download lacks the files whose names this disk refuses",
            hint="hostctl volume get VOLUME PATH LOCAL gives such a file another name",
        )
    if done.skipped:
        raise InvalidError("the download lacks the names above", hint="all others are there")


@command.command("rm")
@click.argument("name")
@click.argument("path")
@click.option("-r", "--recursive", is_flag=True, help="Remove a directory with all its contents.")
@environment_option
@click.pass_obj
def remove(settings: Settings, name: str, path: str, recursive: bool, environment: str) -> None:
    """Remove a file of a volume; earlier versions keep it."""
    from hostd.errors import NotFoundError

    try:
        _volume(settings, name, environment).remove_file(path, recursive=recursive)
    except FileNotFoundError as error:
        raise NotFoundError(str(error)) from None


@command.command("cp")
@click.argument("name")
@click.argument("paths", nargs=-1, required=True, metavar="SOURCE... TARGET")
@click.option("-r", "--recursive", is_flag=True, help="Copy directories with all their contents.")
@environment_option
@click.pass_obj
def copy(
    settings: Settings, name: str, paths: tuple[str, ...], recursive: bool, environment: str
) -> None:
    """Copy files inside a volume."""
    from hostd.errors import NotFoundError

    if len(paths) < 2:
        raise click.UsageError("cp needs a source and a target")
    volume = _volume(settings, name, environment)
    try:
        volume.copy_files(paths[:-1], paths[-1], recursive=recursive)
    except FileNotFoundError as error:
        raise NotFoundError(str(error)) from None


@command.command("versions")
@click.argument("name")
@environment_option
@click.pass_obj
def versions(settings: Settings, name: str, environment: str) -> None:
    """List the versions of a volume, newest first."""
    request = routes.list_volume_versions(_volume(settings, name, environment).object_id)
    print_list(settings, settings.api.call(request), VERSIONS)


@command.command("restore")
@click.argument("name")
@click.argument("version", type=int)
@environment_option
@click.pass_obj
def restore(settings: Settings, name: str, version: int, environment: str) -> None:
    """Make an earlier version the newest again."""
    if is_terminal(sys.stdin) and not settings.yes:
        click.confirm(f"Give volume {name} the files of version {version}?", abort=True, err=True)
    _volume(settings, name, environment).restore(version)


@command.command("deleted")
@environment_option
@click.pass_obj
def list_deleted(settings: Settings, environment: str) -> None:
    """List the deleted volumes that can be brought back."""
    request = routes.list_deleted_volumes(environment=environment)
    print_list(settings, settings.api.call(request), DELETED)


def _deleted(settings: Settings, ref: str, environment: str) -> DeletedVolume:
    """The one with this id, or the last that had this name: one's own, or as ``OWNER/NAME``."""
    from hostd.errors import NotFoundError

    owner, _, name = ref.rpartition("/")
    owners: tuple[str, ...] = (owner,) if owner else ("", own_name(settings))
    if not settings.api.call(routes.show_policy())["ownership"] and not owner:
        owners = ()
    for each in settings.api.call(routes.list_deleted_volumes())["items"]:
        is_meant = not owners or any(is_same_person(each["owner"], one) for one in owners)
        is_named = (name, environment) == (each["name"], each["environment"])
        if ref == each["id"] or (is_meant and is_named):
            return each
    raise NotFoundError(
        f"no volume {ref} was deleted within the last day",
        hint="hostctl volume deleted lists those that can be brought back",
    )


@command.command("undelete")
@click.argument("name", metavar="NAME|ID")
@click.option("--as", "new_name", metavar="NAME", help="Give it another name.")
@environment_option
@click.pass_obj
def undelete(settings: Settings, name: str, new_name: str | None, environment: str) -> None:
    """Bring back a volume that was deleted within the last day, with all its versions."""
    found = _deleted(settings, name, environment)
    request = routes.undelete_volume(found["id"], body={"name": new_name})
    record = settings.api.call(request, retry=True)
    print_record(settings, record, [("name", record["name"]), ("id", record["id"])])


@command.command("purge")
@click.argument("name", metavar="NAME|ID")
@environment_option
@click.pass_obj
def purge(settings: Settings, name: str, environment: str) -> None:
    """Discard a deleted volume without waiting a day, so that its space can be freed."""
    found = _deleted(settings, name, environment)
    if is_terminal(sys.stdin) and not settings.yes:
        click.confirm(f"Give up deleted volume {found['name']} for good?", abort=True, err=True)
    settings.api.call(routes.purge_volume(found["id"]), retry=True)


@command.command("du")
@click.argument("names", nargs=-1, metavar="[NAME]...")
@click.option(
    "--by-user", is_flag=True, help="Add up each user's volumes, across all environments."
)
@environment_option
@click.pass_obj
def usage(settings: Settings, names: tuple[str, ...], by_user: bool, environment: str) -> None:
    """Show how much space volumes use.

    LOGICAL is the size of the files now. PHYSICAL includes all versions, and counts equal content
    once. GARBAGE is the space that dropped versions use until garbage collection removes them,
    after a day.
    """
    if by_user:
        if names:
            raise click.UsageError("--by-user takes no names")
        print_list(settings, settings.api.call(routes.list_usage_by_user()), USAGE)
        return
    ids = [_volume(settings, name, environment).object_id for name in names]
    if not names:
        found = settings.api.call(routes.list_objects(kind="volume", environment=environment))
        ids = [each["id"] for each in found["items"]]
    items = [settings.api.call(routes.show_volume_usage(each)) for each in ids]
    print_list(settings, {"items": items, "next_cursor": None}, USAGE)


@command.command("quota")
@click.argument("name")
@click.argument("limit", metavar="SIZE|none")
@click.option(
    "--user",
    "is_user",
    is_flag=True,
    help="Treat NAME as a user, and limit the sum of their volumes.",
)
@environment_option
@click.pass_obj
def quota(settings: Settings, name: str, limit: str, is_user: bool, environment: str) -> None:
    """Limit the size of a volume's files: 500M, 2T, or none."""
    body = {"size_bytes": None if limit == "none" else Size(BYTE)(limit)}
    if is_user:
        request = routes.set_user_quota(name, body=body)
    else:
        request = routes.set_volume_quota(_volume(settings, name, environment).object_id, body=body)
    settings.api.call(request, retry=True)


@command.command("prune")
@click.argument("name")
@environment_option
@click.pass_obj
def prune(settings: Settings, name: str, environment: str) -> None:
    """Drop all versions but the newest, so that the space of removed files can be freed."""
    object_id = _volume(settings, name, environment).object_id
    earlier = settings.api.call(routes.list_volume_versions(object_id))["items"][1:]
    if read := sum(bool(each["jobs"]) for each in earlier):
        print_warning(
            f"jobs have read {read:,} of the earlier versions, and cannot be replayed without them"
            " unless hostctl job keep has marked them"
        )
    if is_terminal(sys.stdin) and not settings.yes:
        click.confirm(f"Drop the earlier versions of volume {name}?", abort=True, err=True)
    settings.api.call(routes.prune_volume(object_id), retry=True)


for each in (conflicts.command, *live.COMMANDS):
    command.add_command(each)
