"""The saved state by which the next daemon goes on with the containers of this host.

    <run>/notes/jobs/<id>           a ``SavedContainer``, from the start until the end is dealt with
    <id>, in the shim               its private part, which may have secrets, and a pidfd of PID 1
    <id>/…, in the shim             the streams of its commands, and its listening sockets
    container/<id>, in the shim     a job's PID 1 as the shim's child, and its two pipes

The private part lies in memory alone, because the run directory may be on a disk. The next release
reads all of this (docs/internals/running-containers.md).
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Mapping
from pathlib import Path

import msgspec

from hostd.agent.entry.journal import content, memory_file
from hostd.linux import libc
from hostd.log import get_logger
from hostd.model.allocations import AllocationKind, HeldAllocation
from hostd.runtime.adoption import KeptContainer
from hostd.runtime.notes import read_note, read_notes, write_note
from hostd.runtime.patience import boot_id
from hostd.runtime.shim import HELD_CONTAINERS, HELD_FOR_HOST, HELD_SECRETS, Shim

log = get_logger(__name__)

NOTES = "notes/jobs"


class SavedContainer(msgspec.Struct, kw_only=True):
    """What the next daemon must know of any container. A kind adds its own fields in a subclass."""

    boot_id: str
    container: KeptContainer
    held: HeldAllocation
    lib: str = ""
    """The directory that the container has as ``/run/hostd/lib``."""
    roots: tuple[str, ...] = ()
    """The names of the image mounts that it has besides its root."""
    template: KeptContainer | None = None
    """Of which it is a copy: it ends with that one's PID 1."""


def take_run_dir(run_dir: Path, host_id: str) -> None:
    """Mark a run directory as this host's.

    Containers that began under another host's state cannot go on, so their records are deleted.
    """
    mark = run_dir / "owner"
    if not mark.exists() or mark.read_text() != host_id:
        shutil.rmtree(run_dir / "notes", ignore_errors=True)
        mark.write_text(host_id)


class SavedStates:
    """Writes and finds the saved states in one run directory."""

    def __init__(self, run_dir: Path, shim: Shim) -> None:
        self._directory = run_dir / NOTES
        self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        self._shim = shim

    def write(self, saved: SavedContainer) -> None:
        """Replace a container's saved state. A failure is logged, and the container goes on."""
        try:
            write_note(self._directory / saved.container.id, saved)
        except OSError as error:
            log.warning("a container will not outlive hostd", id=saved.held.id, why=str(error))

    def write_private(self, container: KeptContainer, record: object = None) -> None:
        """Replace the private part. The shim then kills the container if no daemon comes."""
        fds = [memory_file(msgspec.msgpack.encode(record, enc_hook=os.fspath))]
        try:
            fds.append(libc.pidfd_open(container.pid))
            self._shim.hold(container.id, fds)
        except ProcessLookupError:
            pass  # It has just ended.
        finally:
            for fd in fds:
                os.close(fd)

    def read_private(self, container_id: str) -> bytes:
        """Return a private part that the shim has from an earlier daemon."""
        return content(self._shim.found[container_id].fds[0])

    def remove(self, container_id: str) -> None:
        """Forget a container whose end is dealt with."""
        (self._directory / container_id).unlink(missing_ok=True)
        if HELD_SECRETS + container_id in self._shim.found:  # Nobody has adopted it.
            self._shim.forget(HELD_SECRETS + container_id)

    def find(self, formats: Mapping[AllocationKind, type[SavedContainer]]) -> list[SavedContainer]:
        """Return what an earlier daemon has saved. Blocks, and must precede ``Runtime.start``."""
        self._shim.find()
        found = []
        for name, common in read_notes(self._directory, SavedContainer).items():
            saved = read_note(self._directory / name, formats.get(common.held.kind, SavedContainer))
            if saved is None or saved.boot_id != boot_id():
                self.remove(name)
                continue
            held = self._shim.found.pop(HELD_CONTAINERS + name, None)
            for fd in held.fds if held is not None else ():
                os.close(fd)
            saved.container = msgspec.structs.replace(saved.container, is_held=held is not None)
            found.append(saved)
        return found

    def drop_unclaimed(self, container_ids: frozenset[str] = frozenset()) -> None:
        """Let the shim drop what an earlier daemon left of all containers but these."""
        for name in list(self._shim.found):
            is_secrets = name.startswith(HELD_SECRETS)
            if is_secrets and (self._directory / name.removeprefix(HELD_SECRETS)).exists():
                continue  # Its container may be adopted later.
            if name.partition("/")[0] not in container_ids and not name.startswith(HELD_FOR_HOST):
                self._shim.forget(name)
