"""A host's cache of the whole indexes of extended images (``extending.py``).

The kernel and ``IndexReader`` need one EROFS file, so a host amends the base's index with the
patches when an image is first mounted or looked into. Such a file is no blob: no other host gets
it, and it may be lost at any time. It is not synced, so a process trusts only those that it wrote.

The same image gives the same bytes on every host. Traces and the roots of hostd-fs rely on that,
because they hold inode numbers.
"""

from __future__ import annotations

import os
import threading
from collections import OrderedDict
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple
from weakref import WeakValueDictionary

from hostd.fs.cas import CAS
from hostd.fs.durable import storage_errors
from hostd.fs.index import IndexReader
from hostd.fs.stamps import stamp_of
from hostd.ids import ImageId

UNUSED_MAX: Final = 4
"""So many indexes stay although nothing has mounted them."""


class _Written(NamedTuple):
    reader: IndexReader
    stamp: bytes


class DerivedIndexes:
    """One file for each image, in a directory of their own. Synchronous and thread-safe."""

    def __init__(self, cas: CAS, directory: Path, *, names_max: int) -> None:
        self.directory = directory
        self.is_in_use: Callable[[ImageId], bool] = lambda _: False
        """Whether a mount needs an image's file. Any thread may ask."""
        self._cas = cas
        self._names_max = names_max
        self._lock = threading.Lock()
        self._writing = WeakValueDictionary[ImageId, threading.Lock]()
        self._files = OrderedDict[ImageId, _Written | None]()
        """The least recently used comes first. None stands for the file of an earlier daemon."""

    def open(self, image: ImageId, size_bytes: int, write: Callable[[int], None]) -> IndexReader:
        """Return a reader of an image's index. If it is absent, ``write`` fills a descriptor.

        Raises:
            StorageFullError: no space is left.
        """
        with self._lock:
            writing = self._writing.setdefault(image, threading.Lock())
        with writing:
            with self._lock:
                known = self._files.get(image)
                if known is not None and self._stamp(image) == known.stamp:
                    self._files.move_to_end(image)
                    return known.reader
            # The disk's reserve may be used, since a stored image must stay readable.
            is_short = self._cas.space().free_bytes - size_bytes < self._cas.reserve_bytes
            self._trim(0 if is_short else UNUSED_MAX - 1)
            with storage_errors():
                return self._write(image, write)

    def adopt(self) -> None:
        """Delete the files that an earlier daemon has left, apart from those that mounts use."""
        with self._lock:
            for path in self.directory.glob("im-*"):
                self._files.setdefault(ImageId(path.name), None)
        self._trim(0)

    def drop(self, image: ImageId) -> None:
        """Delete an image's file, unless a mount uses it."""
        with self._lock:
            if image in self._files and not self.is_in_use(image):
                self._delete(image)

    def _write(self, image: ImageId, write: Callable[[int], None]) -> IndexReader:
        self.directory.mkdir(0o700, exist_ok=True)
        temporary, path = Path(self._cas.scratch_name()), self.directory / image
        descriptor = os.open(temporary, os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
        try:
            write(descriptor)
            with self._lock:
                temporary.rename(path)
                self._files.pop(image, None)
                self._files[image] = None
                reader = IndexReader(path, names_max=self._names_max)
                self._files[image] = _Written(reader, stamp_of(os.fstat(descriptor)))
                return reader
        finally:
            os.close(descriptor)
            temporary.unlink(missing_ok=True)

    def _stamp(self, image: ImageId) -> bytes | None:
        with suppress(FileNotFoundError):
            return stamp_of((self.directory / image).stat())
        return None

    def _trim(self, unused_max: int) -> None:
        with self._lock:
            unused = [each for each in reversed(self._files) if not self.is_in_use(each)]
            for image in unused[unused_max:]:
                self._delete(image)

    def _delete(self, image: ImageId) -> None:
        del self._files[image]
        (self.directory / image).unlink(missing_ok=True)
