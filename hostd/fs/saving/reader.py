"""Reads a container's writable layer or a plain directory again and again, for what has changed.

A reading costs one ``lstat`` for each unchanged file (``stat_cache.py``). A large layer can be
watched (inotify(7)), and then only the names of events are checked. Writes through a
mapping make no event, so opening a file names it, and it stays named while anybody has it open for
writing. When events were lost, or cannot be had, all names are checked. A write through a hard
link that comes and goes between two readings shows only then, and in the last reading.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Collection, Container, Iterable
from pathlib import Path
from typing import Final

from hostd.errors import Error
from hostd.fs import mounting
from hostd.fs.cas import CAS
from hostd.fs.saving.batch_room import BatchRoom
from hostd.fs.saving.file_reader import FileReader, Found, has_content
from hostd.fs.saving.layer_watch import LayerWatch, Named, name_in
from hostd.fs.saving.linking import Linker
from hostd.fs.saving.memory_account import MemoryAccount
from hostd.fs.saving.overlay import LowerLayers
from hostd.fs.saving.pooled_reading import PooledReading
from hostd.fs.saving.shedding import spare_dropped
from hostd.fs.saving.source_sync import SourceSync
from hostd.fs.saving.stat_cache import Listing, with_changes
from hostd.fs.saving.updates import postpone_deletions
from hostd.fs.saving.walk import Changes, Scope, Walk
from hostd.fs.tree import Node, Tree, too_deep
from hostd.ids import Digest

WATCH_FROM: Final = 200
"""A layer with so many names is worth watching."""


class _Watched(Exception):
    """The layer has turned out large, and has a watch now: the walk begins again."""


class ChangeReader:
    """Reads one directory tree. Its methods block, and are not for several threads at once."""

    def __init__(
        self,
        top: Path,
        cas: CAS,
        *,
        lower: Callable[[], LowerLayers] | None = None,
        scope: Scope | None = None,
        mounted_at: Path | None = None,
        is_mounted: bool = True,
        may_watch: bool = False,
    ) -> None:
        """Prepare to read.

        Args:
            top: the upper directory of an overlay, or a plain directory.
            lower: returns the layers below an upper directory.
            mounted_at: the overlay's mount point. With it, the last reading makes the overlay
                read-only, and links its files into the store instead of copying them.
            is_mounted: False if the overlay has gone with all its users, as after a reboot.
        """
        self.cache: Listing | None = None
        """The stat cache as of the last confirmed reading."""
        self.names_read = 0
        """The last reading has checked so many names."""
        self.changing: Collection[bytes] = ()
        """The last reading has got no quiet copy of the files at these paths."""
        self.allows_partial = False
        """A reading leaves out the files that do not fit, and the directories that nest too deep.
        ``check_complete`` must then follow."""
        self.unfit: Collection[bytes] = ()
        """The last reading has left out the files at these paths."""
        self._shortfall: Error | None = None
        self._deep_paths: Collection[bytes] = ()
        self.waits_for_leases = False
        """NFS clients hold leases on files that they have closed, and give them up when asked."""
        self.is_cancelled = False
        """Another thread sets this to make a reading fail before its next file."""
        self._top, self._cas, self._lower, self._scope = top, cas, lower, scope or Scope()
        self._linker = Linker(mounted_at if is_mounted else None, top, cas)
        self._may_link, self._may_watch, self._is_last = mounted_at is not None, may_watch, False
        self._watch: LayerWatch | None = None
        self._named: Named | None = None
        """The names of all events since the last confirmed reading; None stands for all names."""
        self._open_paths: Collection[bytes] = ()
        self._cache_changes: Listing | None = None
        self._unconfirmed: dict[int, Found] = {}
        self._memory = MemoryAccount(keeps_nodes=lower is not None)

    def read(
        self,
        saved: Node,
        *,
        is_background: bool = False,
        is_dry: bool = False,
        now_ns: int | None = None,
    ) -> Node | None:
        """Return an update (``updates.py``) whose blobs are on disk, or None if nothing changed.

        The next reading finds the same changes again, unless ``confirm`` is called before it.

        Args:
            saved: the result of all confirmed readings.
            is_background: nobody waits for this reading, so a half-rewritten file can wait too.
            is_dry: store nothing, and return files without content. ``confirm`` must not follow.

        Raises:
            StorageFullError, OSError: the files cannot be read or stored.
            InvalidError: directories nest too deep, or there are too many files.
            ResourceExhaustedError: the files of other work take the memory that these need.
        """
        is_last_of_layer = self._is_last and self._lower is not None
        if is_last_of_layer:  # The layer is about to be deleted.
            self.forget_lost_content(saved)
        self._named = None if self._watch is None else self._watch.take(self._named)
        for path in self._open_paths:
            name_in(self._named, path)
        with self._linker.reading() as batch:
            files = FileReader(
                cas=self._cas,
                batch=batch,
                room=BatchRoom(
                    self._cas, batch, self._scope.is_optional, is_last_of_layer=is_last_of_layer
                ),
                source_sync=SourceSync(is_deferred=is_dry or is_last_of_layer),
                allows_partial=self.allows_partial,
                linker=self._linker,
                lower=self._lower() if self._lower else LowerLayers(tuple),
                now_ns=time.time_ns() if now_ns is None else now_ns,
                is_last=self._is_last,
                is_background=is_background,
                is_dry=is_dry,
                waits_for_leases=self.waits_for_leases,
                is_cancelled=lambda: self.is_cancelled,
                is_plain=self._scope.is_plain,
                unconfirmed=self._unconfirmed,
                on_opened=self._skip_own_event,
            )
            try:
                changes = self._walk(files, saved, self._named)
            except _Watched:
                changes = self._walk(files, saved, None)
        update, self._cache_changes = changes or (None, None)
        if not is_dry:
            self._unconfirmed = files.stored
            self.unfit = files.room.unfit
            self._shortfall = files.room.shortfall()
            if self._shortfall is None and self._deep_paths:
                self._shortfall = too_deep(min(self._deep_paths))
            if files.room.unfit or self._deep_paths or not is_last_of_layer:
                files.source_sync.finish(self._top)
        if changes is not None and (left_out := [*files.room.unfit, *self._deep_paths]):
            self._postpone_deletions(changes, saved, left_out)
        return update and spare_dropped(self._top, update, saved)

    @property
    def is_last(self) -> bool:
        """Whether ``finish`` has been called."""
        return self._is_last

    @property
    def has_restless_files(self) -> bool:
        """Whether the last reading has found files that can change without an event."""
        return bool(self._open_paths or self.changing)

    @property
    def is_complete(self) -> bool:
        """Whether the last reading has left no file out."""
        return self._shortfall is None

    def check_complete(self) -> None:
        """Raise an error if the last reading has left files out.

        Raises:
            StorageFullError: they did not fit (``batch_room.py``).
            InvalidError: they lie too deep.
        """
        if self._shortfall is not None:
            raise self._shortfall

    def _postpone_deletions(self, changes: Changes, saved: Node, unfit: Iterable[bytes]) -> None:
        """Leave deletions to a later reading, in those parts of the scope that lack a file."""
        update, listing = changes
        is_optional = self._scope.is_optional
        parts = set(map(is_optional, unfit))
        paths = postpone_deletions(update, saved, lambda path: is_optional(path) in parts)
        for path in paths:
            listing.forget(path)
        self._open_paths = {*self._open_paths, *paths}

    def confirm(self) -> Listing | None:
        """Note that the last reading has been saved, and return its changes to the stat cache."""
        changes, self._cache_changes = self._cache_changes, None
        if changes is not None:
            self.cache = with_changes(self.cache, changes)
        self._named, self._unconfirmed = None if self._watch is None else {}, {}
        return changes

    def forget(self, paths: Iterable[bytes]) -> None:
        """Make the next reading read these paths, whether they seem to have changed or not."""
        if self.cache is not None:
            for path in paths:
                self.cache.forget(path)
                name_in(self._named, path)

    def forget_lost_content(self, saved: Node, elsewhere: Container[Digest] = ()) -> None:
        """Make the next reading store those files again whose blobs are missing or damaged.

        Blobs that are ``elsewhere`` are not lost: this host has dropped its spare copy.
        """
        for path, listing in () if self.cache is None else list(self.cache.walk()):
            nodes = (Tree(saved).lookup(path) or Node(mode=0)).children.items()
            self.forget(
                path + b"/" + name
                for name, node in nodes
                if node.digest
                and name in listing.files
                and not has_content(self._cas, node, elsewhere)
            )

    def finish(self) -> None:
        """Note that no program writes any more, and let go of the watch."""
        if self._may_link:
            self._linker.finish()
        if self._watch is not None:
            self._watch.close()
        self._watch, self._may_watch, self._is_last = None, False, True
        if self.cache is not None and mounting.is_tmpfs(self._top):
            self.cache, self._unconfirmed = None, {}  # It does not date writes through a mapping.

    def _walk(
        self, files: FileReader, saved: Node, named: Named | None, wanted: Collection[int] = ()
    ) -> Changes | None:
        self.names_read = 0
        self._memory.begin(self.cache)
        walk = Walk(
            files=files,
            pooled=PooledReading(files, os.fsencode(self._top)),
            scope=self._scope,
            saved=Tree(saved),
            cache=self.cache,
            is_upper=self._lower is not None,
            watch=self._watch,
            count_names=self._count_names,
            memory=self._memory,
            wanted=wanted,
            skips_deep=self.allows_partial,
        )
        changes = walk.run(os.fsencode(self._top), named)
        if files.hard_links and not wanted and (named is not None or walk.has_seen_rename):
            self._named = None  # Nothing tells which other names such a file has.
            return self._walk(files, saved, None, set(files.hard_links))
        self._open_paths, self.changing = walk.open_paths, walk.changing_paths
        self._deep_paths = walk.deep_paths
        return changes

    def _count_names(self, names: int) -> None:
        self.names_read += names
        if self._may_watch and self.names_read >= WATCH_FROM:
            self._may_watch, self._watch = False, LayerWatch.open()
            if self._watch is not None:
                raise _Watched

    def _skip_own_event(self, path: bytes) -> None:
        if self._watch is not None:
            self._watch.skip_opening(path)
