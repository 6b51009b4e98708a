"""Saves a plain directory, such as a home, as a series of images that cost what has changed."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Collection
from pathlib import Path

import msgspec

from hostd.errors import BlobCorruptError, BlobMissingError, NotFoundError
from hostd.fs.fetching.away import HolderAwayError
from hostd.fs.image import ImageStore
from hostd.fs.saving.journal import Journal
from hostd.fs.saving.reader import ChangeReader
from hostd.fs.saving.stat_cache import Listing, with_changes
from hostd.fs.saving.updates import changes_of
from hostd.fs.saving.walk import Scope
from hostd.fs.tree import Node, Tree
from hostd.fs.versions.patching import change_of, save_patched, save_plain, view_of
from hostd.ids import Digest, ImageId
from hostd.log import get_logger
from hostd.model import ImageConfig

log = get_logger(__name__)


class _Record(msgspec.Struct, array_like=True):
    """The stat cache that belongs to an image, or its changes since the record before."""

    number: int
    image: ImageId
    cache: Listing


class DirectorySaver:
    """Saves one directory. Its methods block, and are not for several threads at once."""

    def __init__(
        self,
        images: ImageStore,
        directory: Path,
        *,
        saved: ImageId | None,
        cache_file: Path,
        dropped: Collection[str] = (),
        spared: Collection[str] = (),
        locate: Callable[[Collection[Digest]], Collection[Digest]] = lambda _: (),
        volume: str = "",
    ) -> None:
        """Go on from the last copy. Without a stat cache that fits it, all files are read once.

        ``locate`` returns those of some blobs that other hosts have. ``volume`` is the id of the
        live volume that the directory is.
        """
        self._locate, self._volume = locate, volume
        self.last_update: Node | None = None
        """What the last save of a live volume has read."""
        self.reader = ChangeReader(
            directory, images.cas, scope=Scope(dropped=dropped, spared=spared)
        )
        self.reader.waits_for_leases = bool(volume)
        self._images, self._saved = images, saved
        self._journal, self._number = Journal(cache_file), 0
        with contextlib.suppress(OSError, msgspec.DecodeError):
            self.reader.cache = self._read_cache()

    def save(self, *, checks_content: bool = False, is_awaited: bool = False) -> ImageId:
        """Store what has changed, and return the image of the whole directory.

        Args:
            checks_content: also store the unchanged files again whose blobs are lost.
            is_awaited: also take a file that has just shrunk, and may be half rewritten.

        Raises:
            Error, OSError: the files cannot be read or stored.
        """
        try:
            return self._save(checks_content=checks_content, is_awaited=is_awaited)
        except (NotFoundError, BlobMissingError, BlobCorruptError, HolderAwayError) as error:
            log.warning("a directory is saved anew, as its last copy is unreadable", why=str(error))
            self._saved = self.reader.cache = None
            return self._save(checks_content=False, is_awaited=is_awaited)

    def _save(self, *, checks_content: bool, is_awaited: bool) -> ImageId:
        images = self._images
        image = self._saved or images.save(Tree(), ImageConfig())
        if checks_content and (absent := images.cas.invalid(images.blobs(image), is_wanted=False)):
            if images.cas.invalid(images.manifest(image).own_blobs()):
                raise BlobMissingError(f"the index of {image} is lost")
            if len(elsewhere := self._locate(absent)) < len(absent):
                self.reader.forget_lost_content(view_of(images, image).tree.root, elsewhere)
        saved = view_of(images, image).tree.root
        if (update := self.reader.read(saved, is_background=not is_awaited)) is not None:
            change = change_of(view_of(images, image), changes_of(saved, update))
            if change.patch is not None:
                image = save_patched(images, image, change, self._volume) or save_plain(
                    images, image, change, ImageConfig(), sync=True, volume=self._volume
                )
        self._saved, self.last_update = image, update if self._volume else None
        if (changes := self.reader.confirm()) is not None:
            self._write_cache(image, changes)
        return image

    def _read_cache(self) -> Listing | None:
        cache = image = None
        for data in self._journal.read():
            record = msgspec.msgpack.decode(data, type=_Record)
            if cache is not None and record.number != self._number + 1:
                break
            cache = with_changes(cache, record.cache)
            image, self._number = record.image, record.number
        return cache if image == self._saved else None

    def _write_cache(self, image: ImageId, changes: Listing) -> None:
        assert self.reader.cache is not None, image
        self._number += 1
        encode = msgspec.msgpack.encode
        try:
            if self._journal.can_append and not changes.is_whole:
                self._journal.append(encode(_Record(self._number, image, changes)))
            else:
                self._journal.write(encode(_Record(self._number, image, self.reader.cache)))
        except OSError as error:  # The copy stands, and the next daemon reads all files once.
            log.warning("the stat cache of a directory is not written", why=str(error))
