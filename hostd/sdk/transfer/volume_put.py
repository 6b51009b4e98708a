"""Carries out ``hostctl volume put``, which keeps times, modes, directories and links."""

from __future__ import annotations

import os
import posixpath
import stat
from itertools import count, islice
from operator import attrgetter
from typing import TYPE_CHECKING

from hostd.errors import InvalidError
from hostd.sdk.platform.files import upload_mode
from hostd.sdk.source import Entry
from hostd.sdk.transfer.limits import UploadSize
from hostd.sdk.transfer.outer_links import announce_path
from hostd.sdk.transfer.quota_check import check_quotas
from hostd.sdk.transfer.volume_tree import VolumeTree
from hostd.sdk.upload import Contents
from hostd.shared.terminal_text import plain

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

    from hostd.sdk.output import Observer
    from hostd.sdk.upload import Upload
    from hostd.sdk.volumes import Volume

TIME_NS_MAX = 2**63 - 1
_REST_IS_THERE = "all other files are in the volume"
_STAMP = attrgetter("st_ino", "st_size", "st_mtime_ns", "st_ctime_ns")


class VolumePut:
    """Sends one file or directory to a place in a volume."""

    def __init__(
        self,
        volume: Volume,
        local: str,
        *,
        force: bool,
        observer: Observer,
        warn: Callable[[str], object],
    ) -> None:
        self._volume, self._local, self._force = volume, local, force
        self._observer, self._warn = observer, warn
        self._tree = VolumeTree(local, warn, files_only=False)
        self._contents = Contents()

    def send_file(self, path: str) -> None:
        """Put the file at a path. If the volume has a link there, it is replaced."""
        status = os.stat(self._local)
        if not stat.S_ISREG(status.st_mode):
            raise InvalidError(
                f"{plain(self._local)} is no file: it is a socket, a pipe or a device"
            )
        announce_path(self._local)
        directory, name = posixpath.split(path)
        entry = Entry(name, self._local, mode=upload_mode(self._local, status), status=status)

        self._checked_size([entry], may_replace=self._force)

        check_quotas(self._volume, status.st_size, [path])
        client = self._volume._client
        with self._contents.uploading(client, self._observer, status.st_size) as upload:
            self._send_step([entry], 0, upload, directory, skips_equal=False)
        self._tree.check(hint=_REST_IS_THERE)

    def send_directory(
        self, directory: str, step_names: int, measure: Callable[[], Iterable[Entry]]
    ) -> None:
        """Put the directory there, so many names at a time. ``measure`` lists a large one."""
        entries = self._tree.entries()
        step = list(islice(entries, step_names))
        has_steps = len(step) == step_names
        size_bytes = self._checked_size(
            measure() if has_steps else step, may_replace=self._force or has_steps
        )
        top = os.stat(self._local)
        step.insert(0, Entry(".", self._local, "dir", upload_mode(self._local, top), status=top))
        again = VolumeTree(self._local, str, files_only=False).entries() if has_steps else step
        check_quotas(self._volume, size_bytes, (directory + e.remote for e in again if size_of(e)))
        client = self._volume._client
        with self._contents.uploading(client, self._observer, size_bytes) as upload:
            for number in count():
                if not step:
                    break
                self._send_step(step, number, upload, directory, skips_equal=has_steps)
                step.clear()
                step += islice(entries, step_names)
        self._tree.check(hint=_REST_IS_THERE)

    def _checked_size(self, entries: Iterable[Entry], *, may_replace: bool) -> int:
        total = UploadSize(self._volume)
        for entry in entries:
            total.add(entry.local, size_of(entry))
        total.check(may_replace=may_replace, warn=self._warn)
        return total.size_bytes

    def _send_step(
        self, step: list[Entry], number: int, upload: Upload, directory: str, *, skips_equal: bool
    ) -> None:
        with self._contents.remembering(self._local, number):
            files = list(self._records(step, upload))
        upload.flush()
        if not files:
            return
        sent = (each for each in step if each.kind == "dir" or each.local not in self._tree.failed)
        times_ns = [min(_status(each).st_mtime_ns, TIME_NS_MAX) for each in sent]
        tree = {"directory": directory or "/", "times_ns": times_ns}
        route = self._volume._path("upload?skip_equal=1" if skips_equal else "upload")
        self._volume._ask("POST", route, {"files": files, "force": self._force, "tree": tree})

    def _records(self, step: list[Entry], upload: Upload) -> Iterator[dict[str, object]]:
        """Hash and describe the entries, apart from the files that cannot be read."""
        for entry in step:
            try:
                record = self._contents._record(entry, upload)
            except InvalidError as error:
                if error.fields.get("file") != entry.local:  # It is an earlier file's upload.
                    raise
                self._tree.fail(entry.local, str(error.fields["why"]))
                upload.leave_out(size_of(entry))
                continue
            if entry.kind == "file" and _has_changed(entry):
                self._warn(
                    f"{plain(entry.local)} changed while it was sent, so its copy may be outdated"
                    " or incomplete"
                )
            yield record


def size_of(entry: Entry) -> int:
    """Return how many bytes of content an entry of a ``VolumeTree`` has."""
    return _status(entry).st_size if entry.kind == "file" else 0


def _status(entry: Entry) -> os.stat_result:
    assert entry.status is not None, entry.local
    return entry.status


def _has_changed(entry: Entry) -> bool:
    try:
        return _STAMP(os.stat(entry.local)) != _STAMP(entry.status)
    except OSError:
        return True
