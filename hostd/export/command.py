"""``hostd export``: its options, its listings and its report."""

from __future__ import annotations

import argparse
import asyncio
import os
import signal
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from itertools import chain, islice
from pathlib import Path
from typing import Final

from hostd.control.jobs.job_files import entries_below
from hostd.errors import (
    BlobMissingError,
    Error,
    FileError,
    InvalidError,
    NotFoundError,
    StorageFullError,
    is_disk_full,
)
from hostd.export.catalog import Item, choose_items, left_out
from hostd.export.folders import Folder, Folders
from hostd.export.snapshot import Snapshot, open_copy
from hostd.export.sources import Sources
from hostd.export.writer import Writer, open_destination
from hostd.fs import Tree
from hostd.fs.durable import syncfs
from hostd.fs.tree import directory, split
from hostd.sdk.units import size
from hostd.shared.file_names import spell, unspell
from hostd.shared.terminal_text import plain
from hostd.shared.units import spell_moment

REPORT: Final = "@report.txt"
"""No user's folder has this name."""
PROGRESS_EVERY_S: Final = 10.0
PRINTED_MAX: Final = 20
_KINDS: Final = ("volume", "workspace", "job")


def add_options(command: argparse.ArgumentParser) -> None:
    """Add the options of ``hostd export``."""
    command.epilog = "Without --volume, --workspace, --job or --user, it takes everything."
    add = command.add_argument
    add(
        "sources",
        nargs="+",
        metavar="SOURCE",
        help="a directory or s3://bucket/prefix with backups, or a stopped host's data directory;"
        " further sources supply content that the first one lacks",
    )
    action = command.add_mutually_exclusive_group().add_argument
    action("--to", type=Path, metavar="DIRECTORY", help="write into this new or empty directory")
    action("--list", action="store_true", help="list the items, or the named ones' files (default)")
    for flag, text in (
        ("--volume", "this volume; NAME@3 is its version 3"),
        ("--workspace", "the workspaces of this name, or OWNER/NAME"),
        ("--job", "the jobs of this name or id, with their code and logs"),
        ("--user", "only what this person owns"),
    ):
        add(flag, action="append", default=[], metavar="NAME", help=text)
    add("--path", default="", help="only this file or directory of each item, as --list shows it")
    add("--backup", default="", metavar="ID", help="this backup, not the newest")
    add("--endpoint", default="", metavar="URL", help="of an S3 service that is not Amazon's")


