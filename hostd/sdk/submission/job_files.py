"""Lists what a job has written, and brings it to a local directory."""

from __future__ import annotations

import os
import warnings
from collections.abc import Callable, Mapping
from functools import cache
from types import MappingProxyType
from typing import TYPE_CHECKING, NamedTuple

from hostd.errors import ConflictError
from hostd.sdk.api import API, replies, routes
from hostd.sdk.output import default_observer
from hostd.sdk.transfer.digests import saved_tags
from hostd.sdk.transfer.download import fetch_files
from hostd.sdk.transfer.download_target import Downloaded, RemoteFile, Target, local_errors
from hostd.shared.file_names import as_spelled

if TYPE_CHECKING:
    from hostd.sdk.client import Client
    from hostd.sdk.output import Observer

__all__ = ["Downloaded", "JobFile", "Listing", "download", "list_files", "listing"]

LIST_TIMEOUT_S = 300.0
_TAGS_OF_JOBS, _TIMES_OF_JOBS = -1, -2
"""The parts of a directory's record of downloads, beside the pages of ``volume_download.py``."""


class JobFile(NamedTuple):
    """A file, directory or link that a job has made or changed."""

    path: str
    """Below its working directory or ``$HOSTD_OUTPUT``; in a whole array after the task's index."""
    type: str
    """``file``, ``directory`` or ``symlink``."""
    size_bytes: int
    mtime_ns: int
    mode: int
    target: str
    """Of a link."""
    is_output: bool
    """It lies in ``$HOSTD_OUTPUT``."""


class _SavedFiles(list[JobFile]):
    """The files of a listing, with the name under which the cluster keeps them for a download."""

    save = ""
    unsaved = ""
    purged = ""
    lacks_last_files = False
    lacks_them_for_good = False
    tags: Mapping[str, str] = MappingProxyType({})


class Listing(NamedTuple):
    """A job's files, and whether they are its last."""

    files: list[JobFile]
    saved_at_us: int | None
    state: str
    is_stopping: bool

    @property
    def unsaved(self) -> str:
        """Which of the job's files are only on its host, and why. It is empty if none are."""
        return self.files.unsaved if isinstance(self.files, _SavedFiles) else ""

    @property
    def purged(self) -> str:
        """Which tasks have lost their files to ``job purge``. It is empty if none have."""
        return self.files.purged if isinstance(self.files, _SavedFiles) else ""

    def check_complete(self) -> None:
        """Raise ConflictError if the job's command has ended, and its last files are missing."""
        if isinstance(self.files, _SavedFiles) and self.files.lacks_last_files:
            hint = "these are the files saved so far; get them again later"
            if self.files.lacks_them_for_good:
                hint = "these are the files that could be saved; ask an admin for the others"
            raise ConflictError(self.unsaved, hint=hint)


def job_file(each: replies.JobFile) -> JobFile:
    """Return a file of a listing as the SDK shows it."""
    facts = each["size_bytes"], each["mtime_ns"], each["mode"], each["target"], each["is_output"]
    return JobFile(each["path"], each["type"], *facts)


def list_files(client: Client, job_id: str, path: str = "") -> list[JobFile]:
    """All that a job has written at and below a path, as it was last saved.

    Raises:
        NotFoundError: there is no such job, or nothing at the path.
    """
    return list(listing(client, job_id, path).files)


def listing(
    client: Client, job_id: str, path: str = "", *, lease: bool = False, attempt: int | None = None
) -> Listing:
    """Return the same files with the state in which the job was before they were read.

    With ``lease``, ``download`` gets exactly these files, even after the job has saved others.
    With ``attempt``, they are the files that this attempt has left.
    """
    request = routes.list_job_files(job_id, path=as_spelled(path), lease=lease, attempt=attempt)
    found = API(client, LIST_TIMEOUT_S).call(request, retry=True)
    if attempt and lease and not found["leased_save"]:  # The download would get the newest files.
        raise ConflictError("the cluster cannot reserve these files now", hint="try again")
    files = _SavedFiles(map(job_file, found["items"]))
    files.save = found["leased_save"] or ""
    files.tags = {each["path"]: each["tag"] for each in found["items"]}
    files.unsaved = found["unsaved"]
    files.purged = found["purged"]
    files.lacks_last_files = found["lacks_last_files"]
    files.lacks_them_for_good = found["lacks_them_for_good"]
    return Listing(files, found["saved_at_us"], found["state"], found["is_stopping"])


def download(
    client: Client,
    job_id: str,
    to: str | os.PathLike[str],
    path: str | list[JobFile] = "",
    *,
    force: bool = False,
    observer: Observer | None = None,
    warn: Callable[[str], object] = warnings.warn,
) -> Downloaded:
    """Bring what is missing or different in a directory; files keep their paths, times and modes.

    Args:
        path: a file or directory of the job, or the files of a listing.
        force: also replace local files that are newer than the job's, or than its submission.

    Raises:
        NotFoundError: there is no such job, or nothing at the path.
        InvalidError: the directory cannot be written.
    """
    files = listing(client, job_id, path, lease=True).files if isinstance(path, str) else path
    save = files.save if isinstance(files, _SavedFiles) else ""
    route = routes.read_job_files(job_id, save=save).path

    @cache
    def submitted_ns() -> int:
        job = API(client, LIST_TIMEOUT_S).call(routes.show_job(job_id), retry=True)
        return job["submitted_at_us"] * 1000

    return download_listed(
        client,
        route,
        files,
        to,
        force=force,
        observer=observer,
        warn=warn,
        edited_after_ns=submitted_ns,
    )


def download_listed(
    client: Client,
    route: str,
    files: list[JobFile],
    to: str | os.PathLike[str],
    *,
    force: bool,
    observer: Observer | None,
    warn: Callable[[str], object],
    edited_after_ns: Callable[[], int] | None = None,
) -> Downloaded:
    """Do the same for the files of a job or a workspace, from the route that streams them."""
    with local_errors(os.fspath(to)):
        target = Target(os.fspath(to), replaces="all" if force else "older", warn=warn)
        target.edited_after_ns = edited_after_ns
        tags = files.tags if isinstance(files, _SavedFiles) else {}
        wanted = {each.path: RemoteFile(*each[:6], tags.get(each.path, "")) for each in files}
        # Two jobs may have files of one name, size and time, as after unpacking an archive.
        known_times = saved_tags(os.fspath(to), _TIMES_OF_JOBS)
        with saved_tags(os.fspath(to), _TAGS_OF_JOBS) as target.tags, known_times as target.times:
            wanted = {path: each for path, each in wanted.items() if target.wants(each)}
            gone = fetch_files(client, route, wanted, target, observer or default_observer())
        target.skipped.update(dict.fromkeys(gone, "the job has deleted it meanwhile"))
        return target.finish()
