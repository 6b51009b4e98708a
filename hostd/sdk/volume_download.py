"""Brings a file or a directory of a volume to this machine."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING
from urllib.parse import quote

from hostd.errors import AlreadyExistsError, InvalidError
from hostd.sdk.asking import ask
from hostd.sdk.download import fetch_files
from hostd.sdk.download_target import EXISTS, Downloaded, RemoteFile, Target, local_errors
from hostd.sdk.transfer import Transfer

if TYPE_CHECKING:
    from typing import Any

    from hostd.sdk.output import Observer
    from hostd.sdk.volumes import Volume

LIST_TIMEOUT_S = 300.0
PAGE_FILES = 50_000
"""A larger directory is listed and fetched in parts, which bounds the memory on both sides."""


def download(
    volume: Volume, remote: str, local: str, *, force: bool, observer: Observer
) -> Downloaded:
    """Copy as ``cp -r`` does, but leave out the files that have the same size and time here.

    The lists of written and unchanged files in the result are those of the listing's last page.

    Raises:
        NotFoundError: the volume has nothing at that path.
        AlreadyExistsError: a different file is here already, and ``force`` is not set.
    """
    items, cursor = _page(volume, remote, "")
    if os.path.isdir(local):
        local = os.path.join(local, os.path.basename(remote.rstrip("/")))
    is_file = len(items) == 1 and _is_file(volume, remote, items[0])
    with local_errors(local):
        if is_file and force and os.path.exists(local) and not os.path.isfile(local):
            with open(local, "wb") as device:
                return Downloaded([local], [], {}, volume.read_file_into_fileobj(remote, device))
        root, name = os.path.split(os.path.realpath(local)) if is_file else (local, "")
        top = items[0]["path"].rfind("/") + 1 if items else 0
        target = Target(root, replaces="all" if force else "none", follows_links=True)
        transfer = Transfer("download", 0, _bytes_after(volume, remote, cursor))
        is_first = True
        while True:
            files = {each["path"]: _file(name or each["path"][top:], each) for each in items}
            wanted = _wanted(files, target, root, local if is_file else "")
            expected = () if is_first else files.values()
            transfer.expect(size_bytes=-sum(each.size_bytes for each in expected))
            if items and "target" not in items[0]:  # The leader runs 0.2.0, which has no streams.
                for path, each in wanted.items():
                    target.write(each, volume.read_file(path))
            else:
                route = volume._path("files/batch")
                for path in fetch_files(volume._client, route, wanted, target, observer, transfer):
                    target.skipped[files[path].path] = "it was removed from the volume meanwhile"
            if not cursor:
                break
            del items, files, wanted, expected, target.written[:], target.unchanged[:]
            (items, cursor), is_first = _page(volume, remote, cursor), False
        transfer.is_done = True
        observer.transferring(transfer)
        return target.finish()


def _page(volume: Volume, remote: str, cursor: str) -> tuple[list[dict[str, Any]], str]:
    """Return a part of the listing, and the cursor of the next; a host of 0.2.0 sends all."""
    query = f"path={quote(remote, safe='')}&recursive=1&limit={PAGE_FILES}&cursor={cursor}"
    found = ask(volume._client, "GET", volume._path(f"files?{query}"), timeout_s=LIST_TIMEOUT_S)
    return found["items"], found.get("next_cursor") or ""


def _bytes_after(volume: Volume, remote: str, cursor: str) -> int:
    """Return the size of the files on the later pages, for the time that is left."""
    total = 0
    while cursor:
        items, cursor = _page(volume, remote, cursor)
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
        if each.type == "file" and each.path in target.skipped:
            why = target.skipped[each.path]
            raise InvalidError(f"{os.path.join(root, each.path)} cannot be written: {why}")
    return wanted


def _is_file(volume: Volume, remote: str, item: dict[str, Any]) -> bool:
    """Tell a file from a directory that holds one file, which has the same listing."""
    if item["type"] != "file":
        return False
    try:
        volume.read_range(remote, 0, 0)
    except InvalidError:
        return False
    return True


def _file(path: str, item: dict[str, Any]) -> RemoteFile:
    facts = item["size_bytes"], item["mtime_ns"], item["mode"], item.get("target", "")
    return RemoteFile(path, item["type"], *facts)