def export(options: argparse.Namespace) -> int:
    """Do what the options say, and return the exit status."""
    for number in (signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(number) == signal.SIG_DFL:  # nohup keeps its effect.
            signal.signal(number, lambda *_: signal.raise_signal(signal.SIGINT))
    signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        with ExitStack() as stack:
            _run(options, stack)
    except KeyboardInterrupt:
        print("interrupted: the export is not complete", file=sys.stderr)
        return 128 + signal.SIGINT
    except BrokenPipeError:  # The reader of a listing has seen enough.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return 128 + signal.SIGPIPE
    except (Error, OSError) as error:
        raise _explained(error, options.to) from None
    return 0


def _explained(error: Exception, destination: Path | None) -> Error:
    if isinstance(error, StorageFullError) or is_disk_full(error):
        return StorageFullError(
            f"{destination or tempfile.gettempdir()} has no space left, so the export has stopped",
            hint="use a larger disk, or export less" if destination else "set TMPDIR to a disk",
        )
    if isinstance(error, Error):
        return error
    return FileError(
        f"the export has stopped: {error}",
        hint="run it as root; a bucket needs AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
    )


def _run(options: argparse.Namespace, stack: ExitStack) -> None:
    if ".." in options.path.split("/"):
        raise InvalidError("--path cannot contain ..", hint="give a path as --list shows it")
    sources = Sources(options.sources, options.endpoint, stack)
    top = stack.enter_context(open_destination(options.to, sources)) if options.to else None
    # The descriptor keeps to the directory that was checked, whatever happens to its name.
    inside = None if top is None else f"/proc/self/fd/{top}"
    scratch = Path(stack.enter_context(tempfile.TemporaryDirectory("", ".hostd-export-", inside)))
    loop = stack.enter_context(asyncio.Runner())
    title = loop.run(sources.copy_state(scratch / "state.db", options.backup))
    print(f"reading {title}", file=sys.stderr)
    reader = loop.run(open_copy(scratch / "state.db"))
    stack.callback(lambda: loop.run(reader.close()))
    refs = {kind: getattr(options, kind) for kind in _KINDS}
    items = loop.run(choose_items(reader, refs, options.user))
    is_named = any(refs.values()) or bool(options.path)
    if top is None and not is_named:
        _list_items(items)
        return
    snapshot = Snapshot(sources, reader, scratch)
    stack.callback(snapshot.images.cas.close)
    folders = _folders(loop, Folders(snapshot), items, options.path)
    if top is None:
        _list_files(folders)
        return
    notes = loop.run(_notes_on_source(snapshot, is_whole=not is_named))
    if os.fstat(top).st_mode & 0o077:
        notes.append(f"the file system of {options.to} has no modes, so others may read the files")
    first = list(islice(folders, 1))  # A wrong --path fails here, before anything is written.
    with closing(Writer(top, sources, _progress())) as writer:
        _write(writer, chain(first, folders), top, options.to, title, notes)


async def _notes_on_source(snapshot: Snapshot, *, is_whole: bool) -> list[str]:
    notes = []
    if is_whole and (rest := await left_out(snapshot.reader)):
        notes.append(f"an export leaves out the lab's {rest}")
    if await snapshot.reader.rows("SELECT 1 FROM log, meta WHERE log_index > applied LIMIT 1"):
        notes.append("this host had not applied the lab's last changes; another host may have")
    unsaved = (e / "unsaved" for e in snapshot.sources.data_dirs if any(e.glob("unsaved/*")))
    notes += (f"files that were never saved are plain files in {path}" for path in unsaved)
    return notes


def _folders(
    loop: asyncio.Runner, folders: Folders, items: list[Item], path: str
) -> Iterator[tuple[Item, Folder]]:
    """Yield each item's folder, reduced to what it has at a path."""
    names = split(unspell(path))
    is_found = not names
    for item in items:
        folder = loop.run(folders.of(item))
        if names:
            node = Tree(folder.root).lookup(unspell(path))
            if node is None and not folder.lacks:
                continue
            folder.root = directory()
            if node is not None:
                folder.add(spell(b"/".join(names)), node)
        is_found = True
        yield item, folder
    if not is_found:
        raise NotFoundError(
            f"nothing that was chosen has the path {path!r}",
            hint="--list shows the paths; a job's results are in files/, a workspace's in home/",
        )


def _list_items(items: list[Item]) -> None:
    rows = [("OWNER", "KIND", "NAME", "ID", "CREATED")]
    for each in items:
        kind = f"deleted {each.kind}" if each.is_deleted else each.kind
        created = spell_moment(each.created_at_us / 1e6)
        rows.append((plain(each.owner or "-"), kind, plain(each.name), each.id, created))
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    for row in rows:
        print("  ".join(map(str.ljust, row, widths, strict=True)).rstrip())


def _list_files(folders: Iterator[tuple[Item, Folder]]) -> None:
    for item, folder in folders:
        print(f"{item.folder}:")
        for each in entries_below(folder.root, ""):
            if not each.node.is_dir:
                length = "-" if each.node in folder.generated else size(each.node.size)
                print(f"{length:>10}  {plain(each.path)}")
        for text in (*folder.lacks, *folder.notes):
            print(plain(f"warning: {item.folder}: {text}"), file=sys.stderr)


def _write(
    writer: Writer,
    folders: Iterator[tuple[Item, Folder]],
    top: int,
    destination: Path,
    title: str,
    notes: list[str],
) -> None:
    report = Path(f"/proc/self/fd/{top}", REPORT)
    report.write_text(f"This export of {plain(title)} is NOT FINISHED.\n")
    lacks: list[str] = []
    for item, folder in folders:
        writer.write(item.folder, folder)
        lacks += (f"{item.folder}: {text}" for text in sorted(folder.lacks))
        notes += (f"{item.folder}: {text}" for text in folder.notes)
    lines = [*(f"missing: {plain(e)}" for e in lacks), *(f"note: {plain(e)}" for e in notes)]
    syncfs(top)  # Somebody may wipe the source as soon as the report calls the export finished.
    heading = f"This export of {plain(title)} is finished, and has {_amount(writer)}."
    report.write_text("\n".join([heading, *lines, ""]))
    for line in lines[:PRINTED_MAX]:
        print(line, file=sys.stderr)
    if len(lines) > PRINTED_MAX:
        print(f"and {len(lines) - PRINTED_MAX:,} more in {destination / REPORT}", file=sys.stderr)
    print(f"{_amount(writer)} written to {destination}")
    if lacks:
        raise BlobMissingError(
            f"the export is not complete; {destination / REPORT} names all that is missing",
            hint="name further sources: other hosts' data, backups, or the lab's bucket or NAS",
        )


def _amount(writer: Writer) -> str:
    return f"{writer.files:,} file{'' if writer.files == 1 else 's'} ({size(writer.size_bytes)})"


def _progress() -> Callable[[Writer], None]:
    shown_s = time.monotonic()

    def show(writer: Writer) -> None:
        nonlocal shown_s
        if time.monotonic() - shown_s > PROGRESS_EVERY_S:
            shown_s = time.monotonic()
            print(f"{_amount(writer)} so far", file=sys.stderr, flush=True)

    return show
