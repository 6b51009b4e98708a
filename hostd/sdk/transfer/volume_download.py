"""Brings a file or a directory of a volume to this machine."""

from __future__ import annotations

import os
import warnings
from functools import partial
from itertools import count
from typing import TYPE_CHECKING

from hostd.errors import AlreadyExistsError, InvalidError
from hostd.sdk.api.replies import VolumeFile
from hostd.sdk.platform.names import download_name
from hostd.sdk.transfer import Transfer
from hostd.sdk.transfer.digests import saved_tags
from hostd.sdk.transfer.download import fetch_files
from hostd.sdk.transfer.download_target import (
    EXISTS,
    REFUSED,
    Downloaded,
    RemoteFile,
    Target,
    local_errors,
)
from hostd.sdk.transfer.volume_reader import VolumeReader
from hostd.shared.file_names import as_spelled

if TYPE_CHECKING:
    from collections.abc import Callable

    from hostd.sdk.output import Observer
    from hostd.sdk.volumes import Volume

PAGE_FILES = 50_000
"""A larger directory is listed and fetched in parts, which bounds the memory on both sides."""


def download(
    volume: Volume,
    remote: str,
    local: str,
    *,
    force: bool,
    observer: Observer,
    version: int | None = None,
    warn: Callable[[str], object] = warnings.warn,
) -> Downloaded:
    """Copy as ``cp -r`` does, but leave out the files that have the same size and time here.

    All files are of one version: the given one, or the newest at the start.
    The lists of written and unchanged files in the result are those of the listing's last page.

    Raises:
        NotFoundError: the volume has nothing at that path.
        AlreadyExistsError: a different file is here already, and ``force`` is not set.
    """
    reader, remote = VolumeReader(volume, version, warn), as_spelled(remote)
    items, cursor = _page(reader, remote, "")
    if os.path.isdir(local):
        local = os.path.join(local, download_name(remote, local, warn))
    is_file = reader.is_file(remote, items)
    with local_errors(local):
        if is_file and force and os.path.exists(local) and not os.path.isfile(local):
            with open(local, "wb") as device:
                return Downloaded([local], [], {}, sum(map(device.write, reader.pieces(remote))))
        root, name = os.path.split(os.path.realpath(local)) if is_file else (local, "")
        top = items[0]["path"].rfind("/") + 1 if items else 0
        target = Target(root, replaces="all" if force else "none", follows_links=True, warn=warn)
        transfer = Transfer("download", 0, _bytes_after(reader, remote, cursor))

        def fetch(wanted: dict[str, RemoteFile], query: str) -> list[str]:
            route = volume._path(f"files/batch?{query}")
            return fetch_files(volume._client, route, wanted, target, observer, transfer)

        for page in count():
            files = {each["path"]: _file(name or each["path"][top:], each) for each in items}
            if page:
                transfer.expect(size_bytes=-sum(each.size_bytes for each in files.values()))
            with saved_tags(local, page) as target.tags:
                wanted = _wanted(files, target, root, local if is_file else "")
                for path in reader.request(partial(fetch, wanted)):
                    target.skipped[files[path].path] = "it was removed from the volume meanwhile"
            if not cursor:
                break
            del items[:], files, wanted, target.written[:], target.unchanged[:]
            items, cursor = _page(reader, remote, cursor)
        transfer.is_done = True
        observer.transferring(transfer)
        return target.finish()


def _page(reader: VolumeReader, remote: str, cursor: str) -> tuple[list[VolumeFile], str]:
    return reader.page(remote, recursive=True, limit=PAGE_FILES, cursor=cursor)


def _bytes_after(reader: VolumeReader, remote: str, cursor: str) -> int:
    """Return the size of the files on the later pages, for the time that is left."""
    total = 0
    while cursor:
        items, cursor = _page(reader, remote, cursor)
        total += sum(each["size_bytes"] for each in items)
    return total


def _wanted(
    files: dict[str, RemoteFile], target: Target, root: str, single: str
) -> dict[str, RemoteFile]:
    """Return the files that must be fetched. ``single`` is the local path if there is only one."""
    wanted = {path: each for path, each in files.items() if target.wants(each)}
    if there := [path for path, why in target.skipped.items() if why == EXISTS]:
        more = f", and {len(there) - 1:,} more files are" if there[1:] else ""
        shown = single or os.path.join(root, there[0])
        raise AlreadyExistsError(f"{shown} is here already{more}", hint="--force replaces it")
    for each in files.values():
        if each.type == "file" and (why := target.skipped.get(each.path, REFUSED)) != REFUSED:
            raise InvalidError(f"{os.path.join(root, each.path)} cannot be written: {why}")
    return wanted


def _file(path: str, item: VolumeFile) -> RemoteFile:
    facts = item["size_bytes"], item["mtime_ns"], item["mode"], item["target"]
    return RemoteFile(path, item["type"], *facts, item["tag"])
