"""Keeps what a job writes over its inputs, as a part of the job's own layer.

Each input has a writable layer of its own, which is never committed. Its changed files are put into
the job's layer below ``KEPT_AT``. Every container has a mount above that path, so no later attempt
sees them, and the path lies outside what is shared with colleagues.

The inputs' layers end with the container, while the job's layer may be saved much later. So the
last reading is noted beside the job's layer, and a layer for which the store has no room is moved
there.
"""

from __future__ import annotations

import contextlib
import os
import re
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Final

import msgspec

from hostd.agent.functions.function_spec import API_TARGET
from hostd.errors import Error, StorageFullError
from hostd.fs import ImageStore
from hostd.fs.durable import storage_errors
from hostd.fs.saving import linking
from hostd.fs.saving.journal import Journal
from hostd.fs.saving.merging import content_key, files_in
from hostd.fs.saving.overlay import LowerLayers, Origin
from hostd.fs.saving.reader import ChangeReader
from hostd.fs.saving.updates import updated
from hostd.fs.saving.walk import Scope
from hostd.fs.tree import Node, directory, place
from hostd.fs.versions.patching import view_of
from hostd.ids import ImageId
from hostd.jobs.not_results import CACHES_AND_LOGINS
from hostd.log import get_logger
from hostd.model.conflicts import files_text
from hostd.runtime.notes import read_note, write_note
from hostd.runtime.volumes.volume_overlay import VolumeOverlay

log = get_logger(__name__)

KEPT_AT: Final = f"{API_TARGET}/inputs"
_CACHE_NAME: Final = re.compile(
    rb"cache-[0-9a-f]+(_\d+_of_\d+)?\.arrow|.*_builder\.lock|(labels|train|val|test)\w*\.cache"
)
"""Hugging Face's datasets and Ultralytics write such caches beside the data that they read."""
_LEFT_OUT: Final = tuple(os.fsencode(f"/{each}") for each in CACHES_AND_LOGINS)
_Files = list[tuple[bytes, Node]]


class _InputScope(Scope):
    """All of an input as far as there is room, without caches and logins at any depth."""

    def __init__(self) -> None:
        super().__init__((), is_plain=True, optional=("/",))

    def select(self, directory: bytes, names: Iterable[bytes]) -> list[bytes]:
        return [
            name
            for name in super().select(directory, names)
            if not (_CACHE_NAME.fullmatch(name) or (directory + b"/" + name).endswith(_LEFT_OUT))
        ]


class _Input:
    """The writable layer of one input."""

    def __init__(
        self, images: ImageStore, upper: Path, image: ImageId, mounted_at: Path | None, kept: _Files
    ) -> None:
        self.upper = upper
        self.image = image
        self._images = images
        self.reader = ChangeReader(
            upper,
            images.cas,
            lower=self.lower,
            scope=_InputScope(),
            mounted_at=mounted_at or upper,
            is_mounted=mounted_at is not None,
        )
        self.reader.allows_partial = True
        self.changes = directory()
        for path, node in kept:
            place(self.changes, path, node)

    def lower(self) -> LowerLayers:
        return LowerLayers(lambda: [view_of(self._images, self.image).tree])

    def read(self, *, is_last: bool, checks_content: bool) -> _Files | None:
        """Return all files that differ from the input's own, or None if nothing has changed."""
        if is_last:
            self.reader.finish()
        elif checks_content:
            self.reader.forget_lost_content(self.changes)
        update = self.reader.read(self.changes, is_background=not is_last)
        files = None
        if update is not None:
            self.changes = updated(self.changes, update)
            lower = self.lower()
            files = [
                (path, node)
                for path, node in files_in(self.changes)
                if content_key(node) != content_key(lower.node(Origin(path)))
            ]
        self.reader.confirm()
        return files


