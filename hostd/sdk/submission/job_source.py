"""Sends a job's files: all of them, or those that differ from an earlier job of this directory.

The digests of a large directory are saved with a receipt, which names the job that got exactly
these files. Later submissions only name the files whose status is still the same. If the host no
longer has that job, all files are described, and the new job takes its place in the receipt.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Any

from hostd.errors import NotFoundError
from hostd.sdk.api.replies import JobDetails
from hostd.sdk.upload import Contents

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from hostd.sdk.client import Client
    from hostd.sdk.output import Observer
    from hostd.sdk.source import Entry
    from hostd.sdk.submission.job_draft import JobDraft
    from hostd.sdk.transfer.digests import Digests

    Post = Callable[[dict[str, Any]], "JobDetails"]
    """Submits the job with these fields for its files, and returns the answer."""

OTHER_FILES = -1
"""The part of a directory's cache for a job's script and for what its image attaches."""


class JobSource:
    """The files of one submission."""

    def __init__(self, client: Client, observer: Observer, job: JobDraft, image_id: str) -> None:
        self._client, self._observer = client, observer
        self._files, self._image_id = job.files, image_id
        self._contents = Contents()
        own = job.files.entries()
        attached = [entry for each in job.image.attached for entry in each.entries()]
        taken = job.files.remotes()
        self._plain = [each for each in own if _is_plain(each)]
        self._others = [
            *{each.remote: each for each in attached if each.remote not in taken}.values(),
            *(each for each in own if not _is_plain(each)),
        ]

    def send(self, post: Post, *, uses_receipt: bool) -> JobDetails:
        """Upload what the host lacks, and return the answer to the submission.

        Args:
            uses_receipt: the files that an earlier job with the same image has are only named.
        """
        if not self._plain:
            return post(self._uploaded([]))
        with self._contents.remembering(self._files.root) as digests:
            answer = None
            if uses_receipt and digests.known_receipt.endswith(f" {self._image_id}"):
                with suppress(NotFoundError):  # If it has another cause, it comes again below.
                    answer = post(self._difference(digests))
            if answer is None:
                digests.known_receipt = ""
                answer = post(self._uploaded(self._plain))
            if answer["code_id"]:
                digests.receipt = f"{answer['id']} {answer['code_id']} {self._image_id}"
            return answer

    def _difference(self, digests: Digests) -> dict[str, Any]:
        """Upload the files that have changed since the receipt, and name the rest."""
        changed, names = [], dict[str, list[str]]()
        for each in self._plain:
            assert each.status is not None, each.local
            if digests.use_known(each.local, each.status):
                directory, _, name = each.remote.rpartition("/")
                names.setdefault(directory, []).append(name)
            else:
                changed.append(each)
        job_id, code_id, _ = digests.known_receipt.split(" ")
        unchanged = {"job_id": job_id, "code_id": code_id, "names": names}
        return {**self._uploaded(changed), "unchanged": unchanged}

    def _uploaded(self, plain: Sequence[Entry]) -> dict[str, Any]:
        """Upload these plain files and all other entries, and return the fields that list them."""
        contents, sizes, times_ns = self._contents, self._files.sizes, self._files.times_ns
        paths = [each.remote for each in (*self._others, *plain)]
        size_bytes = sum(sizes.get(path, 0) for path in paths)
        with contents.uploading(self._client, self._observer, size_bytes) as upload:
            with contents.remembering(self._files.root, OTHER_FILES):
                source = contents.describe(self._others, upload)
            source += contents.describe(plain, upload)
        return {"source": source, "times_ns": {p: times_ns[p] for p in paths if p in times_ns}}


def _is_plain(entry: Entry) -> bool:
    """Return whether a file goes as it is, so that its status tells all that the job gets of it."""
    return entry.status is not None and entry.data is None
