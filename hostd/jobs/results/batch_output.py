"""Reads the files of ``sbatch --output`` and ``--error``, which lie in the host's own directories.

The job's supervisor notes each file's path, and its size before the script began. The job can forge
that note, so a file is opened with the rights of the job's Unix user, and must be that user's.
"""

from __future__ import annotations

import contextlib
import os
import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from hostd.jobs.results.places import Place
from hostd.jobs.results.stored import HOME
from hostd.model.job_results import SourceKind
from hostd.model.slurm import UnixUser
from hostd.runtime.accounts import file_rights_of
from hostd.runtime.oci import rootfs
from hostd.slurm import OUTPUT_NOTE
from hostd.store.work.job_records import JobRow

NOTE_BYTES_MAX: Final = 8 << 10
_NAMES_TASK = re.compile(r"%\d{0,3}[ajJS]")


@dataclass(kw_only=True)
class BatchOutput(Place):
    """The file that one of a script's two streams goes to."""

    upper: Path
    stream: int
    user: UnixUser
    is_shared: bool
    """All tasks of an array write to it."""
    _sizes_before: dict[str, int] = field(default_factory=dict)

    def search(self, until_s: float, *, from_top: bool) -> Iterator[str]:
        """Yield the file's path, or say in ``problem`` why it is not read."""
        if not self._sizes_before:
            self._read_note()
        for path in self._sizes_before:
            why = self._obstacle(path)
            self.problem = why and f"{self.shown(path)} gives no curves: {why}"
            if not why:
                yield path

    def _read_note(self) -> None:
        with (
            contextlib.suppress(OSError, ValueError),
            rootfs.opened(self.upper) as root_fd,
            rootfs.opened_file(root_fd, f"{OUTPUT_NOTE}{self.stream}") as fd,
        ):
            size, path, _ = os.read(fd, NOTE_BYTES_MAX).split(b"\0")
            self._sizes_before[os.fsdecode(path)] = int(size)

    def _obstacle(self, path: str) -> str:
        if self.is_shared:
            return "all tasks write to it; put %a into its name"
        try:
            with self.file(path):
                return ""
        except OSError as error:
            return f"its host cannot read it as the job's user: {error.strerror or 'it is no file'}"

    def kind_of(self, name: str) -> SourceKind | None:
        """Return that it has printed lines, whatever its name is."""
        return "text"

    @contextlib.contextmanager
    def file(self, path: str) -> Iterator[int]:
        """Open the file. The thread has the user's rights while it reads, as NFS needs."""
        user = self.user
        with file_rights_of(user.uid, user.gid, user.groups), super().file(path) as fd:
            if os.fstat(fd).st_uid != user.uid:
                raise PermissionError(0, "it belongs to somebody else")
            yield fd

    def inherited_bytes(self, path: str, fd: int) -> int:
        """Return how much an earlier attempt or job has written."""
        size = self._sizes_before.get(path, 0)
        return size if 0 <= size <= os.fstat(fd).st_size else 0


def batch_outputs(job: JobRow, upper: Path) -> list[Place]:
    """Return the places of a job from sbatch. Other jobs have their output in the log."""
    slurm = job.program.slurm
    if slurm is None or slurm.user is None:
        return []
    return [
        BatchOutput(
            root=Path("/"),
            top="/",
            label="/",
            access=HOME,
            earlier=lambda _: None,
            is_layer=False,
            upper=upper,
            stream=stream,
            user=slurm.user,
            is_shared=bool(job.terms.array) and not _NAMES_TASK.search(pattern),
        )
        for stream, pattern in ((1, slurm.wishes.stdout), (2, slurm.wishes.stderr))
        if pattern not in ("", os.devnull)
    ]