class InputChanges:
    """The changes of one attempt. Its methods block, and are not for several threads at once."""

    def __init__(self, job_upper: Path, images: ImageStore) -> None:
        self.problem = ""
        """Why the last reading has left files out."""
        self._images = images
        self._unsaved = job_upper.with_name("unsaved-inputs")
        self._journal = Journal(job_upper.with_name("inputs"))
        self._inputs: dict[str, _Input] = {}
        self._files: dict[str, _Files] = {}
        self._is_noted = True
        self._layer: Node | None = None
        try:
            for noted in self._journal.read():
                self._files = msgspec.msgpack.decode(noted, type=dict[str, _Files])
        except (OSError, msgspec.DecodeError) as error:
            log.warning("a note of changed inputs is damaged", path=str(job_upper), why=str(error))

    def watch(self, overlays: Mapping[str, VolumeOverlay]) -> None:
        """Take the mounted inputs, by their paths. This does not block."""
        for path, overlay in overlays.items():
            self._add(path, overlay.root.upper, overlay.image, overlay.root.path)

    def finish(self) -> None:
        """Read the mounted inputs for the last time, and take over the layers that did not fit."""
        self.read(is_last=True)
        unfit, self._inputs = self._inputs, {}
        for number, (path, each) in enumerate(unfit.items()):
            moved = self._unsaved / str(number)
            with contextlib.suppress(OSError):  # ``problem`` reports the loss.
                moved.mkdir(parents=True)
                write_note(moved / "origin", (path, each.image))
                for name in (linking.NOTE, "dropped", "upper"):  # The notes describe its files.
                    with contextlib.suppress(FileNotFoundError):
                        each.upper.with_name(name).rename(moved / name)
        self.find_unsaved()

    def find_unsaved(self) -> None:
        """Go on with the layers that ``finish`` has taken over."""
        for upper in self._unsaved.glob("*/upper"):
            if origin := read_note(upper.with_name("origin"), tuple[str, ImageId]):
                self._add(origin[0], upper, origin[1], None)

    def read(self, *, is_last: bool, checks_content: bool = False) -> None:
        """Store the changed files. After a last reading, only inputs that lack room are left."""
        self.problem = ""
        for path, each in list(self._inputs.items()):
            try:
                with storage_errors():
                    files = each.read(is_last=is_last, checks_content=checks_content)
                if files is not None and (files or path in self._files):
                    self._files = {**self._files, path: files}
                    self._layer = None
                    self._is_noted = False
                each.reader.check_complete()
            except StorageFullError as error:
                self.problem = error.text
                continue
            except (Error, OSError) as error:  # Its text may name a file.
                self.problem = "they cannot be read, as the host's log explains"
                log.warning("changes to an input are not saved", path=path, why=str(error))
            if is_last:
                del self._inputs[path]
        if not self._is_noted:
            self._note()

    def check_complete(self) -> None:
        """Raise StorageFullError if a last reading has left files for which there was no room."""
        if self._inputs:
            raise StorageFullError(self.problem, is_optional=True)

    def layer(self) -> Node | None:
        """Return the files below ``KEPT_AT``. The same object means that they have not changed."""
        if self._layer is None and self._files:
            self._layer = directory()
            for top, files in self._files.items():
                for path, node in files:
                    place(self._layer, os.fsencode(KEPT_AT + top) + path, node)
        return self._layer

    def nodes(self) -> list[Node]:
        """Return the kept files. Any thread may call this."""
        return [node for files in self._files.values() for _, node in files]

    def describe(self) -> str:
        """Return a sentence for the job's log, or nothing. Colleagues read it, so it names none."""
        texts = []
        if count := len(self.nodes()):
            texts.append(f"hostd-inputs/ has {files_text((), count)} that it wrote over an --input")
        if self.problem:
            texts.append(
                f"some of its changes to an --input were not saved by its end: {self.problem}"
            )
        return "; ".join(texts)

    def _add(self, path: str, upper: Path, image: ImageId, mounted_at: Path | None) -> None:
        self._inputs[path] = _Input(
            self._images, upper, image, mounted_at, self._files.get(path, [])
        )

    def _note(self) -> None:
        try:
            self._journal.write(msgspec.msgpack.encode(self._files), sync=True)
        except OSError as error:
            log.warning("changed inputs are not noted for the next daemon", why=str(error))
        else:
            self._is_noted = True
